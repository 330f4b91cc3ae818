//! The options of one build.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use corten_image::{DiskReserve, ImageRef};
use corten_runtime::{ContainerSpec, Engine, Resources};

use crate::Built;

/// Name of the main build context in [`crate::ContextRequest`].
pub const MAIN_CONTEXT: &str = "context";
/// Maximum size of a Dockerfile or an ignore file.
pub const MAX_DOCKERFILE_BYTES: usize = 4 << 20;

/// A build request.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Content of the Dockerfile.
    pub dockerfile: Vec<u8>,
    /// Name of the Dockerfile in messages; empty for `Dockerfile`.
    pub dockerfile_name: String,
    /// Content of `<Dockerfile>.dockerignore`, if that exists. It replaces the main context's `.dockerignore`.
    pub dockerignore: Option<Vec<u8>>,
    /// Names of the image. It may have none.
    pub tags: Vec<ImageRef>,
    /// The stage to build; the last one by default.
    pub target: Option<String>,
    /// Values of `ARG`s, including `SOURCE_DATE_EPOCH` and the proxy variables.
    pub build_args: BTreeMap<String, String>,
    /// Labels to add to the image.
    pub labels: BTreeMap<String, String>,
    /// Stages that ignore the cache.
    pub no_cache: NoCache,
    /// Names of images whose inline cache is used.
    pub cache_from: Vec<String>,
    /// Writes an inline cache into the image, as the build argument `BUILDKIT_INLINE_CACHE=1` also does.
    pub inline_cache: bool,
    /// Pulls base images even if they are in the store.
    pub pull: bool,
    /// Network of `RUN` steps without `--network`.
    pub network: NetworkMode,
    /// The network to which [`NetworkMode::Default`] connects, if it is not the default one.
    pub network_name: Option<String>,
    /// Additional entries of /etc/hosts.
    pub extra_hosts: Vec<(String, IpAddr)>,
    /// Size of /dev/shm in bytes.
    pub shm_size: Option<u64>,
    /// Process limits of `RUN` steps.
    pub ulimits: Vec<Ulimit>,
    /// Memory and CPU limits of each `RUN` step.
    pub resources: Resources,
    /// Target platform, such as `linux/arm64`; the host's by default.
    pub platform: Option<String>,
    /// Named contexts, which replace images and stages of the same name.
    pub contexts: BTreeMap<String, NamedContext>,
    /// Whether the result becomes an image.
    pub output: Output,
    /// Compresses the image's layers. Otherwise new layers are stored as plain tars, and pushed with gzip.
    pub zstd: Option<Zstd>,
    /// Behaves like Docker's classic builder: every stage up to the target is built, one step at a time, and becomes
    /// an image; every instruction is cached, with the time at which it first ran.
    pub is_classic: bool,
    /// The pod of a remote build.
    pub confinement: Option<Arc<Confinement>>,
}

/// The pod whose limits a build must keep. Such a build gets every image through [`crate::Client::pull`].
pub struct Confinement {
    /// Builds share cache entries only within a scope.
    pub scope: String,
    /// The engine that has the pod's sandbox.
    pub engine: Arc<Engine>,
    /// The pod's container, whose limits and restrictions each step gets.
    pub container: ContainerSpec,
    /// The pod's network namespace.
    pub netns: PathBuf,
    /// The content of its /etc/resolv.conf.
    pub resolv_conf: String,
    /// Its limit of ephemeral storage. It applies to a context, to the new layers, and to the running steps.
    pub max_disk_bytes: Option<u64>,
    /// The disk space that the build must leave free.
    pub reserve: DiskReserve,
}

impl fmt::Debug for Confinement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Confinement").field("scope", &self.scope).finish_non_exhaustive()
    }
}

/// The zstd compression of layers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Zstd {
    /// From 1 to 22, or 0 for the default.
    pub level: i32,
    /// Also converts the layers that have gzip compression.
    pub force: bool,
}

/// The stages that ignore the cache.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum NoCache {
    /// All stages use the cache.
    #[default]
    None,
    /// No stage uses the cache.
    All,
    /// The named stages ignore the cache.
    Stages(Vec<String>),
}

/// The network of a `RUN` step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub enum NetworkMode {
    /// A namespace that [`crate::BuildNetwork`] connects.
    #[default]
    Default,
    /// The host's namespace.
    Host,
    /// Only loopback.
    None,
}

/// A process limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ulimit {
    /// Docker's name, such as `nofile`.
    pub name: String,
    /// Soft limit; negative for unlimited.
    pub soft: i64,
    /// Hard limit; negative for unlimited.
    pub hard: i64,
}

/// The source of a named context.
#[derive(Clone, Debug)]
pub enum NamedContext {
    /// A directory that [`crate::Client::context`] provides under this name.
    Local(String),
    /// An image (`docker-image://`).
    Image(ImageRef),
    /// The result of an earlier build.
    Built(Built),
}

/// The destination of a build's result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Output {
    /// An image in the store.
    #[default]
    Image,
    /// Only the returned [`Built`], which can export its files or serve as a named context.
    None,
    /// Only the findings of [`crate::Builder::check`], which sets this.
    Findings,
}
