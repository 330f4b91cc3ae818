//! Terminals, signals and files, with one interface for Linux, macOS and Windows.

mod streams;
#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

/// On Windows, the result has the prefix `\\?\` only if the path needs it.
pub use dunce::canonicalize;
pub use streams::StandardStreams;
pub use system::{RawTerminal, Resizes, Signals, connect_socket, duplicate, enable_escapes, file_mode, terminal_size};

/// The size of a terminal, in characters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// The width.
    pub columns: u16,
    /// The height.
    pub rows: u16,
}
