//! Mounts of any type and with any options, as OCI bundles and CDI devices have them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A mount in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    /// Path in the container.
    pub target: PathBuf,
    /// File system type; `None` for a bind mount of `source`.
    pub kind: Option<String>,
    /// Mount source.
    pub source: PathBuf,
    /// Bind recursively, including submounts.
    pub whole: bool,
    /// Create an idmapped mount with the mappings of the container's user namespace.
    pub maps_owners: bool,
    /// File-system-specific options.
    pub data: String,
    /// Copy the contents of the mount point into the new mount (`tmpcopyup`).
    pub copies: bool,
    /// Attribute changes to apply after mounting.
    pub changes: Vec<MountAttrs>,
}

/// A mount attribute change, as in `mount_setattr(2)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountAttrs {
    /// Attributes to set.
    pub set: u64,
    /// Attributes to clear.
    pub clear: u64,
    /// Propagation type, such as `MS_PRIVATE`.
    pub propagation: u64,
    /// Apply to submounts too.
    pub recursive: bool,
}
