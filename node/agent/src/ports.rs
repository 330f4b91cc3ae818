//! The agent's interfaces to the host: container runtime, images and pod networking.
//!
//! The agent declares these traits; `bin/roles` implements them with the runtime, image and network crates, and tests
//! implement them with fakes. They follow the semantics of CRI, but not its API shape.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use async_trait::async_trait;
use corten_api::pod_options::Resolver;
use corten_base::Timestamp;
use tokio::sync::{mpsc, watch};

pub use corten_spec::{
    AppArmor, ContainerExtensions, ContainerSpec, Device, DiskIo, ExecSpec, FileSystem, Hint, Identity, ImageFiles,
    Interface, MachineUsage, Mount, PodExtensions, PodSpec, PodUsage, Propagation, Resources, Seccomp, Usage, User,
};

/// Exit status of a container.
pub type Exit = corten_spec::Exit<Timestamp>;
/// Current state of a container.
pub type ContainerState = corten_spec::ContainerState<Timestamp>;
/// Current state of a pod.
pub type PodState = corten_spec::PodState<Timestamp>;
/// A container or pod lifecycle event.
pub type RuntimeEvent = corten_spec::Event<Timestamp>;

/// An error from a port: a human-readable message and the `reason` shown in the pod status.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct PortError {
    /// CamelCase reason for statuses and events, such as `ErrImageNeverPull`, `CreateContainerError`.
    pub reason: &'static str,
    /// What failed and why.
    pub message: String,
}

/// The reason of a pull to which the registry has responded with status 401 or 403. A pod reports it as `ErrImagePull`.
pub const PULL_DENIED: &str = "ImagePullDenied";

/// RuntimeClass handler names accepted by a runtime that has no other handlers.
pub(crate) const HANDLERS: [&str; 2] = ["corten", "runc"];

/// The streams of a running command or an attached container. With a terminal, `stdin` and `stdout` are
/// two handles of it and `stderr` is `None`.
pub struct Session {
    /// Writable end of stdin.
    pub stdin: Option<OwnedFd>,
    /// Readable end of stdout.
    pub stdout: Option<OwnedFd>,
    /// Readable end of stderr.
    pub stderr: Option<OwnedFd>,
    /// Terminal size updates as (columns, rows).
    pub resize: mpsc::Sender<(u16, u16)>,
    /// Receives the exit code of the process; for attach, that of the container.
    pub exit: tokio::sync::oneshot::Receiver<i32>,
}

/// The container runtime. Everything it starts outlives this process.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Creates the pod sandbox: namespaces, cgroup and shim. Idempotent by UID.
    async fn create_pod(&self, spec: PodSpec) -> Result<PodState, PortError>;
    /// Kills remaining containers and removes the sandbox. Idempotent.
    async fn remove_pod(&self, uid: &str) -> Result<(), PortError>;
    /// Creates and starts a container.
    async fn start_container(&self, spec: ContainerSpec) -> Result<ContainerState, PortError>;
    /// Changes the limits of a running container, or of the whole pod; `None` leaves one as it is.
    async fn update(&self, pod_uid: &str, id: Option<&str>, limits: Resources) -> Result<(), PortError>;
    /// Sends a signal to a container's first process.
    async fn signal(&self, pod_uid: &str, id: &str, signal: i32) -> Result<(), PortError>;
    /// Kills every process of a container.
    async fn kill(&self, pod_uid: &str, id: &str) -> Result<(), PortError>;
    /// Removes an exited container (its root file system, not its log).
    async fn remove_container(&self, pod_uid: &str, id: &str) -> Result<(), PortError>;
    /// All pods, including those started by an earlier process.
    async fn list(&self) -> Result<Vec<PodState>, PortError>;
    /// Events from now on; one receiver per process.
    fn events(&self) -> mpsc::UnboundedReceiver<RuntimeEvent>;
    /// Runs a command in a container.
    async fn exec(&self, pod_uid: &str, id: &str, spec: ExecSpec) -> Result<Session, PortError>;
    /// Runs a command in a container as another user.
    async fn exec_as(&self, _pod_uid: &str, _id: &str, _spec: ExecSpec, _user: User) -> Result<Session, PortError> {
        let message = "this node's container runtime cannot run a command as another user".to_owned();
        Err(PortError { reason: "StartError", message })
    }
    /// Attaches to a container's stdio.
    async fn attach(&self, pod_uid: &str, id: &str) -> Result<Session, PortError>;
    /// Takes the streams that were kept for [`ContainerSpec::awaits_attach`]. The container may have exited.
    fn take_streams(&self, _id: &str) -> Option<Session> {
        None
    }
    /// Connects to a TCP port on the pod's loopback interface.
    async fn connect(&self, pod_uid: &str, port: u16) -> Result<tokio::net::TcpStream, PortError>;
    /// Starts a fresh log file after rotation.
    async fn reopen_log(&self, pod_uid: &str, id: &str) -> Result<(), PortError>;
    /// Returns the resource usage of a pod.
    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, PortError>;
    /// Returns the capacity and usage of the machine.
    async fn machine(&self) -> Result<MachineUsage, PortError>;
    /// Whether the runtime may support this handler. An unsupported handler can still fail at pod creation.
    fn has_handler(&self, name: &str) -> bool {
        HANDLERS.contains(&name)
    }
    /// Health check. The error says why pods cannot run and is shown in the node conditions.
    async fn check(&self) -> Result<(), PortError> {
        Ok(())
    }
    /// Returns the directory of a container's writable layer.
    fn writable_layer(&self, id: &str) -> PathBuf;
    /// Returns the directories behind the `VOLUME`s of a container's image, if they are known. Blocks.
    fn image_volume_dirs(&self, _id: &str) -> Vec<PathBuf> {
        Vec::new()
    }
}

