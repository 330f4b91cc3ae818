//! Starts, adopts and stops the proxy process.

use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use corten_routes::Table;
use corten_supervisor::{Launch, Process};
use tokio::net::{UnixListener, UnixStream};

use super::Config;
use crate::process::{PROXY_PROGRAM, USER_ID};
use crate::protocol::{Request, receive, send};

/// A process that takes longer to respond is killed.
const TIMEOUT: Duration = Duration::from_secs(20);
const SOCKET: &str = "proxy.sock";
/// The socket of a process that has not taken over yet.
const NEW_SOCKET: &str = "proxy.new";
const LOGS: &str = "logs";

/// Kills the proxy process of a corten that has stopped, if there is one, and removes its sockets.
pub async fn stop_proxy(run_dir: &Path) {
    if let Some(mut process) = Process::connect(&run_dir.join(SOCKET)).await {
        process.kill();
        process.wait_or_kill(TIMEOUT).await;
    }
    for name in [SOCKET, NEW_SOCKET] {
        let _ = fs::remove_file(run_dir.join(name));
    }
}

/// Returns what a process cannot change after its start. The internal ranges grow when the cluster gains a family.
fn identity(config: &Config) -> io::Result<String> {
    Ok(format!("{} {:?}", build(&config.program)?, config.internal_ranges))
}

/// A connection to a proxy process.
pub(super) struct ProxyProcess {
    process: Process,
    /// Whether it runs this build, with these internal ranges. Otherwise it can only be retired.
    pub(super) is_current: bool,
    /// The table that it was last sent.
    table: Option<Table>,
    /// The unreachable addresses that it was last sent.
    unreachable: Option<Vec<ipnet::IpNet>>,
    /// The ports whose sockets it was last sent.
    pub(super) ports: Vec<u16>,
}

impl ProxyProcess {
    fn new(process: Process) -> Self {
        Self { process, is_current: true, table: None, unreachable: None, ports: Vec::new() }
    }

    /// Connects to a running process, and returns its listening sockets too.
    pub(super) async fn adopt(config: &Config) -> Option<(Self, Vec<TcpListener>)> {
        let mut process = Self::new(Process::adopt(&config.run_dir.join(SOCKET)).await?);
        let (its_build, sockets) = process.call(&Request::Hello, &[]).await.ok()?;
        process.is_current = identity(config).is_ok_and(|build| build == its_build);
        (config.publish_logs)(&config.data_dir.join(LOGS));
        Some((process, sockets.into_iter().map(Into::into).collect()))
    }

    /// Starts a process without sockets. The previous one is retired only after the new one has accepted the table.
    pub(super) async fn replace<'a>(
        slot: &'a mut Option<Self>,
        config: &Config,
        table: &Table,
    ) -> io::Result<&'a mut Self> {
        let mut process = Self::start(config).await?;
        process.update(table.clone()).await?;
        if let Some(previous) = slot.take() {
            previous.retire(config).await;
        }
        fs::rename(config.run_dir.join(NEW_SOCKET), config.run_dir.join(SOCKET))?;
        Ok(slot.insert(process))
    }

    async fn start(config: &Config) -> io::Result<Self> {
        let path = config.run_dir.join(NEW_SOCKET);
        let _ = fs::remove_file(&path);
        let listener = OwnedFd::from(UnixListener::bind(&path)?.into_std()?);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        let stream = UnixStream::connect(&path).await?;
        let logs = open_log_directory(&config.data_dir)
            .inspect_err(|error| tracing::warn!(%error, "cannot create the directory of the ingress access log"));
        let launch = Launch {
            program: PROXY_PROGRAM,
            binary: &config.program,
            copy_dir: Some(&config.data_dir),
            stdin: listener,
            move_to_cgroup: &config.move_to_cgroup,
        };
        let mut process = Self::new(Process::spawn(launch, stream).await?);
        let start = Request::Start { build: identity(config)?, internal_ranges: config.internal_ranges.clone() };
        process.call(&start, &Vec::from_iter(logs.iter().map(AsFd::as_fd))).await?;
        (config.publish_logs)(&config.data_dir.join(LOGS));
        Ok(process)
    }

    pub(super) async fn update(&mut self, table: Table) -> io::Result<()> {
        if let Some(update) = table.changes_since(self.table.as_ref()) {
            self.call(&Request::Update(Box::new(update)), &[]).await?;
        }
        self.table = Some(table);
        Ok(())
    }

    pub(super) async fn set_unreachable(&mut self, ranges: Vec<ipnet::IpNet>) -> io::Result<()> {
        if self.unreachable.as_ref() != Some(&ranges) {
            self.call(&Request::Unreachable(ranges.clone()), &[]).await?;
            self.unreachable = Some(ranges);
        }
        Ok(())
    }

    pub(super) async fn retire(mut self, config: &Config) {
        let _ = self.call(&Request::Retire, &[]).await;
        let _ = fs::remove_file(config.run_dir.join(SOCKET));
    }

    /// Sends a request. Kills the process if that fails, because it would serve an outdated table.
    pub(super) async fn call(
        &mut self,
        request: &Request,
        fds: &[BorrowedFd<'_>],
    ) -> io::Result<(String, Vec<OwnedFd>)> {
        let exchange = self.process.exchange(TIMEOUT, |stream| async move {
            send(stream, request, fds).await?;
            receive(stream).await
        });
        exchange.await
    }

    /// Completes when the process is gone: it sends nothing unrequested.
    pub(super) async fn exited(&mut self) {
        self.process.disconnected().await;
    }
}

/// Returns the only directory that the process can write to.
fn open_log_directory(data_dir: &Path) -> io::Result<fs::File> {
    let directory = data_dir.join(LOGS).join("access");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    std::os::unix::fs::chown(&directory, Some(USER_ID), Some(USER_ID))?;
    fs::File::open(directory)
}

/// Identifies an installed program. Any installation changes its status time.
fn build(program: &Path) -> io::Result<String> {
    fs::metadata(program).map(|file| format!("{}-{}-{}.{}", file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}
