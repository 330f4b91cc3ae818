//! Starts the DNS server process, feeds it the services, and restarts it.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_base::try_blocking;
use corten_client::Key;
use parking_lot::RwLock;
use rustix::process::{WaitOptions, waitpid};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};

use super::DNS_PROGRAM;
use super::protocol::{Control, PORTS, READY, Setup, Sockets, Update, lock_file};
use super::records::Zone;
use crate::Problem;
use crate::problems::Source;
use crate::reconcile::State;
use crate::service_cache::ServiceCache;

const MIN_RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// A server that takes longer to start or to read an update is replaced.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Time for a replaced server to finish its queries.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(2);

type Feed = BufReader<UnixStream>;

/// A request to run the server from another file. `done` is dropped on failure.
pub(crate) struct Replacement {
    pub(crate) program: PathBuf,
    pub(crate) done: tokio::sync::oneshot::Sender<()>,
}

/// How to run the DNS server process.
#[derive(Clone)]
pub struct DnsProcess {
    /// A program of this very version that calls [`crate::dns_main`] when it is run as [`DNS_PROGRAM`].
    pub program: PathBuf,
    /// The Unix socket through which the next daemon finds the server.
    pub control_socket: PathBuf,
    /// Moves a process, by PID, to a cgroup that outlives the daemon's.
    pub move_to_cgroup: Arc<dyn Fn(u32) -> io::Result<()> + Send + Sync>,
}

/// Kills the DNS server process behind a control socket, if there is one, and removes its files.
pub async fn stop_dns(control_socket: &Path) -> io::Result<()> {
    if let Some(mut server) = Control::connect(control_socket).await {
        server.kill().await;
    }
    [control_socket, &lock_file(control_socket)].into_iter().try_for_each(|file| match std::fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    })
}

pub(crate) struct Supervisor<'a> {
    state: &'a State,
    cache: &'a RwLock<ServiceCache>,
    sockets: io::Result<Sockets>,
}

impl<'a> Supervisor<'a> {
    /// Obtains the listening sockets, so that the first service rules have the port.
    pub(crate) async fn open(state: &'a State, cache: &'a RwLock<ServiceCache>) -> Self {
        Self { state, cache, sockets: listen(state).await }
    }

    /// Keeps a server running. The server outlives this future. The service cache must be synced.
    pub(crate) async fn run(mut self) -> Infallible {
        loop {
            let next_start = Instant::now() + MIN_RESTART_INTERVAL;
            let (message, remedy) = match &self.sockets {
                Ok(sockets) => {
                    let Err(error) = self.supervise(sockets).await;
                    let remedy =
                        "it is restarted automatically; if this persists, check free memory and the run directory";
                    (format!("the DNS server process failed: {error}"), remedy.to_owned())
                }
                Err(error) => (
                    format!("cannot listen for DNS on {}: {error}", self.state.config.dns_address),
                    format!("free one of the ports {} to {} for UDP and TCP", PORTS.start(), PORTS.end()),
                ),
            };
            self.state.problems.report(Source::Dns, [Problem { reason: "DNSUnavailable", message, remedy }]);
            tokio::time::sleep_until(next_start).await;
            if self.sockets.is_err() {
                self.sockets = listen(self.state).await;
            }
        }
    }

    async fn supervise(&self, sockets: &Sockets) -> io::Result<Infallible> {
        let state = self.state;
        let (mut feed, mut child) = self.start(&state.config.dns.program, sockets).await?;
        loop {
            let Replacement { program, done } = match self.send_updates(&mut feed).await {
                Ok(replacement) => replacement,
                Err(error) => return child.kill().await.and(Err(error)),
            };
            let mut predecessor = child;
            (feed, child) = self.start(&program, sockets).await?;
            if timeout(RETIRE_TIMEOUT, predecessor.wait()).await.is_err() {
                predecessor.kill().await?;
            }
            let _ = done.send(());
        }
    }

