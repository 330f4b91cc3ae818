//! Both sides of the Container Runtime Interface (`runtime.v1`): a client for external runtimes such as containerd, and
//! a server that exposes this node's containers to `crictl`.
//!
//! [`open`] returns the node agent's runtime and image ports. Pure functions (`sandbox`, `container`) build the CRI
//! configs, `watch` detects exits, and `cni` connects pods to the node's network. [`Server`] serves CRI from the
//! agent's state and ports, and can run sandboxes alongside the agent's pods ([`CriSandboxes`]).
//!
//! Architecture invariant: this crate creates no containers, cgroups or network links itself. What the runtime does not
//! do is delegated to [`Machine`] and to the agent's network port.

mod client;
pub mod cni;
mod config;
mod container;
mod containers;
#[cfg(test)]
mod fake;
mod health;
mod images;
mod info;
mod labels;
mod layers;
mod logs;
mod machine;
mod process;
mod runtime;
mod sandbox;
mod sandboxes;
mod server;
mod streams;
#[cfg(test)]
mod tests;
mod watch;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_agent::ports::{self, PortError};
use corten_grpc::cri::{
    CgroupDriver, ImageFsInfoRequest, RuntimeConfigRequest, StatusRequest, StatusResponse, VersionRequest,
    VersionResponse,
};
use tokio::net::UnixStream;

pub use config::Config;
pub use machine::Machine;
pub use sandboxes::{purge, running_pods};
pub use server::{CriSandboxDeps, CriSandboxes, Server, StreamTokens, in_use};

use client::{Client, call_required};
use images::Images;
use info::{CniDirs, Features, Info};
use runtime::Runtime;

/// How long to wait for the runtime to start; it may start before or after corten.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Overall timeout of [`open`], which also covers a runtime that accepts connections but never responds.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// A connected runtime.
pub struct Connection {
    /// The agent's runtime port.
    pub runtime: Arc<dyn ports::Runtime>,
    /// The agent's image port.
    pub images: Arc<dyn ports::Images>,
    /// Runtime name and version, such as `containerd://1.7.24`.
    pub version: String,
    /// A path on the file system that holds images and writable layers.
    pub image_dir: PathBuf,
}

/// Connects to a runtime and installs the CNI plugin for it.
///
/// # Errors
/// If the runtime does not respond within a minute, uses the systemd cgroup driver, or runs in another network
/// namespace.
pub async fn open(config: Config, machine: Arc<dyn Machine>) -> Result<Connection, PortError> {
    let timeout_message = format!("the container runtime at {} is not responding", config.runtime.display());
    let opened = tokio::time::timeout(OPEN_TIMEOUT, open_without_timeout(config, machine)).await;
    opened.unwrap_or_else(|_| Err(PortError { reason: "RuntimeError", message: timeout_message }))
}

async fn open_without_timeout(config: Config, machine: Arc<dyn Machine>) -> Result<Connection, PortError> {
    let client = Client::new(&config.runtime, &config.images);
    let version = version(&client, &config.runtime).await?;
    check_network(&config.runtime).await?;
    let status = status(&client).await?;
    check_cgroups(&client, &status.info).await?;
    let dirs = CniDirs::from_info(&status.info);
    cni::install(&dirs, &config.program, &config.cni_socket).map_err(|error| PortError {
        reason: "RuntimeError",
        message: format!("cannot install the CNI plugin for the container runtime: {error}"),
    })?;
    let (features, sandbox_image) = (Features::from_status(&status), info::sandbox_image(&status.info));
    let disk = image_dir(&client).await.unwrap_or_else(|| config.log_root.clone());
    let runtime = Runtime::new(client.clone(), features, machine, &config, disk.clone());
    tokio::spawn(runtime.logs.clone().run(runtime.watcher.clone()));
    Ok(Connection {
        runtime: Arc::new(runtime),
        images: Arc::new(Images { client, owner: config.owner, sandbox_image }),
        image_dir: disk,
        version: format!("{}://{}", version.runtime_name, version.runtime_version),
    })
}

