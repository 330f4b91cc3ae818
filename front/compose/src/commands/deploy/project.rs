//! The project to deploy: a Compose file or a Dockerfile, with the changes that the options ask for.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};

use super::Arguments;
use crate::commands::convert::escape;
use crate::load::{self, DOCKERFILE, Environment, Node, Options, Project};
use crate::names;
use crate::translate::ingress::{self, KEY};

pub(super) fn load(arguments: &Arguments, environment: &Environment) -> anyhow::Result<Project> {
    let mut project = read(arguments, environment)?.prepare()?;
    ensure!(arguments.port.is_none() || arguments.hosts.len() == 1, "--port needs one --host: write SERVICE=HOST:PORT");
    let mut hosts = BTreeMap::new();
    for text in &arguments.hosts {
        let (service, host) = match text.split_once('=') {
            Some(pair) => pair,
            None => (public_service(&project)?, &**text),
        };
        ensure!(project.resource("services", service).is_some(), "--host: no such service: {service}");
        ensure!(hosts.insert(service.to_owned(), host).is_none(), "--host: {service} can have only one host name");
    }
    for (service, host) in &hosts {
        add_host(&mut project, service, host, arguments.port)?;
    }
    if arguments.ttl.is_some() {
        isolate(&mut project, |service| hosts.contains_key(service))?;
    }
    ensure!(
        project.services().any(|(_, service)| has_host(service)),
        "name the host to serve with --host, such as --host app.example.com"
    );
    let variables = pairs(&project, "--env", &arguments.env)?;
    let build_args = pairs(&project, "--build-arg", &arguments.build_arg)?;
    let is_built = |service: &Node| service.get("build").is_some();
    ensure!(
        build_args.is_empty() || project.services().any(|(_, it)| is_built(it)),
        "--build-arg: no service is built"
    );
    for name in project.order.clone() {
        project.edit_service(&name, |service| {
            if has_host(service) {
                variables.iter().for_each(|(name, value)| service.set(&["environment", name], value));
            }
            if is_built(service) {
                build_args.iter().for_each(|(name, value)| service.set(&["build", "args", name], value));
            }
        });
    }
    Ok(project)
}

fn read(arguments: &Arguments, environment: &Environment) -> anyhow::Result<Project> {
    let options = &arguments.project;
    if let Some(file) = &arguments.dockerfile {
        ensure!(file.is_file(), "--dockerfile: {} is not a file", file.display());
        return generate(options, environment, &environment.directory.join(file));
    }
    let start = load::start(options, environment);
    let dockerfile = start.join(DOCKERFILE);
    match load::load(options, environment, &[]) {
        Err(error) if load::is_no_file(&error) => {
            ensure!(dockerfile.is_file(), "{} has neither a Dockerfile nor a Compose file", start.display());
            generate(options, environment, &dockerfile)
        }
        Ok(project) if options.files.is_empty() && !project.directory.starts_with(&start) && dockerfile.is_file() => {
            bail!(
                "this directory has a Dockerfile, and {} has a Compose file: choose one with --dockerfile or -f",
                project.directory.display()
            )
        }
        result => result,
    }
}

/// Returns a project with one service, which has the project's name.
fn generate(options: &Options, environment: &Environment, dockerfile: &Path) -> anyhow::Result<Project> {
    let with = |file: &Value| Options { generated: Some(format!("{file:#}")), ..options.clone() };
    let name = load::project_name(&with(&json!({})), environment)?;
    let env_files = options.env_files.iter().map(|file| environment.directory.join(file).display().to_string());
    let service = json!({
        "build": {"context": ".", "dockerfile": dockerfile.display().to_string()},
        "restart": "always",
        "env_file": env_files.collect::<Vec<_>>(),
    });
    let mut file = json!({"services": {&name: service}, "networks": {"default": {"name": names::APPS_NETWORK}}});
    escape(&mut file);
    load::load(&with(&file), environment, &[])
}

fn has_host(service: &Node) -> bool {
    service.text(KEY).is_some_and(|host| !host.is_empty())
}

/// Returns the container port that a service publishes as port 80.
fn http_port(service: &Node) -> Option<u16> {
    service.items("ports").iter().find(|port| port.text("published") == Some("80"))?.text("target")?.parse().ok()
}

/// Returns the service that a `--host` without a name means.
fn public_service(project: &Project) -> anyhow::Result<&str> {
    let rules: [fn(&Node) -> bool; 4] =
        [has_host, |it| http_port(it).is_some(), |it| !it.items("ports").is_empty(), |_| true];
    let matching =
        |rule: fn(&Node) -> bool| project.services().filter(|(_, it)| rule(it)).map(|(name, _)| name).collect();
    let candidates: Vec<&str> =
        rules.into_iter().map(matching).find(|names: &Vec<_>| !names.is_empty()).unwrap_or_default();
    match candidates[..] {
        [name] => Ok(name),
        _ => bail!("--host: write SERVICE=HOST to choose among {}", candidates.join(", ")),
    }
}

