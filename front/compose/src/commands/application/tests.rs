//! Tests of an application's settings, from the options of `deploy` to the stored release. They need no cluster.

use std::collections::BTreeMap;
use std::fs;

use clap::{Args, Command, FromArgMatches};

use super::hosts::Host;
use super::{Application, Definition, VERSION};
use crate::commands::deploy::{Arguments, project};
use crate::commands::packed;
use crate::commands::up::images::Image;
use crate::commands::up::stored;
use crate::load::{Environment, Project};
use crate::object::pods;
use crate::translate::{Manifests, Target, translate};

/// Deploys these files from a new machine, and stores the release as the cluster would.
fn deploy(application: &mut Application, files: &[(&str, &str)], options: &str) -> anyhow::Result<Manifests> {
    let directory = tempfile::tempdir()?;
    files.iter().try_for_each(|(name, text)| fs::write(directory.path().join(name), text))?;
    let command = Arguments::augment_args(Command::new("deploy")).no_binary_name(true);
    let arguments = Arguments::from_arg_matches(&command.try_get_matches_from(options.split_whitespace())?)?;
    let environment = Environment { directory: directory.path().to_owned(), ..Environment::default() };
    let mut next = application.clone();
    let project = project::load(&arguments, &environment, "shop", "shop", &mut next)?.with_release_commands(true)?;
    next.settings.memory = project.memory.clone();
    next.definition = Some(Definition {
        model: project.model(),
        files: Vec::new(),
        images: project.order.iter().map(|name| (name.clone(), Image::default())).collect(),
        node: None,
        address: None,
        docker_sockets: Vec::new(),
        scale: BTreeMap::new(),
        revisions: BTreeMap::new(),
        repository: None,
        author: String::new(),
    });
    let manifests = convert(&next, &project)?;
    let stored = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, packed::encode(&next)?)?;
    *application = packed::decode(&stored, VERSION)?;
    Ok(manifests)
}

fn convert(application: &Application, project: &Project) -> anyhow::Result<Manifests> {
    translate(project, &Target { images_pending: true, ..stored::target("shop", application)? })
}

/// Translates the stored release, as `corten app` does.
fn restore(application: &Application) -> Manifests {
    let project = application.restore(&[], None).and_then(|project| project.with_release_commands(true));
    convert(application, &project.unwrap()).unwrap()
}

