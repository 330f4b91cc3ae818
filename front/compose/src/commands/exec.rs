//! `exec`.

use std::io::{IsTerminal, stdin, stdout};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;

use super::stdio;
use crate::cluster::Cluster;
use crate::object::{Kind, Object, pods};

#[derive(Args, Clone)]
pub(super) struct Arguments {
    /// Do not allocate a terminal [default: allocate one if input and output are terminals]
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Keep standard input open, which is the default
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a terminal, which is the default
    #[arg(short, long)]
    tty: bool,
    /// Set a variable; needs `env` in the image; repeatable
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Working directory; needs `sh` in the image
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// User and group, as names or numbers [default: the container's]
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Replica to use, counted from 1 in the order of `ps`
    #[arg(long, value_name = "N")]
    index: Option<usize>,
    /// The service, then the command and its arguments
    #[arg(value_names = ["SERVICE", "COMMAND"], num_args = 2.., required = true, trailing_var_arg = true)]
    words: Vec<String>,
}

impl Arguments {
    pub(super) fn words(&self) -> &[String] {
        &self.words
    }

    pub(super) fn with_words(&self, words: Vec<String>) -> Self {
        Self { words, ..self.clone() }
    }
}

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<ExitCode> {
    let (service, command) = arguments.words.split_at(1);
    ensure!(!command.is_empty(), "name a command to run in {}", service[0]);
    let replicas = replicas(cluster, &service[0], arguments.index).await?;
    let pod = replicas.iter().find(|pod| pods::is_ready(pod)).unwrap_or(&replicas[0]);
    let user = arguments.user.as_deref().filter(|user| !user.is_empty() && !runs_as(pod, user));
    let tty = !arguments.no_tty && stdin().is_terminal() && stdout().is_terminal();
    let process = cluster.exec(pod.name(), &wrap(arguments, command)?, user, tty).await?;
    Ok(stdio::relay(process, tty).await?.map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Returns the running pods of a service, or the one with this index. There is at least one.
pub(super) async fn replicas(cluster: &Cluster, service: &str, index: Option<usize>) -> anyhow::Result<Vec<Object>> {
    let mut running = cluster.list(&[Kind::Pod]).await?;
    let selection = [service.to_owned()];
    running.retain(|pod| pods::is_selected(pod, &selection) && pods::is_running(pod) && !pod.is_terminating());
    ensure!(!running.is_empty(), "service {service} is not running");
    let Some(index) = index else { return Ok(running) };
    let pod =
        running.get(index.wrapping_sub(1)).with_context(|| format!("service {service} has no replica {index}"))?;
    Ok(vec![pod.clone()])
}

/// Prefixes the command with programs that set the environment and directory, because the API has no such options.
fn wrap(arguments: &Arguments, command: &[String]) -> anyhow::Result<Vec<String>> {
    let mut words = Vec::new();
    if !arguments.env.is_empty() {
        words.push("env".to_owned());
    }
    for variable in &arguments.env {
        ensure!(
            !variable.is_empty() && !variable.starts_with(['-', '=']),
            "invalid variable `{variable}`: expected NAME=VALUE"
        );
        let inherited = || std::env::var_os(variable).map(|value| format!("{variable}={}", value.display()));
        words.extend(if variable.contains('=') { Some(variable.clone()) } else { inherited() });
    }
    if let Some(directory) = &arguments.workdir {
        words.extend(["sh", "-c", r#"cd -- "$1" && shift && exec "$@""#, "sh", directory].map(str::to_owned));
    }
    words.extend_from_slice(command);
    Ok(words)
}

/// Returns whether a container runs as this user already, so that a node of any release can run the command.
pub(super) fn runs_as(pod: &Object, user: &str) -> bool {
    let Some(actual) = pods::status(pod).and_then(|status| status.user.as_ref()?.linux.as_ref()) else { return false };
    let (uid, gid) = (actual.uid, actual.gid);
    let numeric = user.split(':').map(|part| if part == "root" { "0" } else { part }).collect::<Vec<_>>().join(":");
    numeric == uid.to_string() || numeric == format!("{uid}:{gid}")
}
