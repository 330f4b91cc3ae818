//! `exec`.

use std::io::{IsTerminal, stderr, stdin, stdout};
use std::os::fd::AsFd;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use corten_api::api::core::v1::Pod;
use futures::channel::mpsc;
use kube::api::{AttachParams, TerminalSize};
use rustix::termios::{self, OptionalActions, Termios};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::{Cluster, Kind, explain, pods};
use crate::json::{is_terminating, name, number};

/// Size of the buffer of each standard stream.
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Args)]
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
    /// User; Kubernetes allows only the container's own
    #[arg(short, long, value_name = "UID[:GID]")]
    user: Option<String>,
    /// Replica to use, counted from 1 in the order of `ps`
    #[arg(long, value_name = "N")]
    index: Option<usize>,
    /// The service, then the command and its arguments
    #[arg(value_names = ["SERVICE", "COMMAND"], num_args = 2.., required = true, trailing_var_arg = true)]
    words: Vec<String>,
}

pub(super) async fn run(arguments: &Arguments, cluster: &Cluster) -> anyhow::Result<ExitCode> {
    let (service, command) = arguments.words.split_at(1);
    let mut running = cluster.list(&[Kind::Pod]).await?;
    running.retain(|pod| pods::is_selected(pod, service) && pods::is_running(pod) && !is_terminating(pod));
    ensure!(!running.is_empty(), "service {} is not running", service[0]);
    let pod = match arguments.index {
        Some(index) => running
            .get(index.wrapping_sub(1))
            .with_context(|| format!("service {} has no replica {index}", service[0]))?,
        None => running.iter().find(|pod| pods::is_ready(pod)).unwrap_or(&running[0]),
    };
    if let Some(user) = &arguments.user {
        check_user(user, pod)?;
    }
    let tty = !arguments.no_tty && stdin().is_terminal() && stdout().is_terminal();
    let params = AttachParams::default().stdin(true).stdout(true).stderr(!tty).tty(tty);
    let params =
        params.max_stdin_buf_size(BUFFER_BYTES).max_stdout_buf_size(BUFFER_BYTES).max_stderr_buf_size(BUFFER_BYTES);
    let api = kube::Api::<Pod>::namespaced(cluster.client.clone(), &cluster.namespace);
    let process = api.exec(name(pod), wrap(arguments, command)?, &params).await;
    let mut process = process.map_err(explain).with_context(|| format!("cannot run a command in {}", name(pod)))?;
    let (mut source, output, errors) = (file(stdin())?, file(stdout())?, file(stderr())?);
    let _terminal = tty.then(RawTerminal::enter).transpose()?;
    if let Some(sizes) = process.terminal_size() {
        tokio::spawn(forward_size(sizes));
    }
    if let Some(mut input) = process.stdin() {
        tokio::spawn(async move {
            // An error means that the command has closed its input.
            let _ = tokio::io::copy(&mut source, &mut input).await;
            let _ = input.shutdown().await;
        });
    }
    let status = process.take_status().context("the connection has no status stream")?;
    match tokio::try_join!(forward(process.stdout(), output), forward(process.stderr(), errors)) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(ExitCode::FAILURE),
        result => result.context("cannot write the command's output")?,
    };
    let status = status.await.context("the connection closed before the command exited")?;
    let causes = status.details.and_then(|details| details.causes).unwrap_or_default();
    let code = causes
        .into_iter()
        .find(|cause| cause.reason.as_deref() == Some("ExitCode"))
        .and_then(|cause| cause.message?.parse::<u8>().ok());
    match code {
        Some(code) => Ok(code.into()),
        None if status.status.as_deref() == Some("Success") => Ok(ExitCode::SUCCESS),
        None => bail!("{}", status.message.unwrap_or_default()),
    }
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

fn check_user(requested: &str, pod: &Value) -> anyhow::Result<()> {
    let actual = &pods::status(pod)["user"]["linux"];
    let (uid, gid) = (number(&actual["uid"]), number(&actual["gid"]));
    let numeric = requested.replace("root", "0");
    ensure!(
        actual.is_object() && (numeric == uid.to_string() || numeric == format!("{uid}:{gid}")),
        "--user {requested} is not supported: Kubernetes runs commands as the container's user, {uid}:{gid}"
    );
    Ok(())
}

fn file(stream: impl AsFd) -> std::io::Result<tokio::fs::File> {
    Ok(std::fs::File::from(stream.as_fd().try_clone_to_owned()?).into())
}

async fn forward(from: Option<impl AsyncRead + Unpin>, mut to: impl AsyncWrite + Unpin) -> std::io::Result<()> {
    match from {
        Some(mut from) => tokio::io::copy(&mut from, &mut to).await.map(drop),
        None => Ok(()),
    }
}

async fn forward_size(mut sizes: mpsc::Sender<TerminalSize>) -> Option<()> {
    let mut changes = signal(SignalKind::window_change()).ok()?;
    loop {
        let size = termios::tcgetwinsize(stdout()).ok()?;
        std::future::poll_fn(|context| sizes.poll_ready(context)).await.ok()?;
        sizes.start_send(TerminalSize { width: size.ws_col, height: size.ws_row }).ok()?;
        changes.recv().await?;
    }
}

/// Restores the terminal's mode when dropped.
struct RawTerminal(Termios);

impl RawTerminal {
    fn enter() -> std::io::Result<Self> {
        let saved = termios::tcgetattr(stdin())?;
        let mut raw = saved.clone();
        raw.make_raw();
        termios::tcsetattr(stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(saved))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        let _ = termios::tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}
