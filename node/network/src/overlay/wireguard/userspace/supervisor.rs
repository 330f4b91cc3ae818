//! Starts, adopts and configures the WireGuard process.

use std::net::UdpSocket;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use corten_supervisor::{Launch, Process};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::Instant;

use super::{Device, MAX_MESSAGE_BYTES, Request, Secret, Setup, Status, WIREGUARD_PROGRAM};
use crate::Config;

/// A process that takes longer to start or to respond is replaced.
const TIMEOUT: Duration = Duration::from_secs(20);
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_RESTART_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Supervisor {
    running: Option<(Process, Setup)>,
    started_at: Option<Instant>,
    is_port_taken: bool,
}

impl Supervisor {
    /// Returns the configuration of the process, which an earlier daemon may have started; empty if there is none.
    pub(crate) async fn read(&mut self, config: &Config) -> Device {
        let process = match self.running.take() {
            Some((process, _)) => Some(process),
            None => Process::adopt(&config.processes.wireguard_socket()).await,
        };
        let Some(mut process) = process else { return Device::default() };
        let Ok(Status { setup, device }) = exchange(&mut process, &Request::None).await else {
            return Device::default();
        };
        self.running = Some((process, setup));
        device
    }

    /// Configures the process that [`Self::read`] has found, or a new one.
    pub(crate) async fn write(&mut self, config: &Config, secret: Secret, device: Device) -> io::Result<()> {
        let file = fs::metadata(&config.processes.program)?;
        let build = format!("{} {}.{}", file.size(), file.mtime(), file.mtime_nsec());
        let address = (config.wildcard_address(), device.port).into();
        let setup = Setup { build, address, control_socket: config.processes.wireguard_socket() };
        let mut process = match self.running.take() {
            Some((process, running)) if running == setup => process,
            outdated => self.start(config, &setup, outdated.map(|(process, _)| process)).await?,
        };
        exchange::<Status>(&mut process, &Request::Some((secret, device))).await?;
        self.running = Some((process, setup));
        Ok(())
    }

    /// The predecessor forwards packets while the program is copied and started.
    async fn start(&mut self, config: &Config, setup: &Setup, predecessor: Option<Process>) -> io::Result<Process> {
        if self.is_port_taken {
            // Otherwise each retry would cost a copy of the program.
            UdpSocket::bind(setup.address)?;
        }
        if let Some(last) = self.started_at.replace(Instant::now()) {
            tokio::time::sleep_until(last + MIN_RESTART_INTERVAL).await;
        }
        let (stream, stdin) = UnixStream::pair()?;
        let launch = Launch {
            program: WIREGUARD_PROGRAM,
            binary: &config.processes.program,
            copy_dir: Some(&config.data_dir),
            stdin: stdin.into_std()?.into(),
            move_to_cgroup: &config.processes.move_to_cgroup,
        };
        let mut process = Process::spawn(launch, stream).await?;
        process.exchange(TIMEOUT, |stream| stream.read_u8()).await?;
        if let Some(mut predecessor) = predecessor {
            predecessor.kill();
        }
        let errno: i32 = exchange(&mut process, setup).await?;
        self.is_port_taken = errno == libc::EADDRINUSE;
        if errno == 0 { Ok(process) } else { Err(io::Error::from_raw_os_error(errno)) }
    }

    /// Returns when the process has exited. Cancel safe.
    pub(crate) async fn exited(&mut self) {
        let Some((process, _)) = &mut self.running else { return std::future::pending().await };
        process.disconnected().await;
        tracing::warn!("the WireGuard process exited; restarting it");
        self.running = None;
    }
}

/// Kills the process behind a control socket, if there is one, and removes the socket.
pub(crate) async fn stop_process(control_socket: &Path) {
    if let Some(mut process) = Process::adopt(control_socket).await {
        process.kill();
        process.wait_or_kill(EXIT_TIMEOUT).await;
    }
    let _ = fs::remove_file(control_socket); // a stale one is harmless
}

async fn exchange<T: DeserializeOwned>(process: &mut Process, request: &impl Serialize) -> io::Result<T> {
    let request = serde_json::to_string(request)? + "\n";
    let response = process.exchange(TIMEOUT, |stream| async move {
        stream.write_all(request.as_bytes()).await?;
        let mut line = String::new();
        BufReader::new(stream.take(MAX_MESSAGE_BYTES)).read_line(&mut line).await?;
        Ok(serde_json::from_str(&line)?)
    });
    response.await
}
