//! Windows 10 and later.

#![expect(unsafe_code, reason = "the standard library has no console API")]

use std::fs::Metadata;
use std::io::{self, stderr, stdin, stdout};
use std::os::windows::io::{AsHandle, AsRawHandle};
use std::path::Path;
use std::time::Duration;

use tokio::signal::windows::{CtrlBreak, CtrlC, ctrl_break, ctrl_c};
use windows_sys::Win32::System::Console as console;

use crate::Size;

const UTF8_CODE_PAGE: u32 = 65001;
const RESIZE_INTERVAL: Duration = Duration::from_millis(250);

/// Files have no permission bits. Any may be a script, so all are executable, as with Docker.
#[must_use]
pub fn file_mode(_: &Metadata) -> u32 {
    0o755
}

/// Returns an unbuffered, asynchronous copy of a standard stream or a pipe.
pub fn duplicate(stream: impl AsHandle) -> io::Result<tokio::fs::File> {
    Ok(std::fs::File::from(stream.as_handle().try_clone_to_owned()?).into())
}

/// Fails, because only a node has Unix sockets to connect to.
pub async fn connect_socket(_: &Path) -> io::Result<tokio::io::Empty> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Makes the console interpret escape sequences. Redirected streams are unaffected.
pub fn enable_escapes() {
    let enable = |mode| mode | console::ENABLE_PROCESSED_OUTPUT | console::ENABLE_VIRTUAL_TERMINAL_PROCESSING;
    let _ = change_mode(stdout(), enable);
    let _ = change_mode(stderr(), enable);
}

/// Returns `None` if the stream is not a console.
pub fn terminal_size(stream: impl AsHandle) -> Option<Size> {
    let mut info = console::CONSOLE_SCREEN_BUFFER_INFO::default();
    // SAFETY: the handle is borrowed, and `info` is writable.
    check(unsafe { console::GetConsoleScreenBufferInfo(stream.as_handle().as_raw_handle(), &raw mut info) }).ok()?;
    let window = info.srWindow;
    Some(Size { columns: window.Right.abs_diff(window.Left) + 1, rows: window.Bottom.abs_diff(window.Top) + 1 })
}

/// Restores the console's modes and code pages when dropped.
pub struct RawTerminal {
    input: u32,
    output: Option<u32>,
    code_pages: [u32; 2],
}

impl RawTerminal {
    /// Passes each key to standard input as a Unix terminal encodes it, without echo or signals.
    pub fn enter() -> io::Result<Self> {
        let cooked = console::ENABLE_ECHO_INPUT | console::ENABLE_LINE_INPUT | console::ENABLE_PROCESSED_INPUT;
        Ok(Self {
            input: change_mode(stdin(), |mode| (mode & !cooked) | console::ENABLE_VIRTUAL_TERMINAL_INPUT)?,
            output: change_mode(stdout(), |mode| mode | console::DISABLE_NEWLINE_AUTO_RETURN).ok(),
            code_pages: replace_code_pages([UTF8_CODE_PAGE; 2]),
        })
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        let _ = change_mode(stdin(), |_| self.input);
        let _ = change_mode(stdout(), |mode| self.output.unwrap_or(mode));
        replace_code_pages(self.code_pages);
    }
}

/// The changes of the console's size. They are polled, because reading their events would consume the keys too.
pub struct Resizes(Option<Size>);

impl Resizes {
    /// Records the current size.
    pub fn new() -> io::Result<Self> {
        Ok(Self(terminal_size(stdout())))
    }

    /// Waits for a change.
    pub async fn next(&mut self) {
        let before = self.0;
        while self.0 == before {
            tokio::time::sleep(RESIZE_INTERVAL).await;
            self.0 = terminal_size(stdout());
        }
    }
}

/// The keys that ask a command to stop: Ctrl-C and Ctrl-Break.
pub struct Signals(CtrlC, CtrlBreak);

impl Signals {
    /// Starts to listen. The keys then no longer end the process.
    pub fn new() -> io::Result<Self> {
        Ok(Self(ctrl_c()?, ctrl_break()?))
    }

    /// Waits for one of the keys.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}

/// Returns the previous mode.
fn change_mode(stream: impl AsHandle, change: impl FnOnce(u32) -> u32) -> io::Result<u32> {
    let handle = stream.as_handle().as_raw_handle();
    let mut mode = 0;
    // SAFETY: the handle is borrowed, and `mode` is writable.
    check(unsafe { console::GetConsoleMode(handle, &raw mut mode) })?;
    // SAFETY: the handle is borrowed.
    check(unsafe { console::SetConsoleMode(handle, change(mode)) })?;
    Ok(mode)
}

fn replace_code_pages([input, output]: [u32; 2]) -> [u32; 2] {
    // SAFETY: these functions take and return only integers.
    unsafe {
        let previous = [console::GetConsoleCP(), console::GetConsoleOutputCP()];
        console::SetConsoleCP(input);
        console::SetConsoleOutputCP(output);
        previous
    }
}

fn check(result: i32) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
