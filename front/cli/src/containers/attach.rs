//! Connects this process's streams, terminal and signals to a container or exec process.

use std::io::{self, IsTerminal, Read};

use anyhow::{Context, Result, ensure};
use corten_platform::{RawTerminal, terminal_size};
use futures::stream::{self, BoxStream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::output::{BROKEN_PIPE, Output};
use crate::Client;

const BUFFER_BYTES: usize = 64 << 10;
/// Ctrl-P, Ctrl-Q.
const DETACH_KEYS: [u8; 2] = [0x10, 0x11];
const SIGNALS: [SignalKind; 7] = [
    SignalKind::hangup(),
    SignalKind::interrupt(),
    SignalKind::quit(),
    SignalKind::terminate(),
    SignalKind::user_defined1(),
    SignalKind::user_defined2(),
    SignalKind::window_change(),
];

/// The options `-i` and `-t`.
#[derive(Clone, Copy, clap::Args)]
pub(super) struct Streams {
    /// Keep standard input open
    #[arg(short, long)]
    pub(super) interactive: bool,
    /// Allocate a terminal
    #[arg(short, long)]
    pub(super) tty: bool,
}

impl Streams {
    /// Fails if these streams cannot be attached.
    pub(super) fn check(self) -> Result<()> {
        ensure!(!(self.interactive && self.tty) || io::stdin().is_terminal(), "the input device is not a TTY; omit -t");
        Ok(())
    }

    /// Returns the rows and columns for the remote terminal.
    pub(super) fn size(self) -> Option<[u16; 2]> {
        let size = terminal_size(io::stdout()).or_else(|| terminal_size(io::stdin()))?;
        (self.tty && size.rows > 0).then_some([size.rows, size.columns])
    }
}

/// An attachment. From its creation on, signals no longer end this process.
pub(super) struct Session<'a> {
    client: &'a Client,
    streams: Streams,
    /// `/containers/ID` or `/exec/ID`.
    path: &'a str,
    signals: BoxStream<'static, SignalKind>,
}

impl<'a> Session<'a> {
    pub(super) fn new(client: &'a Client, path: &'a str, streams: Streams) -> Result<Self> {
        let mut all = Vec::new();
        for kind in SIGNALS {
            let mut listener = signal(kind).context("cannot handle signals")?;
            all.push(stream::poll_fn(move |context| listener.poll_recv(context)).map(move |()| kind).boxed());
        }
        Ok(Self { client, streams, path, signals: stream::select_all(all).boxed() })
    }

    /// Copies the streams, and then awaits `status`. Returns the exit code for this process.
    pub(super) async fn run(
        mut self,
        connection: impl AsyncRead + AsyncWrite,
        status: impl Future<Output = Result<Option<i64>>>,
    ) -> Result<Option<i64>> {
        let streams = self.streams;
        let _terminal = (streams.interactive && streams.tty)
            .then(RawTerminal::enter)
            .transpose()
            .context("cannot put the terminal into raw mode")?;
        let (reader, writer) = tokio::io::split(connection);
        let finish =
            async { if copy_output(reader, streams.tty).await? { status.await } else { Ok(Some(BROKEN_PIPE.into())) } };
        tokio::select! {
            status = finish => status,
            () = copy_input(writer, streams) => Ok(Some(0)),
            signal = self.handle_signals() => Ok(Some((128 + signal).into())),
        }
    }

    /// Forwards signals to a container. For an exec process, which the API cannot signal, returns the first one.
    async fn handle_signals(&mut self) -> i32 {
        let mut kind = SignalKind::window_change();
        loop {
            // These requests fail if the process has just exited, which the end of its output reports.
            if kind == SignalKind::window_change() {
                if let Some([rows, columns]) = self.streams.size() {
                    let request = self.client.post(&format!("{}/resize", self.path));
                    let _ = request.query("h", rows).query("w", columns).send().await;
                }
            } else if self.path.starts_with("/containers/") {
                let request = self.client.post(&format!("{}/kill", self.path));
                let _ = request.query("signal", kind.as_raw_value()).send().await;
            } else {
                return kind.as_raw_value();
            }
            kind = self.signals.next().await.unwrap_or(SignalKind::terminate());
        }
    }
}

/// Returns false if the reader of a pipe has exited.
async fn copy_output(mut reader: impl AsyncRead + Unpin, is_raw: bool) -> Result<bool> {
    let (mut output, mut buffer) = (Output::new(is_raw), vec![0; BUFFER_BYTES]);
    loop {
        match reader.read(&mut buffer).await {
            Ok(0) => return Ok(true),
            // The process has exited without reading all of its input.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(true),
            Ok(count) if !output.write(&buffer[..count]).await? => return Ok(false),
            read => _ = read.context("lost the connection to the daemon")?,
        }
    }
}

/// Sends standard input. Returns only if the user types the detach keys.
async fn copy_input(mut writer: impl AsyncWrite + Unpin, streams: Streams) {
    if streams.interactive {
        let (mut chunks, mut has_prefix) = (read_stdin(), false);
        while let Some(chunk) = chunks.recv().await {
            let chunk = if streams.tty { filter_detach_keys(&chunk, &mut has_prefix) } else { Some(chunk) };
            let Some(chunk) = chunk else { return };
            if writer.write_all(&chunk).await.is_err() {
                break;
            }
        }
        let _ = writer.shutdown().await;
    }
    std::future::pending::<()>().await;
}

/// Reads on a thread of its own, because a read cannot be cancelled and must not delay the exit.
fn read_stdin() -> mpsc::Receiver<Vec<u8>> {
    let (sender, chunks) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match io::stdin().read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(count @ 1..) if sender.blocking_send(buffer[..count].to_vec()).is_ok() => {}
                _ => return,
            }
        }
    });
    chunks
}

/// Returns the input to send, or `None` to detach. The first detach key is held back until the next byte.
fn filter_detach_keys(chunk: &[u8], has_prefix: &mut bool) -> Option<Vec<u8>> {
    let mut input = Vec::new();
    for &byte in chunk {
        if *has_prefix && byte == DETACH_KEYS[1] {
            return None;
        }
        input.extend(has_prefix.then_some(DETACH_KEYS[0]));
        *has_prefix = byte == DETACH_KEYS[0];
        input.extend((!*has_prefix).then_some(byte));
    }
    Some(input)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_both_detach_keys_detach() {
        let mut has_prefix = false;
        let mut filter = |chunk: &[u8]| filter_detach_keys(chunk, &mut has_prefix);
        assert_eq!(filter(b"a\x11\x10").unwrap(), b"a\x11");
        assert_eq!(filter(b"b\x10\x10").unwrap(), b"\x10b\x10");
        assert_eq!(filter(b"\x11"), None);
    }
}
