//! Client for a pod's shim.

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use corten_base::Program;
use corten_shim::{Executable, Reply, Request, SOCKET, SocketPath};
use corten_spec::{AppArmor, ContainerSpec, Mount, Propagation, Seccomp};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;

use crate::process;
use crate::types::{Error, Result};

/// Version of the shim that this engine starts. Increment it for every container feature that an older shim would
/// silently ignore, and list the feature in `check_features`.
pub(crate) const VERSION: u32 = 6;

/// The supervisor of a pod.
pub(crate) const SHIM_PROGRAM: Program = Program::detached("corten-shim");
/// Creates one process for an OCI bundle. It is also in the shim's binary.
pub(crate) const OCI_PROGRAM: Program = Program::attached(corten_shim::bundle::PROGRAM);

/// Loads the embedded shim program.
pub(crate) fn executable() -> io::Result<Executable> {
    Executable::new(SHIM_PROGRAM.name, &include_bytes!(concat!(env!("OUT_DIR"), "/corten-shim"))[..])
}

/// Rejects a container that needs a feature which its pod's shim, possibly older than this engine, does not support.
pub(crate) fn check_features(version: u32, spec: &ContainerSpec) -> Result<()> {
    if version < 4 && !spec.image_volumes.is_empty() {
        // Not refused: the container has run without them in this pod before.
        tracing::warn!(
            pod = spec.pod_uid,
            container = spec.name,
            "the pod's shim predates image volumes; recreate the pod to get them"
        );
    }
    let any = |predicate: fn(&Mount) -> bool| spec.mounts.iter().any(predicate);
    let features = [
        (1, "a custom seccomp profile", matches!(spec.seccomp, Seccomp::File(_))),
        (1, "supplementalGroupsPolicy Strict", spec.user.strict),
        (1, "recursiveReadOnly", any(|mount| mount.recursive)),
        (1, "mountPropagation Bidirectional", any(|mount| mount.propagation == Propagation::Bidirectional)),
        (1, "an image as a volume", any(|mount| mount.image.is_some())),
        (2, "a device", !spec.devices.is_empty()),
        (3, "an AppArmor profile", matches!(spec.app_armor, AppArmor::Profile(_))),
        (6, "a CDI device", has_cdi_device(spec)),
    ];
    match features.into_iter().find(|(since, _, is_requested)| *is_requested && version < *since) {
        None => Ok(()),
        Some((_, what, _)) => {
            let name = &spec.name;
            let message = format!(
                "container {name:?} needs {what}, but its pod was created by an older corten without support for it: delete \
                 the pod to recreate it"
            );
            Err(Error::new("CreateContainerError", message))
        }
    }
}

pub(crate) fn has_cdi_device(spec: &ContainerSpec) -> bool {
    spec.devices.iter().any(|device| device.cdi_name().is_some())
}

/// A connection to a shim.
pub(crate) struct Connection {
    stream: UnixStream,
    received: Vec<u8>,
    fds: Vec<OwnedFd>,
}

impl Connection {
    /// Connects to the shim of the pod in `dir`.
    pub(crate) async fn open(dir: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(&SocketPath::new(dir, SOCKET)?).await?;
        Ok(Self { stream, received: Vec::new(), fds: Vec::new() })
    }

    pub(crate) async fn send(&mut self, request: &Request) -> io::Result<()> {
        let body = serde_json::to_vec(request)?;
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        self.stream.write_all(&[&length.to_le_bytes()[..], &body].concat()).await
    }

