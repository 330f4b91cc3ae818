//! Saves a file of a release as it arrives.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use corten_release::Artifact;
use futures::{Stream, TryStreamExt};
use tokio::io::AsyncWriteExt;

const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes a download to a file, or removes what it has written.
pub async fn save_download(
    chunks: impl Stream<Item = anyhow::Result<Bytes>>,
    path: &Path,
    artifact: &Artifact,
) -> anyhow::Result<()> {
    let write = async {
        let unwritable = || format!("cannot write {}", path.display());
        let mut chunks = std::pin::pin!(chunks);
        let mut file = tokio::fs::File::create(path).await.with_context(unwritable)?;
        let mut remaining = artifact.content.size;
        while let Some(chunk) = tokio::time::timeout(STALL_TIMEOUT, chunks.try_next()).await.context("it stalled")?? {
            remaining = remaining.checked_sub(chunk.len() as u64).context("it is too long")?;
            file.write_all(&chunk).await.with_context(unwritable)?;
        }
        ensure!(remaining == 0, "it was interrupted");
        file.flush().await.with_context(unwritable)
    };
    write.await.inspect_err(|_| drop(fs::remove_file(path)))
}
