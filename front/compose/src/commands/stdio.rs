//! Connects the standard streams of this process to a session.

use std::io::stdout;

use anyhow::Context;
use corten_platform::{RawTerminal, Resizes, StandardStreams, terminal_size};
use futures::channel::mpsc;
use kube::api::{AttachedProcess, TerminalSize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::cluster::exit_code;

/// Returns the exit code of the session, or `None` if standard output was closed first.
pub(super) async fn relay(mut process: AttachedProcess, tty: bool) -> anyhow::Result<Option<u8>> {
    let _terminal = tty.then(RawTerminal::enter).transpose()?;
    if let Some(sizes) = process.terminal_size() {
        tokio::spawn(forward_size(sizes));
    }
    let StandardStreams { input, output, errors } = StandardStreams::open(tty)?;
    match copy(process, input, output, errors).await {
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

async fn forward(from: Option<impl AsyncRead + Unpin>, mut to: impl AsyncWrite + Unpin) -> std::io::Result<()> {
    match from {
        Some(mut from) => tokio::io::copy(&mut from, &mut to).await.map(drop),
        None => Ok(()),
    }
}

async fn forward_size(mut sizes: mpsc::Sender<TerminalSize>) -> Option<()> {
    let mut changes = Resizes::new().ok()?;
    loop {
        let size = terminal_size(stdout())?;
        std::future::poll_fn(|context| sizes.poll_ready(context)).await.ok()?;
        sizes.start_send(TerminalSize { width: size.columns, height: size.rows }).ok()?;
        changes.next().await;
    }
}
