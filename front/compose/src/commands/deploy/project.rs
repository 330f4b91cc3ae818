//! Applies the options of a deployment to its application, and loads the project.

use anyhow::{Context, ensure};

use super::Arguments;
use crate::commands::application::hosts::Host;
use crate::commands::application::{Application, Options, Request};
use crate::load::{Environment, Project, Variables};

pub(in crate::commands) fn load(
    arguments: &Arguments,
    environment: &Environment,
    name: &str,
    namespace: &str,
    application: &mut Application,
) -> anyhow::Result<Project> {
    let options = &mut application.settings.options;
    if arguments.forget_options {
        *options = Options::default();
    }
    options.is_preview = arguments.ttl.is_some();
    options.check_path = arguments.check_path.clone().or(options.check_path.take());
    options.release_command = arguments.release_command.clone().or(options.release_command.take());
    let dockerfile = arguments.dockerfile.as_deref();
    let request =
        Request { options: &arguments.project, environment, name, dockerfile, selection: &[], overrides: None };
    let mut project = application.read_files(&request)?;
    eprintln!("deploying {name} to namespace {namespace}, from {}", project.sources.join(", "));

    let parse = |text: &String| Host::parse(text).map_err(|message| anyhow::anyhow!("--host: {message}"));
    let mut hosts = arguments.hosts.iter().map(parse).collect::<anyhow::Result<Vec<_>>>()?;
    if let Some(port) = arguments.port {
        let service = &hosts[0].service.clone();
        ensure!(hosts.iter().all(|it| it.service == *service), "--port needs one service: write SERVICE=HOST:PORT");
        for host in &mut hosts {
            ensure!(host.address.port.replace(port).is_none(), "--port: {} has a port already", host.address.host);
        }
    }
    if !hosts.is_empty() || arguments.forget_options {
        application.settings.replace_hosts(&project, hosts)?;
    }
    application.assign_hosts(&project)?;
    let settings = &mut application.settings;
    let public = Vec::from_iter(project.order.iter().filter(|service| settings.is_public(&project, service)));
    ensure!(!public.is_empty(), "name the host to serve with --host, such as --host app.example.com");
    let variables = pairs(&project.variables, "--env", &arguments.env)?;
    for service in public.into_iter().filter(|_| !variables.is_empty()) {
        settings.service_variables.entry(service.clone()).or_default().extend(variables.clone());
    }
    if !arguments.build_arg.is_empty() {
        ensure!(project.services().any(|(_, it)| it.get("build").is_some()), "--build-arg: no service is built");
        settings.options.build_args = pairs(&project.variables, "--build-arg", &arguments.build_arg)?;
    }
    application.configure(&mut project)?;
    project.prepare()
}

/// Parses `NAME[=VALUE]`. Without a value, it is that of the variable in `outer`.
pub(in crate::commands) fn pairs(outer: &Variables, option: &str, texts: &[String]) -> anyhow::Result<Variables> {
    let parse = |text: &String| {
        let (name, value) = match text.split_once('=') {
            Some(pair) => pair,
            None => (&**text, &**outer.get(text).with_context(|| format!("{option}: {text} is not set"))?),
        };
        ensure!(!name.is_empty(), "{option}: expected NAME=VALUE");
        Ok((name.to_owned(), value.to_owned()))
    };
    texts.iter().map(parse).collect()
}