    /// Receives the next reply. Fails with `UnexpectedEof` if the shim has exited.
    pub(crate) async fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.take()? {
                return Ok(reply);
            }
            self.stream.readable().await?;
            let (stream, received, fds) = (&self.stream, &mut self.received, &mut self.fds);
            let read = stream.try_io(Interest::READABLE, || {
                let mut buffer = [0; 16 << 10];
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
                let mut control = RecvAncillaryBuffer::new(&mut space);
                let mut slices = [IoSliceMut::new(&mut buffer)];
                let message = recvmsg(stream, &mut slices, &mut control, RecvFlags::CMSG_CLOEXEC)?;
                for ancillary in control.drain() {
                    if let RecvAncillaryMessage::ScmRights(rights) = ancillary {
                        fds.extend(rights);
                    }
                }
                received.extend_from_slice(&buffer[..message.bytes]);
                Ok(message.bytes)
            });
            match read {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn take(&mut self) -> io::Result<Option<Reply>> {
        let Some(length) = self.received.first_chunk::<4>() else { return Ok(None) };
        let end = 4 + usize::try_from(u32::from_le_bytes(*length)).map_err(io::Error::other)?;
        if self.received.len() < end {
            return Ok(None);
        }
        let reply = serde_json::from_slice(&self.received[4..end])?;
        self.received.drain(..end);
        Ok(Some(reply))
    }

    /// Takes the descriptors received so far.
    pub(crate) fn take_fds(&mut self) -> Vec<OwnedFd> {
        std::mem::take(&mut self.fds)
    }
}

/// Error reason: the shim has exited.
pub(crate) const GONE: &str = "PodLost";
/// Error reason: the shim may be alive, so its containers must be assumed to run.
pub(crate) const UNRESPONSIVE: &str = "ShimUnresponsive";

/// Longer than the shim's own timeout for starting a process.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(90);
/// For every other request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// For callers that can do without the response.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without a response before checking whether the shim was stopped by a signal.
const RESUME_AFTER: Duration = Duration::from_millis(500);

/// Classifies a connection error. A full listen backlog or descriptor table does not mean that the pod is lost.
pub(crate) fn connection_error(error: io::Error) -> Error {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    let is_gone = matches!(error.kind(), BrokenPipe | ConnectionRefused | ConnectionReset | NotFound | UnexpectedEof);
    Error::new(if is_gone { GONE } else { UNRESPONSIVE }, format!("the pod's shim does not respond: {error}"))
}

/// Sends one request to the shim of the pod in `dir`.
pub(crate) async fn call(dir: &Path, request: &Request) -> Result<Reply> {
    Connection::open(dir).await.map_err(connection_error)?.call(request).await
}

/// [`call`] with [`SHORT_TIMEOUT`].
pub(crate) async fn call_with_short_timeout(dir: &Path, request: &Request) -> Result<Reply> {
    Connection::open(dir).await.map_err(connection_error)?.call_with_timeout(SHORT_TIMEOUT, request).await
}

impl Connection {
    /// Sends a request and waits for the response.
    pub(crate) async fn call(&mut self, request: &Request) -> Result<Reply> {
        let starts_process = matches!(request, Request::Start(_) | Request::Exec { .. });
        self.call_with_timeout(if starts_process { START_TIMEOUT } else { TIMEOUT }, request).await
    }

    pub(crate) async fn call_with_timeout(&mut self, limit: Duration, request: &Request) -> Result<Reply> {
        let pid = self.stream.peer_cred().ok().and_then(|peer| peer.pid()).unwrap_or(0);
        let response = async {
            self.send(request).await?;
            self.receive().await
        };
        let expiry = async {
            tokio::time::sleep(RESUME_AFTER).await;
            resume(pid);
            tokio::time::sleep(limit.saturating_sub(RESUME_AFTER)).await;
        };
        tokio::select! {
            biased;
            response = response => match response.map_err(connection_error)? {
                Reply::Failed { reason, message } => Err(Error { reason, message }),
                reply => Ok(reply),
            },
            () = expiry => {
                let remedy = "if this persists, delete the pod";
                Err(Error::new(UNRESPONSIVE, format!("the pod's shim (pid {pid}) did not respond in {limit:?}; {remedy}")))
            }
        }
    }
}

/// Continues a shim that a signal has stopped: its containers would block on their output. A traced one is left alone.
fn resume(pid: i32) {
    if process::is_stopped(pid) && Pid::from_raw(pid).is_some_and(|pid| kill_process(pid, Signal::CONT).is_ok()) {
        tracing::warn!(pid, "a pod's shim was stopped; sent SIGCONT");
    }
}