/// Describes the variables of each service.
fn variables(manifests: &Manifests) -> String {
    let describe = |workload: &crate::translate::Workload| {
        let all = pods::variables(&workload.object, &manifests.shared);
        format!(
            "{}({})",
            workload.name,
            Vec::from_iter(all.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
        )
    };
    Vec::from_iter(manifests.workloads.iter().map(describe)).join(" ")
}

fn routes(manifests: &Manifests) -> String {
    Vec::from_iter(manifests.routes.iter().map(|route| format!("{}={}", route.service, route.address))).join(" ")
}

const FILE: &str = r#"services:
  db: {image: postgres, environment: ["POSTGRES_PASSWORD=${PASSWORD:?}"], cpus: 1.50, secrets: [file, token]}
  cache: {image: redis, command: "redis-server ${FLAGS:-} --save $$x", healthcheck: {test: "ping ${PASSWORD}"}}
  web:
    build: {context: ., args: [FLAGS]}
    ports: ["127.0.0.1:81:8000", "22:22"]
    env_file: web.env
    environment: {URL: "db://${PASSWORD}", DEBUG: false, MAIL_KEY: }
    x-corten-release: migrate ${FLAGS:-}
  worker: {build: ., configs: [settings], x-corten-schedule: "CRON_TZ=Europe/Berlin 0 3 * * *"}
secrets: {file: {file: key.txt}, token: {environment: MAIL_KEY}}
configs: {settings: {content: "flags ${FLAGS:-none}"}}
"#;
const LOCAL: [(&str, &str); 4] = [
    ("compose.yaml", FILE),
    (".env", "PASSWORD=one\nMAIL_KEY='a$b'\nUNUSED=x"),
    ("web.env", "A=1\nB=${A}${PASSWORD}"),
    ("key.txt", "key"),
];

#[test]
fn the_stored_release_and_another_machine_give_the_same_objects() {
    let mut application = Application::new();
    let first = deploy(&mut application, &LOCAL, "--host web=a.test --host web=b.test -e E=1").unwrap();
    assert_eq!(routes(&first), "web=https://a.test:8000 web=https://b.test");
    assert!(restore(&application).objects().eq(first.objects()));
    assert!(deploy(&mut application, &LOCAL[..1], "").unwrap().objects().eq(first.objects()));
    assert!(!application.settings.memory.variables.contains_key("UNUSED"));
}

#[test]
fn a_variable_reaches_interpolation_and_the_services_with_the_code() {
    let mut application = Application::new();
    deploy(&mut application, &LOCAL, "--host web=a.test").unwrap();
    let set = [("PASSWORD", "two"), ("DEBUG", "true"), ("FLAGS", "-a -b"), ("A", "3")];
    application.settings.variables = set.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let restored = restore(&application);
    expect_test::expect!["cache(CORTEN_WORD_1=ping two) db(POSTGRES_PASSWORD=two) web-release(A=3 B=3two DEBUG=true FLAGS=-a -b MAIL_KEY=a$b PASSWORD=two URL=db://two) web(A=3 B=3two DEBUG=true FLAGS=-a -b MAIL_KEY=a$b PASSWORD=two URL=db://two) worker(A=3 DEBUG=true FLAGS=-a -b PASSWORD=two)"].assert_eq(&variables(&restored));
    let cache = restored.workloads.iter().find(|workload| workload.name == "cache").unwrap();
    assert_eq!(cache.object.container().args.as_ref().unwrap().len(), 5);
    assert_eq!(Vec::from_iter(application.definition().unwrap().model.fixed_uses("FLAGS")), ["build"]);
    // The laptop's own values do not replace them.
    assert!(deploy(&mut application, &LOCAL, "").unwrap().objects().eq(restored.objects()));
}

#[test]
fn a_variable_passes_a_proxy_but_leaves_a_database_alone() {
    let file = "services: {api: {build: api}, db: {build: db, volumes: ['data:/data']}, proxy: {build: proxy}}
volumes: {data: {}}";
    let mut application = Application::new();
    application.settings.variables.insert("A".to_owned(), "1".to_owned());
    let manifests = deploy(&mut application, &[("compose.yaml", file)], "--host proxy=a.test").unwrap();
    assert_eq!(variables(&manifests), "api(A=1) db() proxy(A=1)");
}

#[test]
fn a_variable_stays_until_it_is_unset() {
    let file = ("compose.yaml", "services: {web: {image: i, env_file: [a.env, b.env], x-corten-ingress: a.test}}");
    let mut application = Application::new();
    deploy(&mut application, &[file, ("a.env", "A=1"), ("b.env", "B=1\nC=1")], "").unwrap();
    let moved = deploy(&mut application, &[file, ("a.env", "B=2"), ("b.env", "")], "").unwrap();
    assert_eq!(variables(&moved), "web(A=1 B=2 C=1)");
    assert!(application.settings.memory.forget("C"));
    assert_eq!(variables(&restore(&application)), "web(A=1 B=2)");

    let dockerfile = ("Dockerfile", "");
    let mut application = Application::new();
    deploy(&mut application, &[dockerfile, ("a.env", "A=1\nB=1")], "--host a.test --env-file a.env -e C=1").unwrap();
    assert_eq!(variables(&deploy(&mut application, &[dockerfile], "").unwrap()), "shop(A=1 B=1 C=1)");
    let other = deploy(&mut application, &[dockerfile, ("b.env", "B=2")], "--env-file b.env").unwrap();
    assert_eq!(variables(&other), "shop(A=1 B=2 C=1)");
}

#[test]
fn the_files_of_the_last_deployment_are_used_again() {
    let file =
        |value: &str| format!("services: {{web: {{image: i, environment: [A={value}], x-corten-ingress: a.test}}}}");
    let (production, development) = (file("$$A$A"), file("development"));
    let files =
        [("production.yaml", &*production), ("compose.yaml", &development), (".env", "A=2"), ("live.env", "A=1")];
    let mut application = Application::new();
    deploy(&mut application, &files, "-f production.yaml --env-file live.env").unwrap();
    assert_eq!(variables(&deploy(&mut application, &files[..3], "").unwrap()), "web(A=$A1)");
    let error = deploy(&mut application, &files[1..], "").err().unwrap();
    assert!(error.to_string().contains("used production.yaml, which is not in this directory"), "{error}");
    assert_eq!(variables(&deploy(&mut application, &files, "--forget-options").unwrap()), "web(A=development)");

    application.settings.options = serde_json::from_str(r#"{"files": ["/etc/passwd"]}"#).unwrap();
    assert!(
        deploy(&mut application, &files, "").is_err_and(|error| error.to_string().contains("not in this directory"))
    );
}

#[test]
fn host_names_last_and_follow_a_renamed_service() {
    let file = |name: &str| format!("services: {{db: {{image: i}}, {name}: {{image: i, ports: ['80:81']}}}}");
    let mut application = Application::new();
    deploy(&mut application, &[("compose.yaml", &file("app"))], "--host a.test -e A=1").unwrap();
    let added = Host { is_added: true, replaces_files: false, ..Host::parse("app=b.test").unwrap() };
    application.settings.hosts.push(added);
    let replaced = deploy(&mut application, &[("compose.yaml", &file("app"))], "--host c.test").unwrap();
    assert_eq!(routes(&replaced), "app=https://c.test:81 app=https://b.test");
    let renamed = deploy(&mut application, &[("compose.yaml", &file("web"))], "").unwrap();
    assert_eq!(
        (routes(&renamed), variables(&renamed)),
        (routes(&replaced).replace("app", "web"), "db() web(A=1)".into())
    );
    let error = deploy(&mut application, &[("compose.yaml", "services: {db: {image: i}}")], "").err().unwrap();
    assert!(error.to_string().contains("run `corten app host remove b.test`"), "{error}");
}

#[test]
fn a_host_replaces_the_published_port_of_one_service() {
    for (ports, options, expected) in [
        ("'443:8443', '80:8080', '22:22'", "--host a.test", "web=https://a.test:8080, 1 published"),
        ("'81:3000'", "--host a.test", "choose among db, web"),
        ("'81:3000'", "--host web=http://a.test", "web=http://a.test:3000, 0 published"),
        ("'81:3000'", "--host web=a.test --port 9", "web=https://a.test:9, 1 published"),
        ("", "--host web=192.0.2.1", "is not [http://]HOST"),
        ("", "--host api=a.test", "no such service"),
        ("", "--host web=a.test -e UNSET", "UNSET is not set"),
        ("", "--host web=a.test --ttl 3d", "--project-name"),
        ("", "-p shop", "name the host"),
    ] {
        let file = format!("services: {{db: {{image: i, ports: ['5:5']}}, web: {{image: i, ports: [{ports}]}}}}");
        let found = match deploy(&mut Application::new(), &[("compose.yaml", &file)], options) {
            Ok(manifests) => {
                let published = manifests.workloads[1].object.container().ports.iter().flatten().count();
                format!("{}, {published} published", routes(&manifests))
            }
            Err(error) => format!("{error:#}"),
        };
        assert!(found.contains(expected), "{options}: {found}");
    }
}

#[test]
fn a_preview_shares_nothing_with_production() {
    let file = "services: {web: {build: ., image: app}, api: {image: app, ports: ['5:5'], x-corten-ingress: api.test,
        volumes: ['data:/data']}}\nnetworks: {default: {name: backend}}\nvolumes: {data: {external: false}}";
    let (options, mut application) = ("-p shop --ttl 3d --host web=pr-1.test", Application::new());
    let manifests = deploy(&mut application, &[("compose.yaml", file)], options).unwrap();
    for manifests in [manifests, restore(&application)] {
        assert_eq!(routes(&manifests), "web=https://pr-1.test");
        assert!(!manifests.objects().any(crate::object::Object::is_load_balancer) && !manifests.networks[0].is_named);
        assert!(manifests.workloads.iter().all(|it| pods::image(&it.object) == "corten-previews/shop-web"));
    }
    let error = deploy(&mut application, &[("compose.yaml", &file.replace("false", "true"))], options).err().unwrap();
    assert!(error.to_string().contains("cannot write to an external volume"), "{error}");
}

