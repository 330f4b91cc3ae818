//! The lock files that coordinate the processes that use one store.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use corten_distribution::{Error, Result};

/// Shared by running pulls and imports, so that their blobs and layers are not swept.
pub(crate) const PULL_LOCK: &str = "pull.lock";
/// Shared by starting containers, and exclusive for a removal by the user.
pub(crate) const USE_LOCK: &str = "use.lock";

/// The lock files of a store. A lock is held until its file is closed.
#[derive(Clone, Debug)]
pub(crate) struct Locks {
    pub(crate) root: Arc<Path>,
}

impl Locks {
    /// Takes the cross-process lock for changing references. Hold it briefly, because pulls wait for it.
    pub(crate) fn names(&self) -> Result<File> {
        self.exclusive("names.lock")
    }

    pub(crate) fn exclusive(&self, name: &str) -> Result<File> {
        let file = self.open(name)?;
        file.lock().map(|()| file).map_err(Error::io("lock", self.root.join(name)))
    }

    pub(crate) fn shared(&self, name: &str) -> Result<File> {
        let file = self.open(name)?;
        file.lock_shared().map(|()| file).map_err(Error::io("lock", self.root.join(name)))
    }

    pub(crate) fn open(&self, name: &str) -> Result<File> {
        let path = self.root.join(name);
        // Private, or any user could hold the lock.
        File::options().append(true).create(true).mode(0o600).open(&path).map_err(Error::io("open", path))
    }
}
