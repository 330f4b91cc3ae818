//! The disk space that the registry uses.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use corten_base::try_blocking;
use corten_image::ImageStore;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::repository::{LEASE_PREFIX, Repository};
use crate::{Registry, User, Verb};

/// The repositories that a user may list, and their disk.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    /// Sorted by name.
    pub repositories: Vec<RepositoryUsage>,
    /// Free space on the disk.
    pub free_bytes: u64,
    /// The free space below which pushes are refused.
    pub reserved_bytes: u64,
}

/// The content of one repository.
#[derive(Debug, Serialize, Deserialize)]
pub struct RepositoryUsage {
    /// Its name.
    pub name: String,
    /// Number of tags.
    pub tags: usize,
    /// Number of manifests and indexes.
    pub manifests: usize,
    /// Size of its blobs, including those that it shares.
    pub bytes: u64,
}

impl Registry {
    /// Measures the repositories that the user may list.
    pub async fn usage(&self, user: &dyn User) -> io::Result<Usage> {
        let storage = Arc::clone(&self.handlers.storage);
        let mut repositories = Vec::new();
        for name in self.repositories(user, Verb::List).await? {
            repositories.push(storage.read(&name, measure).await?);
        }
        let (free, reserved) = try_blocking(move || storage.space()).await?;
        Ok(Usage { repositories, free_bytes: free.bytes, reserved_bytes: reserved.bytes })
    }
}

/// Returns the size of the blobs that the registry has in an image store. It need not be running. Blocks.
pub fn stored_bytes(store: &ImageStore) -> corten_image::Result<u64> {
    let mut digests = BTreeSet::new();
    for name in store.leases().names(LEASE_PREFIX)? {
        digests.extend(store.leases().find(&name)?.map(|lease| lease.blobs()).transpose()?.unwrap_or_default());
    }
    Ok(digests.iter().filter_map(|digest| Some(store.catalog().open_blob(digest).ok()?.metadata().ok()?.len())).sum())
}

fn measure(repository: &Repository) -> Result<RepositoryUsage> {
    Ok(RepositoryUsage {
        name: repository.name.to_string(),
        tags: repository.tags()?.len(),
        manifests: repository.manifest_digests()?.len(),
        bytes: repository.size_of(&repository.blobs()?)?,
    })
}
