//! Starts, adopts and stops the proxy process.

use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use corten_base::try_blocking;
use corten_routes::Table;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;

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
    if let Ok(mut process) = Process::connect(&run_dir.join(SOCKET)).await {
        process.kill();
        let _ = tokio::time::timeout(TIMEOUT, process.exited()).await;
    }
    for name in [SOCKET, NEW_SOCKET] {
        let _ = fs::remove_file(run_dir.join(name));
    }
}

/// A connection to a proxy process.
pub(super) struct Process {
    stream: UnixStream,
    pid: Option<Pid>,
    /// Whether it runs this build. Otherwise it can only be retired.
    pub(super) is_current: bool,
    /// The table that it was last sent.
    table: Option<Table>,
    /// The ports whose sockets it was last sent.
    pub(super) ports: Vec<u16>,
}

impl Process {
    /// Connects to a running process, and returns its listening sockets too.
    pub(super) async fn adopt(config: &Config) -> Option<(Self, Vec<TcpListener>)> {
        let mut process = Self::connect(&config.run_dir.join(SOCKET)).await.ok()?;
        if let Some(pid) = process.pid {
            // It is still our child if corten has re-executed itself; otherwise this returns at once.
            std::thread::spawn(move || waitpid(Some(pid), WaitOptions::empty()));
        }
        let (its_build, sockets) = process.call(&Request::Hello, &[]).await.ok()?;
        process.is_current = build(&config.program).is_ok_and(|build| build == its_build);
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
        let mut process = Self { pid: None, ..Self::connect(&path).await? };
        let logs = open_log_directory(&config.data_dir)
            .inspect_err(|error| tracing::warn!(%error, "cannot create the directory of the ingress access log"));
        process.pid = Pid::from_raw(spawn(config, listener).await?.cast_signed());
        let start = Request::Start { build: build(&config.program)?, internal_ranges: config.internal_ranges.clone() };
        process.call(&start, &Vec::from_iter(logs.iter().map(AsFd::as_fd))).await?;
        (config.publish_logs)(&config.data_dir.join(LOGS));
        Ok(process)
    }

    async fn connect(path: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(path).await?;
        let pid = stream.peer_cred()?.pid().and_then(Pid::from_raw);
        Ok(Self { stream, pid, is_current: true, table: None, ports: Vec::new() })
    }

    pub(super) async fn update(&mut self, table: Table) -> io::Result<()> {
        if let Some(update) = table.changes_since(self.table.as_ref()) {
            self.call(&Request::Update(Box::new(update)), &[]).await?;
        }
        self.table = Some(table);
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
        let exchange = async {
            send(&mut self.stream, request, fds).await?;
            receive(&mut self.stream).await
        };
        let result = tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.inspect_err(|_| self.kill())
    }

    /// Completes when the process is gone: it sends nothing unrequested.
    pub(super) async fn exited(&mut self) -> io::Result<u8> {
        self.stream.read_u8().await
    }

    fn kill(&mut self) {
        if let Some(pid) = self.pid.take() {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Runs an unlinked copy of the program, so that the installed file can be overwritten while corten is stopped. Falls
/// back to the original if the data directory is full or mounted with `noexec`.
async fn spawn(config: &Config, listener: OwnedFd) -> io::Result<u32> {
    let run = |program: &Path| {
        let mut command = Command::new(program);
        command.arg0(PROXY_PROGRAM).current_dir("/").env_clear();
        command.envs(std::env::vars_os().filter(|(name, _)| name == "SSL_CERT_FILE" || name == "SSL_CERT_DIR"));
        command.stdin(listener.try_clone()?).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
    };
    let copy = config.data_dir.join(PROXY_PROGRAM);
    let (from, to) = (config.program.clone(), copy.clone());
    let started = try_blocking(move || fs::copy(from, to)).await.and_then(|_| run(&copy));
    let _ = fs::remove_file(copy);
    let mut child = started.or_else(|_| run(&config.program))?;
    let (pid, move_to_cgroup) = (child.id().ok_or(io::ErrorKind::NotFound)?, Arc::clone(&config.move_to_cgroup));
    tokio::spawn(async move { child.wait().await });
    if let Err(error) = try_blocking(move || move_to_cgroup(pid)).await {
        tracing::warn!(%error, "cannot move the ingress proxy to its own cgroup; systemd may stop it with corten");
    }
    Ok(pid)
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