    /// Returns once the new server has all records and has retired its predecessor.
    async fn start(&self, program: &Path, sockets: &Sockets) -> io::Result<(Feed, Child)> {
        let (feed, mut child) = spawn(program, &self.state.config.dns).await?;
        let mut feed = BufReader::new(feed);
        match self.initialize(&mut feed, sockets).await {
            Ok(()) => Ok((feed, child)),
            Err(error) => child.kill().await.and(Err(error)),
        }
    }

    async fn initialize(&self, feed: &mut Feed, sockets: &Sockets) -> io::Result<()> {
        let config = &self.state.config;
        let zone = Zone {
            domain: config.cluster_domain.trim_end_matches('.').to_ascii_lowercase(),
            dns_address: config.dns_address,
            ranges: [config.service_range, config.cluster_range],
        };
        let setup =
            Setup { zone, resolv_conf: config.resolv_conf.clone(), control_socket: config.dns.control_socket.clone() };
        let cache = || self.cache.write();
        cache().mark_all_changed();
        sockets.send(feed.get_ref()).await?;
        write(feed.get_mut(), &setup).await?;
        let all = cache().take_changed();
        self.send(feed.get_mut(), all).await?;
        write(feed.get_mut(), &Update::None).await?;
        let mut status = String::new();
        timeout(TIMEOUT, feed.read_line(&mut status)).await??;
        if status != READY {
            return Err(io::Error::other(status.lines().next().unwrap_or("it exited")));
        }
        self.state.problems.report(Source::Dns, None);
        Ok(())
    }

    /// Sends updates until the server fails or is to be replaced.
    async fn send_updates(&self, feed: &mut Feed) -> io::Result<Replacement> {
        loop {
            if let Some(replacement) = self.state.dns_replacement.lock().take() {
                return Ok(replacement);
            }
            tokio::select! {
                () = self.state.names_changed.notified() => {}
                _ = feed.read_u8() => return Err(io::Error::other("it exited")),
            }
            let changed = self.cache.write().take_changed();
            self.send(feed.get_mut(), changed).await?;
        }
    }

    async fn send(&self, feed: &mut UnixStream, services: impl IntoIterator<Item = Key>) -> io::Result<()> {
        for key in services {
            let entry = self.cache.read().entry(key);
            write(feed, &Update::Some(entry)).await?;
        }
        Ok(())
    }
}

/// Takes the sockets of a running server, or binds new ones, and publishes their port.
async fn listen(state: &State) -> io::Result<Sockets> {
    let (address, mut inherited) = (state.config.dns_address, None);
    if let Some(mut server) = Control::connect(&state.config.dns.control_socket).await {
        inherited = server.sockets().await.filter(|sockets| sockets.are_bound_to(address));
        if let Some(pid) = server.pid {
            // It is still our child if the daemon has re-executed itself; otherwise this returns at once.
            std::thread::spawn(move || waitpid(Some(pid), WaitOptions::empty()));
        }
    }
    let sockets = inherited.map_or_else(|| Sockets::bind(address), Ok)?;
    state.dns_port.store(sockets.udp.local_addr()?.port(), Ordering::Release);
    state.changed.notify_one();
    Ok(sockets)
}

async fn spawn(program: &Path, process: &DnsProcess) -> io::Result<(UnixStream, Child)> {
    let (feed, stdin) = UnixStream::pair()?;
    let child = Command::new(program)
        .arg0(DNS_PROGRAM)
        .current_dir("/")
        .stdin(OwnedFd::from(stdin.into_std()?))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let (pid, move_to_cgroup) = (child.id().ok_or(io::ErrorKind::NotFound)?, Arc::clone(&process.move_to_cgroup));
    if let Err(error) = try_blocking(move || move_to_cgroup(pid)).await {
        tracing::warn!(%error, "cannot move the DNS server to its own cgroup; a service manager may stop it with corten");
    }
    Ok((feed, child))
}

async fn write(feed: &mut UnixStream, message: &impl serde::Serialize) -> io::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    timeout(TIMEOUT, feed.write_all(line.as_bytes())).await?
}
