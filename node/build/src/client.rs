//! The interfaces that a caller implements, and progress events.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use corten_image::{ImageRef, Platform};
use tokio::net::UnixStream;

use crate::Location;

/// The caller's side of one build. Errors are messages for the user.
#[async_trait]
pub trait Client: Send + Sync {
    /// Returns a directory on this host with at least the requested files of a context.
    ///
    /// A context is requested only if a step needs it, and at most twice, one call after the other: for
    /// `.dockerignore`, then for the files of all steps. The last directory must exist until the build ends. The
    /// builder never writes to it, applies the ignore patterns itself, and resolves symlinks as if it were the root.
    async fn context(&self, request: ContextRequest) -> Result<PathBuf, String>;

    /// Returns a secret, or `None` if the caller has none with this ID.
    async fn secret(&self, id: &str) -> Result<Option<Vec<u8>>, String>;

    /// Whether the caller forwards an SSH agent with this ID.
    async fn has_ssh_agent(&self, id: &str) -> bool;

    /// Relays a step's connection to an SSH agent, until either side closes it.
    async fn forward_ssh_agent(&self, id: &str, connection: UnixStream);

    /// Pulls an image into the builder's store, and returns its ID.
    async fn pull(&self, request: PullRequest) -> Result<String, String>;

    /// Reports progress. The step waits until this returns, so a slow client slows the build and nothing is queued.
    async fn progress(&self, event: Event);
}

/// Connects `RUN` steps to the network.
#[async_trait]
pub trait BuildNetwork: Send + Sync {
    /// Connects a sandbox's namespace to a named or the default network. Returns the content of its /etc/resolv.conf.
    async fn connect(&self, sandbox: &str, netns: &Path, network: Option<&str>) -> Result<String, String>;

    /// Releases a sandbox's link and address. It is also called for sandboxes that are not connected.
    async fn disconnect(&self, sandbox: &str);
}

/// An image that a build needs.
#[derive(Clone, Debug)]
pub struct PullRequest {
    /// Its name.
    pub image: ImageRef,
    /// `None` for the host's platform.
    pub platform: Option<Platform>,
    /// The name must keep its present image, which containers may use.
    pub by_digest_only: bool,
}

/// The files that a build needs from a context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContextRequest {
    /// [`crate::MAIN_CONTEXT`], or the name in [`crate::NamedContext::Local`].
    pub name: String,
    /// Relative paths, which may have wildcards; empty for all files. Targets of symlinks in them are needed too.
    pub paths: Vec<String>,
    /// Patterns of ignored files, as [`corten_build_api::Patterns::lines`] returns them.
    pub excludes: Vec<String>,
    /// The files are small, and copies from earlier builds must not stand in for them.
    pub skips_cache: bool,
}

/// A progress event. Each step has one `Started`, any number of `Log`s, and one `Finished` unless it is cancelled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A step started.
    Started(Step),
    /// Output of a `RUN` step, at most 64 KiB.
    Log {
        /// [`Step::id`].
        step: String,
        /// From standard error rather than standard output.
        is_stderr: bool,
        /// The bytes, which need not end at a line break.
        data: Vec<u8>,
    },
    /// A step ended.
    Finished {
        /// [`Step::id`].
        step: String,
        /// Its result.
        outcome: Outcome,
    },
    /// A stage before the target became an image, with [`crate::Request::is_classic`].
    StageStored {
        /// The image ID.
        id: String,
    },
    /// A problem that does not stop the build.
    Warning {
        /// The description.
        message: String,
        /// The instruction that caused it.
        location: Option<Location>,
    },
}

/// A step of a build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// `sha256:…`, unique within the build.
    pub id: String,
    /// BuildKit's name for it, such as `[stage 2/5] RUN make` or `[internal] load build context`.
    pub name: String,
    /// Its instruction; `None` for internal steps and `ONBUILD` triggers.
    pub instruction: Option<StepInstruction>,
    /// It only changes the image config, like `ENV`. BuildKit does not show such steps.
    pub is_metadata: bool,
}

/// The instruction of a step, for the classic builder's `Step 2/5 : RUN make`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepInstruction {
    /// Position among the instructions that the build executes, from 1.
    pub number: usize,
    /// Number of instructions that the build executes.
    pub total: usize,
    /// The instruction as written, on one line.
    pub text: String,
    /// Number of `ONBUILD` triggers that follow it.
    pub triggers: usize,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was executed.
    Done,
    /// Its result was in the cache.
    Cached,
    /// It failed with this message.
    Failed(String),
}