/// An image and its run configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// Digest of its config, `sha256:...`.
    pub id: String,
    /// Tags; empty if all have moved to newer images.
    pub tags: Vec<String>,
    /// Repository digests.
    pub digests: Vec<String>,
    /// Bytes on disk.
    pub size: u64,
    /// Default program.
    pub entrypoint: Vec<String>,
    /// Default arguments.
    pub cmd: Vec<String>,
    /// Environment.
    pub env: Vec<String>,
    /// Working directory.
    pub working_dir: String,
    /// `user[:group]`.
    pub user: String,
    /// Stop signal, such as `SIGQUIT`; empty for SIGTERM.
    pub stop_signal: String,
    /// Paths declared with `VOLUME`, sorted. Empty with an external runtime, which creates these volumes itself.
    pub volumes: Vec<String>,
    /// Exempt from garbage collection: imported, or used outside this agent. Only [`Images::list`] sets it.
    pub pinned: bool,
}

/// Outcome of [`Images::pull_shared`].
#[derive(Clone, Debug)]
pub enum SharedPull {
    /// The registry decides: no other node was asked, and no import on this node takes precedence.
    Disabled,
    /// No node provides the image. The text is added to the error of a failed pull.
    Missing(String),
    /// The most recent import is now on this node.
    Found {
        /// The image.
        image: Box<Image>,
        /// The node that provided it, which may be this one.
        node: String,
    },
}

/// The HTTP response to another node's request for an image.
#[derive(Debug)]
pub struct SharedResponse {
    /// Status code.
    pub status: u16,
    /// Headers other than `Content-Length`, with lowercase names.
    pub headers: Vec<(&'static str, String)>,
    /// A file positioned at the first byte to send, and the number of bytes up to its end.
    pub body: Option<(std::fs::File, u64)>,
}

/// The image service.
#[async_trait]
pub trait Images: Send + Sync + 'static {
    /// Returns the image for a reference, if it is present.
    async fn find(&self, reference: &str) -> Result<Option<Image>, PortError>;
    /// Pulls an image, with an optional user name and password. Error reasons: [`PULL_DENIED`], `ErrImagePull`,
    /// `InvalidImageName`.
    async fn pull(&self, reference: &str, credential: Option<&(String, String)>) -> Result<Image, PortError>;
    /// Lists the images on this node.
    async fn list(&self) -> Result<Vec<Image>, PortError>;
    /// Removes an image under all its names. Idempotent.
    async fn remove(&self, id: &str) -> Result<(), PortError>;
    /// Returns those of these images that must stay although no pod on this node uses them, each with the reason.
    async fn still_needed(&self, _ids: &[String]) -> Result<Vec<(String, String)>, PortError> {
        Ok(Vec::new())
    }
    /// Whether [`Self::is_superseded`] may be true. It does not use the network.
    async fn may_be_superseded(&self, _reference: &str) -> bool {
        false
    }
    /// Whether the node's image was built or imported under a name that has been pushed to the cluster's registry.
    async fn is_superseded(&self, _reference: &str) -> bool {
        false
    }
    /// Removes data that belongs to no image, such as layers of a failed pull. External runtimes do this themselves.
    async fn sweep(&self) -> Result<(), PortError> {
        Ok(())
    }
    /// Gets the most recent import of a reference among the cluster's nodes. Error reasons as for [`Self::pull`].
    async fn pull_shared(&self, _reference: &str) -> Result<SharedPull, PortError> {
        Ok(SharedPull::Disabled)
    }
    /// Whether the node with this name may read this node's imported images.
    async fn is_peer(&self, _node: &str) -> bool {
        false
    }
    /// Responds to a peer's GET or HEAD request. `target` is the path and query below [`crate::SHARED_IMAGES_PATH`].
    async fn serve_shared(&self, _target: &str, _range: Option<&str>) -> Result<SharedResponse, PortError> {
        Ok(SharedResponse { status: 404, headers: Vec::new(), body: None })
    }
}

