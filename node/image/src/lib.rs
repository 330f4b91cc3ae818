//! Images: a content store of blobs, references and unpacked layers, plus import, pull, push and sharing.
//!
//! The store consists of plain files that are only added by rename, so any number of processes can use it concurrently:
//! `corten image import` works next to a running node without contacting it.
//!
//! ```text
//! <root>/blobs/sha256/<hex>      manifests, configs, compressed layers, as they were received
//! <root>/refs/<escaped name>     JSON: the manifest and config that a name refers to, its origin, import time and registry digest
//! <root>/layers/chain-<hex>      one layer's files by chain ID, whiteouts in overlayfs' form
//! <root>/layers/<hex of diffID>  the same from release 0.1.0; kept for running containers until the next boot
//! <root>/empty/                  the lower directory of images without layers
//! <root>/fresh/<boot>/<name>     an empty file for each layer that may not be on disk yet
//! <root>/leases/<kind>/<name>/   an empty file for each blob and layer that a lease holds
//! <root>/registry/               the manifests and tags of each repository of corten-registry
//! <root>/tmp/<number>/           temporary files of one store handle; locked while it is open
//! <root>/names.lock              held while references change; referenced blobs and layers are not removed
//! <root>/pull.lock               shared by pulls and imports, exclusive for a sweep
//! <root>/use.lock                shared by starting containers, exclusive for a removal by the user
//! ```
//!
//! Specs: OCI image spec 1.1, docker-archive as `docker save` writes it.

mod blobs;
mod compression;
mod create;
mod diff;
mod download;
mod extract;
mod import;
mod layers;
mod lease;
mod limits;
mod manifest;
mod names;
mod pipeline;
mod platform;
mod provenance;
mod pull;
mod push;
mod reference;
mod registry;
mod remote;
mod remove;
mod reserve;
mod save;
mod share;
mod store;
mod tar_writer;
mod temporary;
mod tree;
mod unpack;
mod unsynced;
mod web;
mod workloads;

pub use compression::decompress;
pub use create::{ImageDetails, Layer, UNTAGGED_REPOSITORY};
pub use diff::{Change, ChangeKind, DiffOptions, list_changes, write_diff};
pub use extract::{extract_tar, is_tar};
pub use lease::{Blob, BlobWriter, Lease};
pub use limits::{MAX_MANIFEST_VALUES, count_values};
pub use names::NamedImage;
pub use platform::Platform;
pub use pull::{Progress, PullOptions};
pub use push::{LayerState, PushOptions};
pub use reference::ImageRef;
pub use registry::{Login, Refusal, Registries, system_ca_certificates};
pub use remote::RemoteManifest;
pub use remove::{Removal, Removed};
pub use reserve::{DiskReserve, DiskSpace};
pub use save::Archive;
pub use share::{ClusterRegistry, Peer, PeerClient, PeerPull, PeerResponse};
pub use store::{Image, ImageStore, Origin};
pub use tar_writer::TarWriter;
pub use tree::{FileInfo, FileKind, Tree};
pub use unpack::list_layer;
pub use web::download;
pub use workloads::{ImageKeys, ImageUsers, image_keys_in};

use std::path::PathBuf;

/// An error from the image store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A name is not a valid image reference.
    #[error("invalid image name {name:?}: {why}")]
    InvalidName {
        /// The name as given.
        name: String,
        /// The parse error.
        why: String,
    },
    /// A file operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation, such as `write`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// Content does not match its descriptor or is malformed.
    #[error("{what} is not valid: {why}")]
    Invalid {
        /// The file, blob or entry.
        what: String,
        /// The reason.
        why: String,
    },
    /// An image that the user named cannot be removed.
    #[error("cannot remove {name}: {why}")]
    Remove {
        /// The name as given.
        name: String,
        /// The reason.
        why: String,
    },
    /// A pull failed.
    #[error("failed to pull and unpack image \"{reference}\": {why}")]
    Pull {
        /// The requested image.
        reference: String,
        /// The registry or network error.
        why: String,
    },
    /// Another request to a registry failed.
    #[error("cannot {action}: {why}")]
    Registry {
        /// The operation and its object, such as `push example.com/web:1`.
        action: String,
        /// The registry or network error.
        why: String,
    },
}

impl Error {
    /// Returns the registry's refusal, if that caused the error.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        let (Self::Pull { why, .. } | Self::Registry { why, .. }) = self else { return None };
        Refusal::find(why)
    }

    pub(crate) fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    pub(crate) fn invalid(what: impl Into<String>, why: impl std::fmt::Display) -> Self {
        Self::Invalid { what: what.into(), why: why.to_string() }
    }
}

/// Result of image operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;
