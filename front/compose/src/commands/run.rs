//! `run`: a one-off container. Its options are an override file, so they mean what the keys of a service do.

use std::io::{IsTerminal, stdin, stdout};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use corten_api::well_known::AWAIT_ATTACH_ANNOTATION;
use corten_base::Random;
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::application::Application;
use super::deploy::project::pairs;
use super::up::plan::{Plan, Request};
use super::up::rollout::Until;
use super::up::stored::Purpose;
use super::up::{binds, fill, images, preflight, progress};
use super::{Connection, Invocation, Opened, Signals, logs, one_off, stdio, warn};
use crate::cluster::{Cluster, Watcher};
use crate::json::container_mut;
use crate::load::Environment;
use crate::names;
use crate::object::{Kind, Object, pods, text};
use crate::paths::{is_path, split_mount};

/// The exit code of a shell whose command was interrupted.
const INTERRUPTED: u8 = 130;

#[derive(Args, Default)]
pub(super) struct Arguments {
    /// Remove the container when it exits
    #[arg(long)]
    rm: bool,
    /// Mount a volume or a path of this machine; repeatable
    #[arg(short, long, value_name = "SOURCE:TARGET[:OPTIONS]")]
    volume: Vec<String>,
    /// Publish a port; repeatable
    #[arg(short, long, value_name = "[ADDRESS:]PORT:TARGET[/PROTOCOL]")]
    publish: Vec<String>,
    /// Publish the service's ports
    #[arg(short = 'P', long, conflicts_with = "publish")]
    service_ports: bool,
    /// Do not start the service's dependencies
    #[arg(long)]
    no_deps: bool,
    /// Remove services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    images: images::Options,
    #[command(flatten)]
    container: Container,
}

/// The options that need no files.
#[derive(Args, Clone, Default)]
#[group(skip)]
pub(super) struct Container {
    /// Start the container and print its name, instead of attaching to it
    #[arg(short, long)]
    detach: bool,
    /// Do not allocate a terminal [default: allocate one if input and output are terminals]
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Pass standard input to the container
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(action = clap::ArgAction::Set, default_value_t = true, default_missing_value = "true")]
    interactive: bool,
    /// Allocate a terminal, which is the default
    #[arg(short, long)]
    tty: bool,
    /// Name of the pod [default: SERVICE-run-RANDOM]
    #[arg(long)]
    name: Option<String>,
    /// Set a variable; repeatable
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// User and group
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// Replace the entrypoint, and drop the service's command
    #[arg(long, value_name = "COMMAND")]
    entrypoint: Option<String>,
    /// The service, then a command and its arguments [default: the service's command]
    #[arg(value_names = ["SERVICE", "COMMAND"], num_args = 1.., required = true, trailing_var_arg = true)]
    words: Vec<String>,
}

impl Container {
    pub(super) fn words(&self) -> &[String] {
        &self.words
    }
}

pub(super) async fn run(arguments: &Arguments, invocation: &Invocation<'_>) -> anyhow::Result<ExitCode> {
    let services = &arguments.container.words[..1];
    let overrides = overrides(arguments, &invocation.environment)?;
    let Opened { project, cluster, connection, application } = invocation.open(services, Some(&overrides)).await?;
    let Arguments { images, no_deps, remove_orphans, .. } = *arguments;
    let application = application.as_ref();
    let request =
        Request { services, images, no_deps, remove_orphans, application, is_one_off: true, ..Request::default() };
    let plan = Box::pin(Plan::new(&project.prepare()?, cluster, &connection, &request)).await?;
    Box::pin(execute(&arguments.container, arguments.rm, plan)).await
}

/// Runs a container of an application's release, and removes it. `words` start with the service.
pub(super) async fn stored(
    container: &Container,
    words: Vec<String>,
    application: &Application,
    cluster: Cluster,
    connection: &Connection,
    invocation: &Invocation<'_>,
) -> anyhow::Result<ExitCode> {
    // The variables of this machine are not those of a stored release.
    let variables = pairs(&invocation.environment.variables, "--env", &container.env)?;
    let env = variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let mut arguments = Arguments { container: Container { words, env, ..container.clone() }, ..Arguments::default() };
    let words = &mut arguments.container.words;
    if let Some((service, command)) = application.restore(&[], None)?.release_command_of(&words[0]) {
        words[0] = service;
        words.extend(if words.len() == 1 { command } else { Vec::new() });
    }
    let overrides = overrides(&arguments, &invocation.environment)?;
    let purpose = Purpose::OneOff(&arguments.container.words[..1], &overrides);
    let plan = Box::pin(Plan::stored(application, purpose, cluster, connection)).await?;
    Box::pin(execute(&arguments.container, true, plan)).await
}

