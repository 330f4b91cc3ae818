//! The archive on disk, and the index that bounds it.
//!
//! ```text
//! <archive>/<id>/pod.json                               the pod's name, labels and origin
//! <archive>/<id>/<container>/<attempt>.log.<number>     CRI log files
//! ```
//! Nothing is synced to disk: that would delay every pod's start, and the logs themselves are not synced either. A
//! directory whose `pod.json` is damaged is removed at the next start.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::files;
use crate::pod::PodInfo;

const VERSION: u32 = 1;
const DESCRIPTION: &str = "pod.json";
/// A file that is being copied.
const INCOMING: &str = "incoming";
/// Sizes are rounded up to whole blocks, as on disk.
const DISK_BLOCK_BYTES: u64 = 4096;

/// The content of `pod.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    version: u32,
    pub(crate) deleted: bool,
    pub(crate) pod: PodInfo,
}

impl Description {
    /// Reads a pod's description; `None` if it is damaged or has another version.
    pub(crate) fn read(pod_dir: &Path) -> Option<Self> {
        let _ = fs::remove_file(pod_dir.join(INCOMING));
        let description: Self = serde_json::from_slice(&fs::read(pod_dir.join(DESCRIPTION)).ok()?).ok()?;
        (description.version == VERSION).then_some(description)
    }

    pub(crate) fn write(pod_dir: &Path, pod: &PodInfo, deleted: bool) -> io::Result<()> {
        create_dir(pod_dir)?;
        let bytes = serde_json::to_vec(&Self { version: VERSION, deleted, pod: pod.clone() })?;
        corten_base::write_atomic_unsynced(&pod_dir.join(DESCRIPTION), &bytes)
    }
}

/// Links or copies a file to `target`, which is in a subdirectory of `pod_dir`.
pub(crate) fn store(source: &Path, pod_dir: &Path, target: &Path) -> io::Result<()> {
    create_dir(target.parent().unwrap_or(pod_dir))?;
    if fs::hard_link(source, target).is_ok() {
        return Ok(());
    }
    corten_base::replace_via(&pod_dir.join(INCOMING), target, |incoming| {
        fs::copy(source, incoming)?;
        File::open(incoming)?.set_modified(fs::metadata(source)?.modified()?)
    })
}

fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

pub(crate) fn disk_bytes(metadata: &Metadata) -> u64 {
    metadata.len().next_multiple_of(DISK_BLOCK_BYTES)
}

/// The archived files, by the time of their last write.
#[derive(Default)]
pub(crate) struct Index {
    /// The pod's ID and the size of each file.
    files: BTreeMap<(SystemTime, PathBuf), (u64, u64)>,
    /// Number of files by pod ID.
    counts: HashMap<u64, usize>,
    bytes: u64,
}

impl Index {
    /// Adds the files that an earlier process archived.
    pub(crate) fn load(&mut self, id: u64, pod_dir: &Path) {
        for container in files::containers(pod_dir).unwrap_or_default() {
            for file in files::list(&pod_dir.join(container)).unwrap_or_default() {
                if let Ok(metadata) = fs::metadata(&file.path) {
                    self.insert(id, file.path, &metadata);
                }
            }
        }
    }

    pub(crate) fn insert(&mut self, id: u64, path: PathBuf, metadata: &Metadata) {
        let (modified, bytes) = (metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH), disk_bytes(metadata));
        if self.files.insert((modified, path), (id, bytes)).is_none() {
            self.bytes += bytes;
            *self.counts.entry(id).or_default() += 1;
        }
    }

    /// Deletes the oldest file. Returns its pod's ID.
    pub(crate) fn delete_oldest(&mut self) -> Option<u64> {
        let ((_, path), (id, bytes)) = self.files.pop_first()?;
        let _ = fs::remove_file(path);
        self.bytes -= bytes;
        match self.counts.get_mut(&id) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&id)),
        }
        Some(id)
    }

    pub(crate) fn has_files_of(&self, id: u64) -> bool {
        self.counts.contains_key(&id)
    }

    pub(crate) fn len(&self) -> usize {
        self.files.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}