/// Routes a host name to a service, in place of the published port.
fn add_host(project: &mut Project, name: &str, text: &str, option: Option<u16>) -> anyhow::Result<()> {
    let (is_tls, host, port) = ingress::parse(text)
        .filter(|(_, host, _)| host.parse::<std::net::Ipv4Addr>().is_err())
        .with_context(|| format!("--host: `{text}` is not a host name, such as app.example.com"))?;
    ensure!(port.is_none() || option.is_none(), "--port: `{text}` has a port already");
    let service = &project.defined[name];
    let is_tcp = |entry: &Node| entry.text("protocol") == Some("tcp");
    let target = |entry: &Node| entry.text("target")?.parse::<u16>().ok();
    let port = (port.or(option))
        .or_else(|| ingress::parse(service.text(KEY)?)?.2)
        .or_else(|| http_port(service))
        .or_else(|| target(service.items("ports").iter().find(|entry| is_tcp(entry))?));
    let is_replaced = |entry: &Node| {
        is_tcp(entry) && (target(entry) == port || matches!(entry.text("published"), Some("80" | "443")))
    };
    for port in project.unpublish(name, is_replaced) {
        eprintln!("{name}: port {port} is not published, because the ingress proxy serves {host}");
    }
    let scheme = if is_tls { "https" } else { "http" };
    let value = json!(format!("{scheme}://{host}{}", port.map(|port| format!(":{port}")).unwrap_or_default()));
    project.edit_service(name, |service| service.set(&[KEY], &value));
    Ok(())
}

/// Removes what a preview would share with other deployments of its files: host names, ports, networks and image tags.
fn isolate(project: &mut Project, keeps_host: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    let original = project.clone();
    let is_shared = |volume: &Node| {
        volume.flag("external") || volume.text("driver_opts.type").is_some_and(|it| it.starts_with("nfs"))
    };
    for (name, service) in original.services() {
        for mount in service.items("volumes").iter().filter(|mount| !mount.flag("read_only")) {
            if mount.text("source").and_then(|key| original.resource("volumes", key)).is_some_and(is_shared) {
                return Err(mount.error("a preview cannot write to an external volume: replace it in an override file"));
            }
        }
        for port in project.unpublish(name, |_| true) {
            eprintln!("{name}: port {port} is not published in a preview");
        }
        let builder = original
            .services()
            .find(|(other, it)| it.get("build").is_some() && original.image(other) == original.image(name));
        project.edit_service(name, |service| {
            if !keeps_host(name) {
                service.set(&[KEY], &Value::Null);
            }
            if let Some((builder, _)) = builder {
                let image = format!("{}/{}-{builder}", names::PREVIEW_IMAGES, original.name);
                service.set(&["image"], &json!(image.to_lowercase()));
            }
            if service.get("build.tags").is_some() {
                service.set(&["build", "tags"], &Value::Null);
            }
        });
    }
    // Only the service of a Dockerfile has the name of its preview.
    let has_unique_names = original.services().all(|(name, _)| name == original.name);
    for (key, network) in original.root.entries("networks") {
        if network.flag("external") {
            eprintln!("warning: the preview's services have their usual names on the external network {key}");
        } else if network.text("name").is_some_and(|name| name != names::APPS_NETWORK || !has_unique_names) {
            project.root.set(&["networks", key, "name"], &Value::Null);
        }
    }
    Ok(())
}

/// Parses `NAME[=VALUE]`. Without a value, it is that of the variable.
fn pairs(project: &Project, option: &str, texts: &[String]) -> anyhow::Result<Vec<(String, Value)>> {
    let parse = |text: &String| {
        let (name, value) = match text.split_once('=') {
            Some(pair) => pair,
            None => (&**text, &**project.variables.get(text).with_context(|| format!("{option}: {text} is not set"))?),
        };
        ensure!(!name.is_empty(), "{option}: expected NAME=VALUE");
        Ok((name.to_owned(), json!(value)))
    };
    texts.iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    fn deploy(file: &str, options: &str) -> anyhow::Result<Project> {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("compose.yaml"), file)?;
        let command = Arguments::augment_args(Command::new("deploy")).no_binary_name(true);
        let arguments = Arguments::from_arg_matches(&command.try_get_matches_from(options.split(' '))?)?;
        load(&arguments, &Environment { directory: directory.path().to_owned(), variables: BTreeMap::new() })
    }

    #[test]
    fn a_host_replaces_the_published_port_of_one_service() {
        for (ports, options, expected) in [
            ("'443:8443', '80:8080', '22:22'", "--host a.test", "https://a.test:8080, 1 published"),
            ("'81:3000'", "--host a.test", "choose among db, web"),
            ("'81:3000'", "--host web=http://a.test", "http://a.test:3000, 0 published"),
            ("'81:3000'", "--host web=a.test --port 9", "https://a.test:9, 1 published"),
            ("", "--host web=192.0.2.1", "is not a host name"),
            ("", "--host api=a.test", "no such service"),
            ("", "--host web=a.test -e UNSET", "UNSET is not set"),
            ("", "--host web=a.test --ttl 3d", "--project-name"),
            ("", "-p shop", "name the host"),
        ] {
            let file = format!("services: {{db: {{image: i, ports: ['5:5']}}, web: {{image: i, ports: [{ports}]}}}}");
            let found = match deploy(&file, options).map(|project| project.defined["web"].clone()) {
                Ok(web) => format!("{}, {} published", web.text(KEY).unwrap(), web.items("ports").len()),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(expected), "{options}: {found}");
        }
    }

    #[test]
    fn a_preview_shares_nothing_with_production() {
        let file =
            "services: {web: {build: ., image: app}, api: {image: app, ports: ['5:5'], x-corten-ingress: api.test,
            volumes: ['data:/data']}}\nnetworks: {default: {name: backend}}\nvolumes: {data: {external: false}}";
        let options = "-p pr-1 --ttl 3d --host web=pr-1.test";
        let project = deploy(file, options).unwrap();
        let api = project.resource("services", "api").unwrap();
        assert!(!has_host(api) && api.items("ports").is_empty());
        assert_eq!([project.image("web"), project.image("api")], ["corten-previews/pr-1-web"; 2]);
        assert_eq!(project.root.text("networks.default.name"), None);
        let error = deploy(&file.replace("false", "true"), options).err().unwrap();
        assert!(error.to_string().contains("cannot write to an external volume"), "{error}");
    }
}
