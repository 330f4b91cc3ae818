//! Container mounts.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A bind mount, an image volume or a fresh tmpfs. The shim protocol has its own `Image`, with resolved layers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount<Image = ImageFiles> {
    /// Path on the host; empty for a fresh tmpfs, and for an image volume, so that a path in the image is never
    /// mistaken for a host path.
    pub source: PathBuf,
    /// Path in the container.
    pub target: PathBuf,
    /// Read-only.
    pub read_only: bool,
    /// Makes a read-only mount recursively read-only.
    #[serde(default)]
    pub recursive: bool,
    /// Falls back to non-recursive if the runtime does not support `recursive`. Only external runtimes use it.
    #[serde(skip)]
    pub if_possible: bool,
    /// Mount propagation.
    #[serde(default)]
    pub propagation: Propagation,
    /// Mounts the content of an image instead of `source`.
    pub image: Option<Image>,
}

impl<Image> Mount<Image> {
    /// Converts the source of an image volume.
    pub fn try_map_image<T, E>(self, convert: impl FnOnce(Image) -> Result<T, E>) -> Result<Mount<T>, E> {
        let Self { source, target, read_only, recursive, if_possible, propagation, image } = self;
        let image = image.map(convert).transpose()?;
        Ok(Mount { source, target, read_only, recursive, if_possible, propagation, image })
    }
}

/// The source of an image volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageFiles {
    /// Image ID.
    pub id: String,
    /// Subpath in the image; empty for its root.
    pub path: PathBuf,
}

/// Mount propagation mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    /// No propagation.
    #[default]
    None,
    /// Mounts propagate from the host to the container.
    HostToContainer,
    /// Mounts propagate in both directions.
    Bidirectional,
}
