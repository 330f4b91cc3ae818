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
//!
//! The modules below are listed in dependency order.

// Shared types, file formats and the files of a store.
mod chunks;
mod reserve;
mod tree;

mod json;
mod locks;
mod tar_writer;
mod temporary;

mod platform;
mod references;
mod unsynced;

mod manifest;

mod limits;
mod selection;

mod compression;

mod blobs;
mod progress;

// Downloads and unpacking.
mod unpack;

mod download;
mod extract;
mod layers;
mod web;

// The components of a store.
mod catalog;
mod diff;
mod lease_files;
mod pipeline;

mod collector;

mod lease;

mod store;

mod provenance;
mod tagger;

mod remove;

// Operations that span the components.
mod import;
mod pull;
mod push;
mod save;
mod unique;

mod share;

pub use blobs::Blob;
pub use catalog::{
    Catalog, Image, ImageDetails, ImageKeys, ImageUsers, NamedImage, SharedName, image_key, image_keys_in,
    image_names_in,
};
pub use chunks::ChunkReader;
pub use compression::{ZSTD_LAYER, decompress, recompress_zstd};
pub use corten_distribution::{
    ClusterRegistry, Error, ImageRef, Login, Refusal, Registries, RemoteManifest, Result, is_named,
};
pub use diff::{Change, ChangeKind, DiffOptions, check_depth, list_changes, write_diff};
pub use extract::{extract_tar, is_tar};
pub use layers::{Layer, LayerStore};
pub use lease::{BlobWriter, Lease, Leases};
pub use limits::{MAX_MANIFEST_VALUES, count_values};
pub use platform::{Platform, architecture};
pub use progress::Progress;
pub use pull::PullOptions;
pub use push::{LayerState, PushOptions};
pub use references::{Origin, REFERENCES_DIR};
pub use remove::{Removal, Removed, Remover};
pub use reserve::{DiskReserve, DiskSpace};
pub use save::Archive;
pub use share::{Peer, PeerClient, PeerPull, PeerResponse};
pub use store::ImageStore;
pub use tagger::{Tagger, UNTAGGED_REPOSITORY, manifest_of};
pub use tar_writer::TarWriter;
pub use tree::{FileInfo, FileKind, Tree};
pub use unique::{REGISTRY_DIR, REGISTRY_LEASE_PREFIX, blob_file, files_of_images};
pub use unpack::list_layer;
pub use web::download;
