//! Listening Unix sockets that outlive corten.
//!
//! A bind mount of a socket refers to its inode, and a new socket cannot be bound to an old inode. So a small process
//! keeps the sockets open while corten restarts, and clients wait in their backlogs.
//!
//! The process reads the path of its control socket from its standard input: a length byte, then the path. On that
//! connection and on each later one, it sends one byte with the sockets that it has. Each byte that it receives carries
//! their replacements, and is acknowledged with one byte. It may be of another release, so this cannot change.

use std::ffi::OsStr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use std::{fs, io};

use corten_base::{Program, if_found};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

use crate::{Launch, MoveToCgroup, Process, descriptors, detach};

/// The program that runs [`keeper_main`].
pub const KEEPER_PROGRAM: Program = Program::detached("corten-sockets");
const TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// How to start and find the process of a [`SocketKeeper`].
pub struct KeeperConfig {
    /// The executable.
    pub program: PathBuf,
    /// See [`Launch::copy_dir`].
    pub copy_dir: PathBuf,
    /// A path in a directory that only root can enter.
    pub control_socket: PathBuf,
    /// The process runs until that cgroup is killed.
    pub move_to_cgroup: MoveToCgroup,
}

/// Opens up to 253 sockets that survive a restart. Its process starts with the first one, and again if it dies.
#[derive(Clone)]
pub struct SocketKeeper(mpsc::Sender<Request>);

type Request = (PathBuf, oneshot::Sender<io::Result<net::UnixListener>>);

impl SocketKeeper {
    /// Needs a Tokio runtime. Dropping the last clone leaves the process running.
    #[must_use]
    pub fn new(config: KeeperConfig) -> Self {
        let (sender, requests) = mpsc::channel(1);
        tokio::spawn(Supervisor { config, process: None, listeners: Vec::new() }.run(requests));
        Self(sender)
    }

    /// Returns the socket that is kept at `path`, or else replaces the file with a new socket, whose mode follows the
    /// umask.
    pub async fn listen(&self, path: &Path) -> io::Result<UnixListener> {
        let (sender, response) = oneshot::channel();
        self.0.send((path.to_owned(), sender)).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
        let listener = response.await.map_err(|_| io::ErrorKind::BrokenPipe)??;
        listener.set_nonblocking(true)?;
        UnixListener::from_std(listener)
    }
}

struct Supervisor {
    config: KeeperConfig,
    process: Option<Process>,
    listeners: Vec<net::UnixListener>,
}

impl Supervisor {
    async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        loop {
            let is_needed = !self.listeners.is_empty();
            tokio::select! {
                request = requests.recv() => match request {
                    Some((path, response)) => drop(response.send(Box::pin(self.listen(&path)).await)),
                    None => return,
                },
                () = restart_due(&mut self.process), if is_needed => {
                    if let Err(error) = Box::pin(self.hand_over()).await {
                        tracing::warn!(%error, "cannot restart {KEEPER_PROGRAM}; retrying");
                    }
                }
            }
        }
    }

    async fn listen(&mut self, path: &Path) -> io::Result<net::UnixListener> {
        if self.process.is_none() && self.listeners.is_empty() {
            self.adopt().await;
        }
        let is_bound_to_path = |listener: &net::UnixListener| {
            listener.local_addr().is_ok_and(|address| address.as_pathname() == Some(path))
        };
        if path.exists()
            && let Some(kept) = self.listeners.iter().find(|listener| is_bound_to_path(listener))
        {
            return kept.try_clone();
        }
        self.listeners.retain(|listener| !is_bound_to_path(listener));
        let listener = bind(path)?;
        self.listeners.push(listener.try_clone()?);
        self.hand_over().await.map(|()| listener).inspect_err(|_| drop(self.listeners.pop()))
    }

    async fn adopt(&mut self) {
        let Some(mut process) = Process::adopt(&self.config.control_socket).await else { return };
        match process.exchange(TIMEOUT, receive).await {
            Ok(sockets) => {
                self.listeners = sockets.into_iter().map(net::UnixListener::from).collect();
                self.process = Some(process);
            }
            Err(error) => tracing::warn!(%error, "cannot take over the sockets of {KEEPER_PROGRAM}"),
        }
    }

    /// Gives all sockets to the process, which is started if necessary.
    async fn hand_over(&mut self) -> io::Result<()> {
        let mut process = match self.process.take() {
            Some(process) => process,
            None => self.spawn().await?,
        };
        let sockets = Vec::from_iter(self.listeners.iter().map(AsFd::as_fd));
        let replace = |stream| async {
            let stream: &mut UnixStream = stream;
            descriptors::send(stream, &[0], &sockets).await?;
            stream.read_u8().await
        };
        process.exchange(TIMEOUT, replace).await?;
        self.process = Some(process);
        Ok(())
    }

    async fn spawn(&self) -> io::Result<Process> {
        let KeeperConfig { program, copy_dir, control_socket, move_to_cgroup } = &self.config;
        // Fails for a path that is too long for a socket, so its length fits in a byte.
        net::SocketAddr::from_pathname(control_socket)?;
        let path = control_socket.as_os_str().as_bytes();
        let (mut stream, stdin) = UnixStream::pair()?;
        stream.write_all(&[&[path.len() as u8], path].concat()).await?;
        let stdin = stdin.into_std()?.into();
        let launch =
            Launch { program: KEEPER_PROGRAM, binary: program, copy_dir: Some(copy_dir), stdin, move_to_cgroup };
        let mut process = Process::spawn(launch, stream).await?;
        process.exchange(TIMEOUT, receive).await.map(drop)?;
        Ok(process)
    }
}

/// Completes some time after the process has gone. It is safe to cancel.
async fn restart_due(process: &mut Option<Process>) {
    if let Some(running) = process {
        running.disconnected().await;
        *process = None;
    }
    tokio::time::sleep(RESTART_DELAY).await;
}

/// Runs the process that keeps the sockets.
pub fn keeper_main() -> ExitCode {
    detach(KEEPER_PROGRAM);
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
    runtime.and_then(|runtime| runtime.block_on(keep())).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn keep() -> io::Result<()> {
    let mut stream = UnixStream::from_std(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let mut path = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut path).await?;
    let control = bind(Path::new(OsStr::from_bytes(&path)))?;
    control.set_nonblocking(true)?;
    let control = UnixListener::from_std(control)?;
    let mut sockets = Vec::new();
    loop {
        // It ends with an error when corten exits.
        let _ = serve(&mut stream, &mut sockets).await;
        if sockets.is_empty() {
            return Ok(());
        }
        stream = control.accept().await?.0;
    }
}

async fn serve(stream: &mut UnixStream, sockets: &mut Vec<OwnedFd>) -> io::Result<()> {
    descriptors::send(stream, &[0], &Vec::from_iter(sockets.iter().map(AsFd::as_fd))).await?;
    loop {
        *sockets = receive(stream).await?;
        stream.write_u8(0).await?;
    }
}

async fn receive(stream: &mut UnixStream) -> io::Result<Vec<OwnedFd>> {
    descriptors::receive(stream, &mut [0]).await
}

fn bind(path: &Path) -> io::Result<net::UnixListener> {
    if_found(fs::remove_file(path))?;
    net::UnixListener::bind(path)
}
