//! Finds and freezes the containers below a cgroup root, from any process and for any runtime.

use std::io;
use std::path::{Path, PathBuf};

use crate::cgroup::Cgroups;

/// The freezer of a node's containers. All methods block.
pub struct Freezer(Cgroups);

impl Freezer {
    /// Opens the cgroups under `root`, and changes nothing.
    pub fn open(root: &Path) -> io::Result<Self> {
        Cgroups::find(root).map(Self)
    }

    /// Returns each cgroup of a pod or container that has processes of its own, and their PIDs.
    #[must_use]
    pub fn containers(&self) -> Vec<(PathBuf, Vec<i32>)> {
        self.0.freezable(&self.0.pods())
    }

    /// Starts to freeze a cgroup, or thaws it.
    pub fn set(&self, cgroup: &Path, frozen: bool) -> io::Result<()> {
        self.0.set_frozen(cgroup, frozen)
    }

    /// Whether all processes of a cgroup have stopped.
    #[must_use]
    pub fn is_frozen(&self, cgroup: &Path) -> bool {
        self.0.is_frozen(cgroup)
    }

    /// Whether a cgroup has processes.
    #[must_use]
    pub fn is_populated(&self, cgroup: &Path) -> bool {
        !self.0.processes(cgroup).is_empty()
    }
}