async fn execute(arguments: &Container, remove: bool, mut plan: Plan) -> anyhow::Result<ExitCode> {
    let mut workload = plan.one_off.take().context("the service is not in the project")?;
    let name = pod_name(&plan.cluster, arguments, &workload.id).await?;
    let ports = one_off::host_ports(&workload)?;
    Box::pin(plan.admit()).await?;
    plan.rollout().await?.run(Until::Unblocked(&workload), None).await?;

    let cluster = &plan.cluster;
    let node = plan.target.node.as_deref();
    preflight::check_services(cluster, workload.network.iter(), &[], node.is_some()).await?;
    if !plan.is_stored {
        warn(&binds::prepare(&mut workload.object, None)?);
    }
    let pod = one_off::pod(cluster, &workload, &name)?.edited(|pod| one_off::publish(pod, &ports, node))?;
    for policy in one_off::policies(cluster, &workload, &ports)? {
        cluster.apply(&policy).await?;
    }
    let live = cluster.get(workload.object.kind(), &workload.id).await?;
    plan.manifests.workloads.push(workload);
    if let Some(workload) = plan.manifests.workloads.last() {
        Box::pin(fill::fill(cluster, &plan.manifests, &plan.target, workload, live.as_ref())).await?;
    }
    if arguments.detach {
        return detach(cluster, &pod, remove).await.map(|()| ExitCode::SUCCESS);
    }
    let tty = !arguments.no_tty && stdin().is_terminal() && stdout().is_terminal();
    let pod = pod.annotated(AWAIT_ATTACH_ANNOTATION, "true")?.edited(|pod| {
        for (field, value) in [("stdin", arguments.interactive), ("stdinOnce", arguments.interactive), ("tty", tty)] {
            container_mut(pod)[field] = json!(value);
        }
    })?;
    let mut signals = Signals::new()?;
    cluster.apply(&pod).await?;
    let result = tokio::select! {
        result = Box::pin(attach(cluster, &name, arguments.interactive, tty)) => result,
        () = signals.next() => Ok(None),
    };
    if let Err(error) = &result
        && cluster.get(Kind::Pod, &name).await?.is_some_and(|pod| pods::is_running(&pod))
    {
        bail!("{error:#}; the container keeps running: see `kubectl logs -f {name} -n {}`", cluster.namespace);
    }
    if remove || !matches!(result, Ok(Some(_))) {
        cluster.delete(&pod).await?;
        tokio::select! {
            left = cluster.wait_or_leave(|other| other.name() == name) => drop(left?),
            () = signals.next() => {}
        }
    }
    Ok(result?.unwrap_or(INTERRUPTED).into())
}

/// Returns the options as an override file.
fn overrides(arguments: &Arguments, environment: &Environment) -> anyhow::Result<String> {
    let container = &arguments.container;
    let (service, command) = container.words.split_at(1);
    let mut keys = Map::new();
    if !command.is_empty() || container.entrypoint.is_some() {
        keys.insert("command".to_owned(), json!(command));
    }
    for (key, value) in
        [("entrypoint", &container.entrypoint), ("user", &container.user), ("working_dir", &container.workdir)]
    {
        keys.extend(value.as_ref().map(|value| (key.to_owned(), json!(value))));
    }
    let mut variables = Map::new();
    for variable in &container.env {
        let (name, value) = variable.split_once('=').map_or((&**variable, None), |(name, value)| (name, Some(value)));
        ensure!(!name.is_empty(), "invalid variable `{variable}`: expected NAME=VALUE");
        variables.insert(name.to_owned(), json!(value));
    }
    keys.insert("environment".to_owned(), variables.into());
    let mut volumes = Map::new();
    let mut mounts = Vec::new();
    for mount in &arguments.volume {
        match mount.split_once(':') {
            Some((source, rest)) if source.starts_with('.') => {
                mounts.push(format!("{}:{rest}", environment.directory.join(source).display()));
            }
            Some((source, _)) if !source.is_empty() && !is_path(split_mount(mount)[0]) => {
                volumes.insert(source.to_owned(), json!({}));
                mounts.push(mount.clone());
            }
            _ => mounts.push(mount.clone()),
        }
    }
    keys.insert("volumes".to_owned(), json!(mounts));
    if !arguments.service_ports {
        keys.insert("ports".to_owned(), json!(arguments.publish));
    }
    let mut keys = Value::from(keys);
    super::convert::escape(&mut keys);
    let field = |(key, value): (&String, &Value)| {
        format!("    {key}: {}{value}\n", if key == "ports" { "!override " } else { "" })
    };
    let fields: String = keys.as_object().into_iter().flatten().map(field).collect();
    Ok(format!(
        "services:\n  {}:\n    x-corten-ingress: !reset null\n    x-corten-schedule: !reset null\n{fields}volumes: {}\n",
        json!(service[0]),
        Value::from(volumes)
    ))
}