#[test]
fn a_stored_release_has_the_variables_of_its_deployment_after_one_has_moved_to_another_file() {
    let compose = (
        "compose.yaml",
        "services: {a: {image: i, env_file: all, x-corten-ingress: a.test:80}, b: {image: i, env_file: [all, own]}}",
    );
    let mut application = Application::new();
    deploy(&mut application, &[compose, ("all", "KEY=old"), ("own", "")], "").unwrap();
    let deployed = deploy(&mut application, &[compose, ("all", ""), ("own", "KEY=new")], "").unwrap();
    assert_eq!([variables(&deployed), variables(&restore(&application))], ["a() b(KEY=new)"; 2]);
}

#[test]
fn a_file_that_a_machine_lacks_still_overrides_the_defaults() {
    let service = "{image: i, env_file: [defaults, secrets]";
    let text = format!("services: {{a: {service}, x-corten-ingress: a.test:80}}, b: {service}}}}}");
    let tracked = [("compose.yaml", text.as_str()), ("defaults", "KEY=dev")];
    let mut application = Application::new();
    deploy(&mut application, &[tracked[0], tracked[1], ("secrets", "KEY=real")], "").unwrap();
    let deployed = deploy(&mut application, &tracked, "").unwrap();
    assert_eq!([variables(&deployed), variables(&restore(&application))], ["a(KEY=real) b(KEY=real)"; 2]);
}
