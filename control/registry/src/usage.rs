//! The disk space that the registry uses.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use corten_admin_api::repositories::{RepositoryUsage, Usage};
use corten_base::try_blocking;
use corten_image::{ImageStore, REGISTRY_LEASE_PREFIX};

use crate::error::Result;
use crate::orphans::Hidden;
use crate::repository::Repository;
use crate::{Registry, User, Verb};

impl Registry {
    /// Measures the repositories that the user may list.
    pub async fn usage(&self, user: &dyn User) -> io::Result<Usage> {
        let storage = Arc::clone(&self.handlers.storage);
        let mut repositories = Vec::new();
        for name in self.repositories(user, Verb::List).await? {
            let copies = self.handlers.replica().and_then(|replica| replica.fewest_copies(&name));
            let orphaned = self.handlers.orphaned(&name, user);
            let measure = move |repository: &Repository| measure(repository, &orphaned);
            repositories.push(RepositoryUsage { copies, ..storage.read(&name, measure).await? });
        }
        let (free, reserved) = try_blocking(move || storage.space()).await?;
        Ok(Usage { repositories, free_bytes: free.bytes, reserved_bytes: reserved.bytes })
    }
}

/// Returns the size of the blobs that the registry has in an image store. It need not be running. Blocks.
pub fn stored_bytes(store: &ImageStore) -> corten_image::Result<u64> {
    let mut digests = BTreeSet::new();
    for name in store.leases().names(REGISTRY_LEASE_PREFIX)? {
        digests.extend(store.leases().find(&name)?.map(|lease| lease.blobs()).transpose()?.unwrap_or_default());
    }
    Ok(digests.iter().filter_map(|digest| Some(store.catalog().open_blob(digest).ok()?.metadata().ok()?.len())).sum())
}

fn measure(repository: &Repository, orphaned: &Hidden) -> Result<RepositoryUsage> {
    let manifests = repository.manifest_digests()?;
    Ok(RepositoryUsage {
        name: repository.name.to_string(),
        tags: repository.tags()?.len(),
        manifests: manifests.len(),
        bytes: repository.size_of(&repository.blobs()?)?,
        copies: None,
        orphaned: manifests.iter().filter(|digest| orphaned.contains(digest)).count(),
    })
}
