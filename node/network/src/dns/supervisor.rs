//! Starts the DNS server process, feeds it the services, and restarts it.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use corten_api::dns_rule::DnsRule;
use corten_base::if_found;
use corten_client::Key;
use corten_supervisor::{Launch, Process};
use parking_lot::{Mutex, RwLock};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::DNS_PROGRAM;
use super::clients::Clients;
use super::protocol::{PORTS, READY, Setup, Sockets, Update, close, fetch_sockets, lock_file};
use super::records::Zone;
use crate::Config;
use crate::problems::{Problem, Problems, Source};
use crate::service_cache::ServiceCache;

const MIN_RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// A server that takes longer to start or to read an update is replaced.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Time for a replaced server to finish its queries.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the supervisor shares with the rest of the network.
#[derive(Default)]
pub(crate) struct Signals {
    /// Signals that the server's records are outdated.
    pub(crate) names_changed: Notify,
    /// The port on which the server listens; 0 until it is bound.
    pub(crate) port: AtomicU16,
    /// The rules of the options. A change is announced through `names_changed`.
    pub(crate) rules: Mutex<Vec<DnsRule>>,
    /// A pending request, announced through `names_changed`.
    pub(crate) replacement: Mutex<Option<Replacement>>,
}

/// A request to run the server from another file. `done` is dropped on failure.
pub(crate) struct Replacement {
    pub(crate) program: PathBuf,
    pub(crate) done: tokio::sync::oneshot::Sender<()>,
}

/// Kills the DNS server process behind a control socket, if there is one, and removes its files.
pub(crate) async fn stop(control_socket: &Path) -> io::Result<()> {
    if let Some(mut server) = Process::connect(control_socket).await {
        server.kill();
        close(server).await;
    }
    Clients::beside(control_socket).remove_all()?;
    [control_socket, &lock_file(control_socket)]
        .into_iter()
        .try_for_each(|file| if_found(std::fs::remove_file(file)).map(drop))
}

pub(crate) struct Supervisor<'a> {
    config: &'a Config,
    signals: &'a Signals,
    problems: &'a Problems,
    /// Notified when the port has changed.
    rules_changed: &'a Notify,
    cache: &'a RwLock<ServiceCache>,
    sockets: io::Result<Sockets>,
}

impl<'a> Supervisor<'a> {
    /// Obtains the listening sockets, so that the first service rules have the port.
    pub(crate) async fn open(
        config: &'a Config,
        signals: &'a Signals,
        problems: &'a Problems,
        rules_changed: &'a Notify,
        cache: &'a RwLock<ServiceCache>,
    ) -> Self {
        Self { config, signals, problems, rules_changed, cache, sockets: listen(config, signals, rules_changed).await }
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
                    format!("cannot listen for DNS on {}: {error}", self.config.dns_address),
                    format!("free one of the ports {} to {} for UDP and TCP", PORTS.start(), PORTS.end()),
                ),
            };
            self.problems.report(Source::Dns, [Problem { reason: "DNSUnavailable", message, remedy }]);
            tokio::time::sleep_until(next_start).await;
            if self.sockets.is_err() {
                self.sockets = listen(self.config, self.signals, self.rules_changed).await;
            }
        }
    }

    async fn supervise(&self, sockets: &Sockets) -> io::Result<Infallible> {
        let mut server = self.start(&self.config.processes.program, sockets).await?;
        loop {
            let Replacement { program, done } = self.send_updates(&mut server).await?;
            let successor = self.start(&program, sockets).await?;
            std::mem::replace(&mut server, successor).wait_or_kill(RETIRE_TIMEOUT).await;
            let _ = done.send(());
        }
    }

    /// Returns once the new server has all records and has retired its predecessor.
    async fn start(&self, program: &Path, sockets: &Sockets) -> io::Result<Process> {
        let (feed, stdin) = UnixStream::pair()?;
        let launch = Launch {
            program: DNS_PROGRAM,
            binary: program,
            copy_dir: None,
            stdin: stdin.into_std()?.into(),
            move_to_cgroup: &self.config.processes.move_to_cgroup,
        };
        let mut server = Process::spawn(launch, feed).await?;
        self.initialize(&mut server, sockets).await?;
        Ok(server)
    }

    async fn initialize(&self, server: &mut Process, sockets: &Sockets) -> io::Result<()> {
        let config = self.config;
        let zone = Zone {
            domain: config.cluster_domain.trim_end_matches('.').to_ascii_lowercase(),
            dns_address: config.dns_address,
            ranges: [&config.service_ranges[..], &config.cluster_ranges].concat(),
        };
        let setup =
            Setup { zone, resolv_conf: config.resolv_conf.clone(), control_socket: config.processes.dns_socket() };
        let cache = || self.cache.write();
        cache().mark_all_changed();
        server.exchange(TIMEOUT, |feed| sockets.send(feed)).await?;
        write(server, &setup).await?;
        let all = cache().take_changed();
        self.send(server, all).await?;
        let rules = self.signals.rules.lock().clone();
        write(server, &Update::Rules(rules)).await?;
        write(server, &Update::Synced).await?;
        server.exchange(TIMEOUT, read_status).await?;
        self.problems.report(Source::Dns, None);
        Ok(())
    }

    /// Sends updates until the server fails or is to be replaced.
    async fn send_updates(&self, server: &mut Process) -> io::Result<Replacement> {
        let mut sent = None;
        loop {
            let rules = self.signals.rules.lock().clone();
            if sent.as_ref() != Some(&rules) {
                write(server, &Update::Rules(sent.insert(rules).clone())).await?;
            }
            if let Some(replacement) = self.signals.replacement.lock().take() {
                return Ok(replacement);
            }
            tokio::select! {
                () = self.signals.names_changed.notified() => {}
                () = server.disconnected() => {
                    server.kill();
                    return Err(io::Error::other("it exited"));
                }
            }
            let changed = self.cache.write().take_changed();
            self.send(server, changed).await?;
        }
    }

    async fn send(&self, server: &mut Process, services: impl IntoIterator<Item = Key>) -> io::Result<()> {
        for key in services {
            let entry = self.cache.read().entry(key);
            write(server, &Update::Service(Box::new(entry))).await?;
        }
        Ok(())
    }
}

/// Takes the sockets of a running server, or binds new ones, and publishes their port.
async fn listen(config: &Config, signals: &Signals, rules_changed: &Notify) -> io::Result<Sockets> {
    let address = config.dns_address;
    let inherited = match Process::adopt(&config.processes.dns_socket()).await {
        Some(server) => fetch_sockets(server).await.map(|(_, sockets)| sockets),
        None => None,
    };
    let inherited = inherited.filter(|sockets| sockets.are_bound_to(address));
    let sockets = inherited.map_or_else(|| Sockets::bind(address), Ok)?;
    signals.port.store(sockets.udp.local_addr()?.port(), Ordering::Release);
    rules_changed.notify_one();
    Ok(sockets)
}

async fn write(server: &mut Process, message: &impl serde::Serialize) -> io::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    server.exchange(TIMEOUT, |feed| feed.write_all(line.as_bytes())).await
}

async fn read_status(feed: &mut UnixStream) -> io::Result<()> {
    let mut status = String::new();
    BufReader::new(feed).read_line(&mut status).await?;
    if status == READY { Ok(()) } else { Err(io::Error::other(status.lines().next().unwrap_or("it exited"))) }
}