/// Uninstalls the CNI plugin, from the default directories if the runtime does not respond. `cni_socket` is the one in
/// [`Config`]; another cluster's plugin is left in place.
///
/// # Errors
/// If the files cannot be removed.
pub async fn close(runtime: &Path, cni_socket: &Path) -> std::io::Result<()> {
    let client = Client::new(runtime, runtime);
    let result = tokio::time::timeout(Duration::from_secs(5), status(&client)).await;
    let info = result.ok().and_then(Result::ok).map(|status| status.info).unwrap_or_default();
    cni::uninstall(&CniDirs::from_info(&info), cni_socket)
}

/// Returns the mount point of the runtime's image file system, if it reports one.
async fn image_dir(client: &Client) -> Option<PathBuf> {
    let response = client.images().image_fs_info(ImageFsInfoRequest {}).await.ok()?.into_inner();
    let fs_id = response.image_filesystems.into_iter().find_map(|usage| usage.fs_id)?;
    Some(PathBuf::from(fs_id.mountpoint)).filter(|path| path.exists())
}

async fn status(client: &Client) -> Result<StatusResponse, PortError> {
    call_required("RuntimeError", client.runtime().status(StatusRequest { verbose: true })).await
}

/// Calls `Version`, retrying until the runtime responds or the startup timeout expires.
async fn version(client: &Client, socket: &Path) -> Result<VersionResponse, PortError> {
    let start = tokio::time::Instant::now();
    loop {
        match call_required("RuntimeError", client.runtime().version(VersionRequest::default())).await {
            Ok(response) => return Ok(response),
            Err(error) if start.elapsed() > STARTUP_TIMEOUT => {
                let message = format!("cannot use the container runtime at {}: {}", socket.display(), error.message);
                return Err(PortError { message, ..error });
            }
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Checks that the runtime is in corten's network namespace. Otherwise its pods would have two networks or none.
async fn check_network(socket: &Path) -> Result<(), PortError> {
    let peer = UnixStream::connect(socket).await.and_then(|stream| stream.peer_cred());
    let Some(pid) = peer.ok().and_then(|peer| peer.pid()) else { return Ok(()) };
    let namespace = |process: PathBuf| fs::metadata(process.join("ns/net")).map(|metadata| metadata.ino()).ok();
    // Check all threads: individual threads enter pod namespaces from time to time.
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let theirs: Vec<u64> = threads.filter_map(|thread| namespace(thread.path())).collect();
    // Skip the check if the process is not visible from this PID namespace.
    if theirs.is_empty() || namespace("/proc/self".into()).is_none_or(|ours| theirs.contains(&ours)) {
        return Ok(());
    }
    let message = format!(
        "the container runtime at {} is in another network namespace than corten: start both in the same one",
        socket.display()
    );
    Err(PortError { reason: "RuntimeError", message })
}

/// Checks that the runtime uses the cgroupfs driver. The node creates pod cgroups outside systemd's control, whereas
/// the systemd driver requires a slice as the parent and would reject every pod.
async fn check_cgroups(client: &Client, info: &Info) -> Result<(), PortError> {
    let result = client.runtime().runtime_config(RuntimeConfigRequest {}).await;
    let linux = result.ok().and_then(|response| response.into_inner().linux);
    let by_systemd = linux.map(|linux| linux.cgroup_driver() == CgroupDriver::Systemd);
    if by_systemd.unwrap_or_else(|| info::has_systemd_cgroups(info)) {
        let message = "the container runtime uses the systemd cgroup driver, but corten manages pod cgroups: set its cgroup \
                       driver to cgroupfs (containerd: SystemdCgroup = false; CRI-O: cgroup_manager = \"cgroupfs\" and \
                       conmon_cgroup = \"pod\")";
        return Err(PortError { reason: "RuntimeError", message: message.to_owned() });
    }
    Ok(())
}
