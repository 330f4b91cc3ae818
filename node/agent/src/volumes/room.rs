//! File system stats of persistent, CSI and NFS volumes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::PodVolumes;
use super::render::Plan;
use crate::ports::FileSystem;

/// Maximum time that a stats request waits for a storage server.
const PATIENCE: Duration = Duration::from_secs(1);

impl PodVolumes {
    /// Returns file system stats by volume name, or none while a storage server is unresponsive. As upstream, block and
    /// hostPath volumes have no stats.
    pub(crate) async fn room(&self) -> Vec<(String, FileSystem)> {
        let places = self.plans.iter().filter_map(|(name, plan)| Some((name.clone(), place(plan)?)));
        let places: Vec<(String, PathBuf)> = places.collect();
        if places.is_empty() {
            return Vec::new();
        }
        let turn = Arc::clone(&self.measuring);
        let look = async move {
            let turn = turn.lock_owned().await;
            let measure = move || {
                let _turn = turn;
                places.into_iter().filter_map(|(name, place)| Some((name, file_system(&place)?))).collect()
            };
            corten_base::blocking(measure).await
        };
        match tokio::time::timeout(PATIENCE, look).await {
            Ok(Ok(found)) => found,
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }
}

fn place(plan: &Plan) -> Option<PathBuf> {
    match plan {
        Plan::Local { path, .. } | Plan::Nfs { dir: path, .. } => Some(path.clone()),
        Plan::Csi { wanted, path } if !wanted.is_disk() => Some(path.clone()),
        _ => None,
    }
}

fn file_system(place: &Path) -> Option<FileSystem> {
    let found = rustix::fs::statvfs(place).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Some(FileSystem {
        // Blocks reserved for root do not count as capacity.
        size: bytes(found.f_blocks.saturating_sub(found.f_bfree).saturating_add(found.f_bavail)),
        available: bytes(found.f_bavail),
        inodes: found.f_files,
        free_inodes: found.f_ffree,
    })
}
