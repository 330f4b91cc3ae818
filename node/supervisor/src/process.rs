//! A connection to a supervised process.

use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::process::Child;

use crate::Launch;

/// A running process and a connection to it. Dropping this leaves the process running.
pub struct Process {
    stream: UnixStream,
    handle: Handle,
}

enum Handle {
    Child(Child),
    /// Found through its control socket. The PID is unknown if it is in another PID namespace.
    Peer(Option<Pid>),
}

impl Process {
    /// Starts a process. `stream` leads to the socket that is its standard input.
    pub async fn spawn(launch: Launch<'_>, stream: UnixStream) -> io::Result<Self> {
        Ok(Self { stream, handle: Handle::Child(launch.start().await?) })
    }

    /// Connects to the process behind a control socket; `None` if there is none.
    pub async fn connect(control_socket: &Path) -> Option<Self> {
        let stream = UnixStream::connect(control_socket).await.ok()?;
        let pid = stream.peer_cred().ok()?.pid().and_then(Pid::from_raw);
        Some(Self { stream, handle: Handle::Peer(pid) })
    }

    /// Connects to a process that an earlier corten started, and reaps it when it exits.
    pub async fn adopt(control_socket: &Path) -> Option<Self> {
        let process = Self::connect(control_socket).await?;
        if let Handle::Peer(Some(pid)) = process.handle {
            // It is still our child if corten has re-executed itself; otherwise this returns at once.
            std::thread::spawn(move || waitpid(Some(pid), WaitOptions::empty()));
        }
        Some(process)
    }

    /// Runs `exchange` on the connection. Kills the process if that fails or times out, because it would go on serving
    /// outdated state.
    pub async fn exchange<'a, T, F>(
        &'a mut self,
        timeout: Duration,
        exchange: impl FnOnce(&'a mut UnixStream) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let Self { stream, handle } = self;
        let result = tokio::time::timeout(timeout, exchange(stream)).await;
        result.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(|_| handle.kill())
    }

    /// Completes when the process hangs up, or sends something unrequested. It is safe to cancel.
    pub async fn disconnected(&mut self) {
        let _ = self.stream.read_u8().await;
    }

    /// Sends `SIGKILL`.
    pub fn kill(&mut self) {
        self.handle.kill();
    }

    /// Waits for the process to exit, and kills it after `timeout`. Of a process that this one did not start, only the
    /// end of the connection can be seen.
    pub async fn wait_or_kill(mut self, timeout: Duration) {
        if tokio::time::timeout(timeout, self.wait()).await.is_err() {
            self.kill();
            let _ = tokio::time::timeout(timeout, self.wait()).await;
        }
    }

    async fn wait(&mut self) {
        // An error means that it is gone already.
        match &mut self.handle {
            Handle::Child(child) => drop(child.wait().await),
            Handle::Peer(_) => drop(tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await),
        }
    }
}

impl Handle {
    fn kill(&mut self) {
        // An error means that it has exited.
        match self {
            Self::Child(child) => drop(child.start_kill()),
            Self::Peer(pid) => drop(pid.take().map(|pid| kill_process(pid, Signal::KILL))),
        }
    }
}
