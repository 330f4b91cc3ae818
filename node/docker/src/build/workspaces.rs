//! Directories for the contexts that clients send.
//!
//! Those of sessions are kept between builds, so that only changed files are transferred again. The list is in memory,
//! and all directories are removed when the builder opens.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corten_base::{Clock, chain};
use corten_build::{CacheEntry, CacheKind};
use corten_image::Tree;
use parking_lot::Mutex;

use crate::error::{Error, Result};

/// Limit for the files of one context, without compression.
pub(super) const MAX_CONTEXT_BYTES: u64 = 16 << 30;
/// Limits for the kept directories, beyond which the least recently used are removed.
const MAX_IDLE_BYTES: u64 = 2 << 30;
const MAX_IDLE_DIRECTORIES: usize = 128;

pub(super) struct Workspaces {
    root: PathBuf,
    clock: Clock,
    next_number: AtomicU64,
    /// The reusable directories with their keys, least recently used first.
    idle: Mutex<Vec<(String, CacheEntry)>>,
}

/// A directory that one build uses. Dropping it removes the directory, unless [`Self::keep`] was called.
pub(super) struct Workspace {
    workspaces: Arc<Workspaces>,
    path: PathBuf,
    key: String,
    entry: CacheEntry,
    is_kept: bool,
}

impl Workspaces {
    /// Blocks while it removes the directories of an earlier process.
    pub(super) fn open(root: PathBuf, clock: Clock) -> Result<Arc<Self>> {
        crate::records::remove_dir(&root)?;
        std::fs::create_dir(&root).map_err(Error::io(format_args!("create {}", root.display())))?;
        Ok(Arc::new(Self { root, clock, next_number: AtomicU64::new(1), idle: Mutex::default() }))
    }

    /// Returns an empty directory, which is never kept.
    pub(super) fn temporary(self: &Arc<Self>) -> Result<Workspace> {
        self.reusable(String::new(), "")
    }

    /// Returns an idle directory with this key, or else an empty one.
    pub(super) fn reusable(self: &Arc<Self>, key: String, name: &str) -> Result<Workspace> {
        let mut idle = self.idle.lock();
        let found = idle.iter().rposition(|(other, _)| *other == key).map(|index| idle.remove(index).1);
        drop(idle);
        let now = self.clock.now();
        let entry = found.unwrap_or_else(|| CacheEntry {
            id: format!("context-{}", self.next_number.fetch_add(1, Ordering::Relaxed)),
            kind: CacheKind::Mount,
            description: format!("local source for {name}"),
            size: 0,
            created: now,
            last_used: now,
            usage_count: 0,
            in_use: false,
        });
        let path = self.root.join(&entry.id);
        std::fs::create_dir_all(&path).map_err(Error::io(format_args!("create {}", path.display())))?;
        Ok(Workspace { workspaces: Arc::clone(self), path, key, entry, is_kept: false })
    }

    pub(super) fn list(&self) -> Vec<CacheEntry> {
        self.idle.lock().iter().map(|(_, entry)| entry.clone()).collect()
    }

    /// Removes the selected idle directories in the background, and returns them.
    pub(super) fn prune(&self, ids: &[String]) -> Vec<CacheEntry> {
        let removed: Vec<_> =
            self.idle.lock().extract_if(.., |(_, it)| ids.contains(&it.id)).map(|(_, it)| it).collect();
        removed.iter().for_each(|cached| self.remove(cached));
        removed
    }

    fn remove(&self, entry: &CacheEntry) {
        let path = self.root.join(&entry.id);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || {
                if let Err(error) = corten_base::remove_tree(&path) {
                    tracing::warn!(%error, path = %path.display(), "cannot remove a build context");
                }
            });
        }
    }
}

impl Workspace {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Marks the directory as a complete copy of this size, which a later build may update.
    pub(super) fn keep(&mut self, bytes: u64) {
        (self.entry.size, self.is_kept) = (bytes, bytes <= MAX_IDLE_BYTES && !self.key.is_empty());
    }

    /// Extracts a tar, which may be compressed, into the directory. Blocks.
    pub(super) fn extract(&self, archive: impl Read) -> Result<()> {
        let invalid = |why: String| Error::bad_request(format!("cannot read the build context: {why}"));
        let content = corten_image::decompress(archive).map_err(|error| invalid(error.to_string()))?;
        let mut content = content.take(MAX_CONTEXT_BYTES);
        let result = corten_image::extract_tar(&mut content, &self.path, &Tree::default());
        match result {
            _ if content.limit() == 0 => Err(too_large()),
            Err(corten_image::Error::Invalid { what, why }) => {
                Err(invalid(format!("{} is not valid: {why}", what.replacen("layer", "the tar", 1))))
            }
            Err(error) => Err(Error::internal(format!("cannot store the build context: {}", chain(&error)))),
            Ok(()) => Ok(()),
        }
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let workspaces = &self.workspaces;
        if !self.is_kept {
            return workspaces.remove(&self.entry);
        }
        let (last_used, usage_count) = (workspaces.clock.now(), self.entry.usage_count + 1);
        let mut idle = workspaces.idle.lock();
        idle.push((self.key.clone(), CacheEntry { last_used, usage_count, ..self.entry.clone() }));
        while idle.len() > MAX_IDLE_DIRECTORIES || idle.iter().map(|(_, it)| it.size).sum::<u64>() > MAX_IDLE_BYTES {
            workspaces.remove(&idle.remove(0).1);
        }
    }
}

pub(super) fn too_large() -> Error {
    let message = format!("the build context exceeds {} GiB: exclude files in .dockerignore", MAX_CONTEXT_BYTES >> 30);
    Error::new(http::StatusCode::PAYLOAD_TOO_LARGE, message)
}

/// Reads the rest of an upload, so that its sender gets to read the response.
pub(super) fn discard(upload: impl Read) {
    let _ = io::copy(&mut upload.take(MAX_CONTEXT_BYTES), &mut io::sink());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn directories_are_reused_by_one_build_at_a_time_and_bounded() {
        let root = tempfile::tempdir().unwrap();
        let workspaces = Workspaces::open(root.path().join("contexts"), Clock::system()).unwrap();
        let cached = |key: &str, bytes| {
            let mut workspace = workspaces.reusable(key.to_owned(), "context").unwrap();
            workspace.keep(bytes);
            workspace
        };
        let first = cached("a", 1).path().to_owned();
        let (again, concurrent) = (cached("a", MAX_IDLE_BYTES), cached("a", 1));
        assert_eq!(again.path(), first);
        assert_ne!(concurrent.path(), first);
        drop((again, concurrent, workspaces.temporary().unwrap()));
        assert_eq!(workspaces.list().iter().map(|cached| cached.size).collect::<Vec<_>>(), [1]);
    }
}
