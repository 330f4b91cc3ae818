//! Fetches the remote sources of `ADD` into temporary directories.

use std::path::PathBuf;
use std::sync::Arc;

use corten_image::Tree;

use super::Build;
use super::confinement::refusal;
use crate::files::{Root, create_private_directory};
use crate::remote::{Repository, download, download_from, file_name, without_credentials};
use crate::{Error, Result};

impl Build {
    /// Returns a directory with the downloaded file, and the file's name.
    pub(super) async fn download(self: &Arc<Self>, url: &str, checksum: Option<&str>) -> Result<(Root, String)> {
        let (name, directory) = (file_name(url), self.new_directory().await?);
        let path = directory.join(&name);
        let found = match self.confinement() {
            Some(pod) => self.or_cancel(download_from(&pod.netns, url, path)).await??,
            None => self.or_cancel(download(url, path, u64::MAX)).await??,
        };
        if let Some(expected) = checksum.filter(|expected| *expected != found) {
            let why = format!("digest mismatch: the content is {found}, --checksum is {expected}");
            return Err(Error::failed(format!("cannot download {}: {why}", without_credentials(url))));
        }
        Ok((self.open_fetched(directory).await?, name))
    }

    /// Returns the files of a revision, and its commit ID.
    pub(super) async fn check_out(
        self: &Arc<Self>,
        repository: &Repository,
        checksum: Option<&str>,
    ) -> Result<(Root, String)> {
        // The node's `git` runs as root.
        if self.confinement().is_some() {
            return Err(refusal("ADD with a Git repository", "clone it in a RUN step"));
        }
        let directory = self.new_directory().await?;
        let (commit, directory) = self.or_cancel(repository.check_out(&directory, &*self.client)).await??;
        if let Some(expected) = checksum.filter(|expected| !commit.starts_with(expected)) {
            return Err(Error::failed(format!("expected checksum to match {expected}, got {commit}")));
        }
        Ok((self.open_fetched(directory).await?, commit))
    }

    async fn new_directory(self: &Arc<Self>) -> Result<PathBuf> {
        let directory = self.temporary_path();
        self.blocking(move |_| create_private_directory(&directory).map(|()| directory)).await
    }

    async fn open_fetched(self: &Arc<Self>, directory: PathBuf) -> Result<Root> {
        let tree = self.blocking(move |_| Tree::open(&[directory]).map_err(Error::context("cannot open a download")));
        Ok(Root { tree: tree.await?, ignored: Some(Arc::default()) })
    }
}
