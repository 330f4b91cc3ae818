//! The process in which relays run, each on a thread. One for each would cost megabytes of relocated pages.
//!
//! Its standard input is a socket, over which it receives their setup files. It exits with its last relay. A restarted
//! corten starts another process, so a new relay never runs in an old binary.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{ExitCode, Stdio};
use std::sync::{Arc, Weak};

use corten_base::Program;
use corten_supervisor::descriptors;
use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::{Host, relay};

/// The program that runs [`relay_main`].
pub const RELAY_PROGRAM: Program = Program::detached("corten-relay");

/// The socket and the PID of the process that was started last.
static LATEST: Mutex<Option<(UnixStream, u32)>> = Mutex::new(None);

/// Starts a relay, which keeps its setup file open until it ends. Returns the PID of its process.
pub(crate) fn start_relay(host: &Host, setup: &File) -> io::Result<u32> {
    let send = |(socket, pid): &(UnixStream, u32)| submit(socket, setup).map(|()| *pid);
    let mut latest = LATEST.lock();
    match latest.as_ref().map(send) {
        Some(Ok(pid)) => Ok(pid),
        None | Some(Err(_)) => send(latest.insert(spawn(host)?)),
    }
}

fn submit(socket: &UnixStream, setup: &File) -> io::Result<()> {
    descriptors::send_once(socket, &[0], &[setup.as_fd()]).map(drop)
}

fn spawn(host: &Host) -> io::Result<(UnixStream, u32)> {
    let (socket, input) = UnixStream::pair()?;
    socket.set_nonblocking(true)?;
    let mut command = RELAY_PROGRAM.command(&host.program);
    let pid = command.stdin(OwnedFd::from(input)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?.id();
    if let Err(error) = (host.move_to_cgroup)(pid) {
        tracing::warn!(%error, "cannot move {RELAY_PROGRAM} to its own cgroup; systemd may stop it with corten");
    }
    reap(pid);
    Ok((socket, pid))
}

/// Reaps the process when it exits. It is still a child if corten has re-executed itself.
pub(crate) fn reap(pid: u32) {
    if let Some(pid) = Pid::from_raw(pid.cast_signed()) {
        std::thread::spawn(move || waitpid(Some(pid), WaitOptions::empty()));
    }
}

/// Runs the relays that corten asks for.
pub fn relay_main() -> ExitCode {
    corten_supervisor::detach(RELAY_PROGRAM);
    // Writeback waits for this process, so its own allocations must not wait for writeback.
    let _ = rustix::process::configure_io_flusher_behavior(true);
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    serve(io::stdin().as_fd(), |setup| drop(relay::run(setup)));
    ExitCode::SUCCESS
}

/// Makes further requests fail when it is dropped. Those that were sent before are still received.
struct Accepting<'a>(BorrowedFd<'a>);

impl Drop for Accepting<'_> {
    fn drop(&mut self) {
        let _ = shutdown(self.0, Shutdown::Read);
    }
}

fn serve(socket: BorrowedFd<'_>, run: impl Fn(&File) + Sync) {
    std::thread::scope(|scope| {
        let (_until_error, mut running) = (Accepting(socket), Weak::new());
        while let Ok((1, setups)) = descriptors::receive_once(socket, &mut [0]) {
            let accepting = running.upgrade().unwrap_or_else(|| Arc::new(Accepting(socket)));
            running = Arc::downgrade(&accepting);
            let run = &run;
            // If this fails, the file is closed, as after any other failed attempt.
            let _ = std::thread::Builder::new().spawn_scoped(scope, move || {
                setups.into_iter().for_each(|setup| run(&setup.into()));
                drop(accepting);
            });
        }
    });
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    /// Echoes, until the other end of its "file" is closed.
    fn echo(mut file: &File) {
        io::copy(&mut file.try_clone().unwrap(), &mut file).unwrap();
    }

    fn start(socket: &UnixStream) -> io::Result<UnixStream> {
        let (own, other) = UnixStream::pair()?;
        submit(socket, &OwnedFd::from(other).into()).map(|()| own)
    }

    fn assert_runs(mut relay: &UnixStream) {
        relay.write_all(b"x").unwrap();
        relay.read_exact(&mut [0]).unwrap();
    }

    #[test]
    fn the_process_takes_relays_until_its_last_one_ends() {
        let (socket, input) = UnixStream::pair().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| serve(input.as_fd(), echo));
            let (first, second) = (start(&socket).unwrap(), start(&socket).unwrap());
            assert_runs(&second);
            drop(first);
            assert_runs(&start(&socket).unwrap());
        });
        assert_eq!(start(&socket).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    fn relays_outlive_corten() {
        let (socket, input) = UnixStream::pair().unwrap();
        let relay = start(&socket).unwrap();
        drop(socket);
        let process = std::thread::spawn(move || serve(input.as_fd(), echo));
        assert_runs(&relay);
        drop(relay);
        process.join().unwrap();
    }
}
