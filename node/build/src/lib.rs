//! Builds images from Dockerfiles.
//!
//! `dockerfile` parses the text, `plan` expands it into the steps of the needed stages without I/O, and `execute` runs
//! those. `files` selects, hashes and copies files; `cache` records the layer that each step produced.
//!
//! ```text
//! <dir>/records/<id>      JSON: one cache entry. The image store's lease build-<id> holds its layer.
//! <dir>/mounts/<id>/      the content of a cache mount
//! <dir>/tmp/<build>/      writable layers, downloads and copies for bind mounts
//! <run-dir>/<build>/      secrets, hosts files and container logs of running steps
//! ```

mod builder;
mod built;
mod cache;
mod client;
mod dockerfile;
mod error;
mod execute;
mod files;
mod plan;
mod platform;
pub mod remote;
mod request;
mod shared;

pub use builder::Builder;
pub use built::Built;
pub use cache::{CacheEntry, CacheKind, Prune};
pub use client::{BuildNetwork, Client, ContextRequest, Event, Outcome, PullRequest, Step, StepInstruction};
use corten_build_api::Patterns;
pub use dockerfile::parse_ignore_file;
pub use error::{Error, ErrorKind, Location, Result};
pub use plan::{Finding, apply_changes, check_dockerfile};
pub use request::{
    Confinement, MAIN_CONTEXT, MAX_DOCKERFILE_BYTES, NamedContext, NetworkMode, NoCache, Output, Request, Ulimit, Zstd,
};
pub use shared::Config;
