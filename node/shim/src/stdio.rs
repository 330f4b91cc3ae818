//! Standard streams of a container process: pipes, or a pseudoterminal from the container's own devpts.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use crate::{root, socket, sys};

/// The shim's side of a running process's streams.
#[derive(Default)]
pub(crate) struct Streams {
    pub(crate) stdin: Option<OwnedFd>,
    pub(crate) stdout: Option<OwnedFd>,
    pub(crate) stderr: Option<OwnedFd>,
    /// The terminal's master, which is stdin and stdout at once.
    pub(crate) terminal: Option<OwnedFd>,
}

/// The shim's side while the process starts.
pub(crate) enum Pending {
    Pipes(Streams),
    /// Receives the terminal's master.
    Terminal(UnixStream),
}

/// The process's side.
pub(crate) enum ChildStreams {
    /// Without `stdin` it reads the container's /dev/null: a descriptor of the host's would let it change that file's
    /// mode.
    Pipes { stdin: Option<OwnedFd>, stdout: OwnedFd, stderr: OwnedFd },
    /// Sends the terminal's master.
    Terminal(UnixStream),
}

/// Creates both sides, before the fork.
pub(crate) fn streams(tty: bool, stdin: bool) -> io::Result<(Pending, ChildStreams)> {
    if tty {
        let (receiver, sender) = UnixStream::pair()?;
        return Ok((Pending::Terminal(receiver), ChildStreams::Terminal(sender)));
    }
    let (stdin, input) = stdin.then(sys::pipe).transpose()?.unzip();
    let ((output, stdout), (errors, stderr)) = (sys::pipe()?, sys::pipe()?);
    let streams = Streams { stdin: input, stdout: Some(output), stderr: Some(errors), terminal: None };
    Ok((Pending::Pipes(streams), ChildStreams::Pipes { stdin, stdout, stderr }))
}

impl Pending {
    /// Completes the streams once the process has started. One that was killed on the way has sent no terminal.
    pub(crate) fn finish(self) -> Streams {
        match self {
            Self::Pipes(streams) => streams,
            Self::Terminal(receiver) => Streams { terminal: socket::receive_fd(&receiver), ..Streams::default() },
        }
    }
}

impl ChildStreams {
    /// Installs the streams, inside the container. With `is_console`, a terminal is also mounted on /dev/console.
    pub(crate) fn install(&self, is_console: bool, window: Option<(u16, u16)>) -> io::Result<()> {
        match self {
            Self::Terminal(sender) => open_terminal(sender, window, is_console),
            Self::Pipes { stdin, stdout, stderr } => {
                match stdin {
                    Some(stdin) => sys::dup2(stdin.as_fd(), 0)?,
                    None => sys::dup2(sys::open_null()?.as_fd(), 0)?,
                }
                sys::dup2(stdout.as_fd(), 1)?;
                sys::dup2(stderr.as_fd(), 2)
            }
        }
    }
}

/// Opens a controlling terminal inside the container and sends its master over `sender`. `window` is columns and rows.
pub(crate) fn open_terminal(sender: &UnixStream, window: Option<(u16, u16)>, is_console: bool) -> io::Result<()> {
    let (master, slave) = sys::open_pty()?;
    if let Some((columns, rows)) = window {
        sys::set_window_size(master.as_fd(), columns, rows);
    }
    if is_console {
        root::mount_console(&slave).map_err(io::Error::other)?;
    }
    socket::send(sender, b"/dev/ptmx", &[master.as_fd()])?;
    (0..=2).try_for_each(|number| sys::dup2(slave.as_fd(), number))?;
    sys::set_controlling_terminal();
    Ok(())
}
