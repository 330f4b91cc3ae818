//! File system stats of persistent, CSI and NFS volumes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::PodVolumes;
use super::render::VolumePlan;
use crate::ports::FileSystem;

/// Maximum time that a stats request waits for a storage server.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);

impl PodVolumes {
    /// Returns file system stats by volume name, or none while a storage server is unresponsive. As upstream, block and
    /// hostPath volumes have no stats.
    pub(crate) async fn fs_stats(&self) -> Vec<(String, FileSystem)> {
        let paths = self.plans.iter().filter_map(|(name, plan)| Some((name.clone(), stats_path(plan)?)));
        let paths: Vec<(String, PathBuf)> = paths.collect();
        if paths.is_empty() {
            return Vec::new();
        }
        let lock = Arc::clone(&self.stats_lock);
        let collect = async move {
            let guard = lock.lock_owned().await;
            let measure = move || {
                let _guard = guard;
                paths.into_iter().filter_map(|(name, path)| Some((name, file_system(&path)?))).collect()
            };
            corten_base::blocking(measure).await
        };
        match tokio::time::timeout(STATS_TIMEOUT, collect).await {
            Ok(Ok(found)) => found,
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }

    /// Whether the usage of a volume is that of its file system.
    pub(crate) fn has_file_system(&self, name: &str) -> bool {
        self.plans.get(name).and_then(stats_path).is_some() && self.shared_disk_dir(name).is_none()
    }

    /// Returns the directory of a volume that shares its disk with others.
    pub(crate) fn shared_disk_dir(&self, name: &str) -> Option<PathBuf> {
        match self.plans.get(name)? {
            VolumePlan::Local { path, is_provisioned: true, .. } => Some(path.clone()),
            _ => None,
        }
    }
}

fn stats_path(plan: &VolumePlan) -> Option<PathBuf> {
    match plan {
        VolumePlan::Local { path, .. } | VolumePlan::Nfs { dir: path, .. } => Some(path.clone()),
        VolumePlan::Csi { spec, path } if !spec.record.block => Some(path.clone()),
        _ => None,
    }
}

fn file_system(path: &Path) -> Option<FileSystem> {
    let stat = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Some(FileSystem {
        // Blocks reserved for root do not count as capacity.
        size: bytes(stat.f_blocks.saturating_sub(stat.f_bfree).saturating_add(stat.f_bavail)),
        available: bytes(stat.f_bavail),
        inodes: stat.f_files,
        free_inodes: stat.f_ffree,
    })
}
