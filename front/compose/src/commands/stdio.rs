//! Connects the standard streams of this process to a session.

use std::io::{stderr, stdin, stdout};
use std::os::fd::AsFd;

use anyhow::Context;
use futures::channel::mpsc;
use kube::api::{AttachedProcess, TerminalSize};
use rustix::termios::{self, OptionalActions, Termios};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::exit_code;

/// Returns the exit code of the session, or `None` if standard output was closed first.
pub(super) async fn relay(mut process: AttachedProcess, tty: bool) -> anyhow::Result<Option<u8>> {
    let _terminal = tty.then(RawTerminal::enter).transpose()?;
    if let Some(sizes) = process.terminal_size() {
        tokio::spawn(forward_size(sizes));
    }
    match copy(process, file(stdin())?, file(stdout())?, file(stderr())?).await {
        Err(error) if error.downcast_ref().is_some_and(is_broken_pipe) => Ok(None),
        result => result.map(Some),
    }
}

fn is_broken_pipe(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::BrokenPipe
}

/// Copies the streams of a session until it ends, and returns its exit code.
pub(super) async fn copy(
    mut process: AttachedProcess,
    mut source: impl AsyncRead + Unpin + Send + 'static,
    output: impl AsyncWrite + Unpin,
    errors: impl AsyncWrite + Unpin,
) -> anyhow::Result<u8> {
    let input = process.stdin().map(|mut input| {
        tokio::spawn(async move {
            // An error means that the command has closed its input.
            let _ = tokio::io::copy(&mut source, &mut input).await;
            let _ = input.shutdown().await;
        })
    });
    let status = process.take_status().context("the connection has no status stream")?;
    let copied = tokio::try_join!(forward(process.stdout(), output), forward(process.stderr(), errors));
    input.inspect(tokio::task::JoinHandle::abort);
    copied.context("cannot write the command's output")?;
    exit_code(status.await)
}

pub(super) fn file(stream: impl AsFd) -> std::io::Result<tokio::fs::File> {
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
