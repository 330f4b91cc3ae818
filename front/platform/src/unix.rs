//! Linux and macOS.

use std::fs::Metadata;
use std::io::{self, stdin};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::termios::{self, OptionalActions, Termios};
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::Size;

/// Returns a file's permission bits.
#[must_use]
pub fn file_mode(metadata: &Metadata) -> u32 {
    metadata.mode() & 0o7777
}

/// Returns an unbuffered, asynchronous copy of a standard stream or a pipe.
pub fn duplicate(stream: impl AsFd) -> io::Result<tokio::fs::File> {
    Ok(std::fs::File::from(stream.as_fd().try_clone_to_owned()?).into())
}

/// Connects to a Unix socket.
pub async fn connect_socket(path: &Path) -> io::Result<UnixStream> {
    UnixStream::connect(path).await
}

/// Makes the terminal interpret escape sequences, which it always does here.
pub fn enable_escapes() {}

/// Returns `None` if the stream is not a terminal.
pub fn terminal_size(stream: impl AsFd) -> Option<Size> {
    termios::tcgetwinsize(stream).ok().map(|size| Size { columns: size.ws_col, rows: size.ws_row })
}

/// Restores the terminal's mode when dropped.
pub struct RawTerminal(Termios);

impl RawTerminal {
    /// Passes each key to standard input, without echo or signals.
    pub fn enter() -> io::Result<Self> {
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

/// The changes of the terminal's size.
pub struct Resizes(Signal);

impl Resizes {
    /// Starts to listen.
    pub fn new() -> io::Result<Self> {
        signal(SignalKind::window_change()).map(Self)
    }

    /// Waits for a change.
    pub async fn next(&mut self) {
        self.0.recv().await;
    }
}

/// The signals that ask a command to stop: SIGINT and SIGTERM.
pub struct Signals(Signal, Signal);

impl Signals {
    /// Starts to listen. The signals then no longer end the process.
    pub fn new() -> io::Result<Self> {
        Ok(Self(signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?))
    }

    /// Waits for a signal.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}