/// A host port mapped to a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// Host IP; `None` for all addresses.
    pub address: Option<IpAddr>,
    /// Host port.
    pub port: u16,
    /// Container port.
    pub target: u16,
}

/// The listening sockets of a network namespace. One that accepts IPv4 traffic has an IPv4 address.
pub struct Sockets {
    /// `None` if the kernel cannot list them.
    pub tcp: Option<Vec<SocketAddr>>,
    /// `None` if the kernel cannot list them.
    pub udp: Option<Vec<SocketAddr>>,
}

/// A pod CIDR: its network address and its prefix length.
pub type PodRange = (IpAddr, u8);

/// Connects pods to the network.
#[async_trait]
pub trait Network: Send + Sync + 'static {
    /// Gives a pod's network namespace a link and its addresses, IPv4 first. Idempotent by UID: it returns what is
    /// there, and adds the address of a family that the node has gained.
    async fn attach(&self, pod_uid: &str, netns: &std::path::Path) -> Result<Vec<IpAddr>, PortError>;
    /// Sets the host ports of an attached pod, replacing earlier ones. Detaching the pod closes them.
    async fn expose(&self, pod_uid: &str, ports: &[HostPort]) -> Result<(), PortError>;
    /// Gives an attached pod of this namespace its view of DNS at 127.0.0.11, until it is detached. Idempotent.
    async fn add_resolver(&self, _pod_uid: &str, _namespace: &str, _resolver: &Resolver) -> Result<(), PortError> {
        Ok(())
    }
    /// Whether a program in the pod listens on one of these TCP ports, or on any if there are none; `None` if that cannot be determined.
    async fn is_listening(&self, _pod_uid: &str, _ports: &[u16]) -> Option<bool> {
        None
    }
    /// Lists the listening sockets of an attached pod, or of the node for `None`.
    async fn sockets(&self, _pod_uid: Option<&str>) -> Option<Sockets> {
        None
    }
    /// Removes the pod's address, link and host ports. Idempotent.
    async fn detach(&self, pod_uid: &str) -> Result<(), PortError>;
    /// Removes the network state of all pods except these.
    async fn retain(&self, pod_uids: &[String]) -> Result<(), PortError>;
    /// Sets the node's pod CIDRs, IPv4 first, once they are known.
    async fn set_pod_ranges(&self, ranges: Vec<PodRange>) -> Result<(), PortError>;
    /// Subscribes to the pod CIDRs from which new addresses are taken. Empty until they are set.
    fn pod_ranges(&self) -> watch::Receiver<Vec<PodRange>>;
}

/// The node's builder, for the pods of remote builds.
#[async_trait]
pub trait Builder: Send + Sync + 'static {
    /// Runs a build for the server at the other end of `connection`. Dropping the future cancels it.
    async fn serve(&self, pod: BuildPod, connection: hyper::upgrade::Upgraded);
}

/// The pod of a remote build, whose sandbox is ready.
pub struct BuildPod {
    /// The container that stands for the build.
    pub container: ContainerSpec,
    /// The pod's network namespace.
    pub netns: PathBuf,
    /// The content of its /etc/resolv.conf.
    pub resolv_conf: String,
    /// The container's limit of ephemeral storage.
    pub max_disk_bytes: Option<u64>,
    /// Gets an image as for a container of the pod, and returns its ID.
    pub fetch_image: corten_build_api::FetchImage,
}

/// The node's Docker API, for the pods that mount its socket.
#[async_trait]
pub trait DockerSocket: Send + Sync + 'static {
    /// If a `hostPath` means this API, returns a socket of it that survives a restart. For a pod with the option
    /// `dockerView`, Docker's default path always does.
    async fn substitute(&self, source: &std::path::Path, has_view: bool) -> Result<Option<PathBuf>, String>;
}

/// The node's ingress proxy.
#[async_trait]
pub trait IngressProxy: Send + Sync + 'static {
    /// Returns the time since the last call, and each route's requests during it.
    async fn take_traffic(&self) -> (std::time::Duration, Vec<RouteTraffic>);
    /// Returns the certificates that serve the route `KIND/NAMESPACE/NAME`, as the metrics history lists them.
    fn certificates(&self, route: &str) -> Vec<serde_json::Value>;
}

/// The completed requests of a route.
pub struct RouteTraffic {
    /// `KIND/NAMESPACE/NAME`.
    pub route: String,
    /// Their number.
    pub requests: u64,
    /// The number of those with a 5xx status.
    pub errors: u64,
    /// Their total duration.
    pub duration: std::time::Duration,
}