async fn pod_name(cluster: &Cluster, arguments: &Container, id: &str) -> anyhow::Result<String> {
    let Some(name) = &arguments.name else {
        return Ok(names::dns_label(&format!("{id}-run-{}", Random::system().suffix(8))));
    };
    ensure!(names::dns_label(name) == *name, "invalid name `{name}`: use lower-case letters, digits and `-`");
    for kind in [Kind::Pod, Kind::Job] {
        ensure!(
            cluster.get(kind, name).await?.is_none(),
            "the name {name} is in use: remove that with `rm`, or choose another"
        );
    }
    Ok(name.clone())
}

async fn detach(cluster: &Cluster, pod: &Object, remove: bool) -> anyhow::Result<()> {
    if remove {
        // A Job reports no rejected pod to its creator.
        cluster.dry_run(pod).await?;
        cluster.apply(&one_off::self_removing(cluster, pod)?).await?;
    } else {
        cluster.apply(pod).await?;
        if let Err(error) = wait(cluster, pod.name(), pods::is_running).await {
            cluster.delete(pod).await?;
            return Err(error);
        }
    }
    say!("{}", pod.name());
    Ok(())
}

/// Relays the container's streams and returns its exit code, or `None` if standard output was closed first.
async fn attach(cluster: &Cluster, pod: &str, interactive: bool, tty: bool) -> anyhow::Result<Option<u8>> {
    let started = wait(cluster, pod, pods::is_running).await?;
    let process = match cluster.attach(pod, interactive, tty, true).await {
        Ok(process) => Some(process),
        Err(error) => {
            // The node runs an earlier release or an external runtime.
            eprintln!("warning: {error:#}; its first output may be incomplete or repeated");
            let process =
                if pods::is_running(&started) { cluster.attach(pod, interactive, tty, false).await.ok() } else { None };
            logs::print_so_far(cluster, pod).await?;
            process
        }
    };
    if let Some(process) = process
        && stdio::relay(process, tty).await?.is_none()
    {
        return Ok(None);
    }
    let ended = wait(cluster, pod, |_| false).await?;
    let code = pods::termination(&ended).map(|state| state.exit_code);
    Ok(Some(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)))
}

/// Returns a pod once it meets a condition, or its container has run and exited.
async fn wait(cluster: &Cluster, name: &str, is_met: impl Fn(&Object) -> bool) -> anyhow::Result<Object> {
    let mut watcher = Watcher::start(cluster, &[Kind::Pod]).await?;
    let start = Instant::now();
    let is_over = |watcher: &Watcher| {
        let pod = watcher.get(Kind::Pod, name).with_context(|| format!("the pod {name} was deleted"))?;
        match pods::termination(pod) {
            Some(state) if text(&state.reason) == "StartError" => {
                bail!("{name} cannot start: {}", text(&state.message))
            }
            Some(_) => return Ok(Some(pod.clone())),
            None if is_met(pod) => return Ok(Some(pod.clone())),
            None => {}
        }
        if let Some(reason) = progress::start_failure(pod, start.elapsed()).filter(|_| !pods::is_running(pod)) {
            bail!("{name} {reason}");
        }
        Ok(None)
    };
    watcher.until(is_over).await
}
