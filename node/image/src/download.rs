//! A blob download that can be resumed, at the same endpoint or at another.

use std::io;

use corten_distribution::{Client, Failure, Retry};
use reqwest::header::CONTENT_RANGE;
use reqwest::{Response, StatusCode};
use sha2::{Digest, Sha256};
use tokio::fs::File;
use tokio::io::{AsyncSeekExt, AsyncWriteExt, BufWriter};

use crate::manifest::Descriptor;
use crate::reserve::SpaceLimit;

const BUFFER_BYTES: usize = 256 << 10;

pub(crate) struct Download<'a> {
    space: &'a SpaceLimit,
    blob: &'a Descriptor,
    file: BufWriter<File>,
    hash: Sha256,
    received: u64,
    /// Cleared once a resumed transfer has gone wrong: the server's ranges cannot be trusted.
    use_ranges: bool,
}

pub(crate) enum DownloadError {
    Remote(Failure),
    Disk(io::Error),
}

impl<'a> Download<'a> {
    pub(crate) fn new(space: &'a SpaceLimit, blob: &'a Descriptor, file: std::fs::File) -> Self {
        let file = BufWriter::with_capacity(BUFFER_BYTES, File::from_std(file));
        Self { space, blob, file, hash: Sha256::new(), received: 0, use_ranges: true }
    }

    /// Fetches the missing bytes with one request. On success the file is verified and on disk.
    pub(crate) async fn attempt(&mut self, client: &Client, progress: impl Fn(u64)) -> Result<(), DownloadError> {
        let (before, size) = (self.received, self.blob.size);
        let mut response = client.blob(&self.blob.digest, if self.use_ranges { before } else { 0 }).await?;
        let Some(mut skip) = first_byte(&response).and_then(|start| before.checked_sub(start)) else {
            return self.restart(before, "invalid Content-Range".to_owned()).await;
        };
        let interruption = loop {
            let chunk = match response.chunk().await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => break Failure::transient(format!("received only {} of {size} bytes", self.received)),
                Err(error) => break Failure::transport(error, response.url()),
            };
            let (known, new) = chunk.split_at(chunk.len().min(usize::try_from(skip).unwrap_or(usize::MAX)));
            skip -= known.len() as u64;
            self.received += new.len() as u64;
            if self.received > size {
                return self.restart(before, format!("received more than the {size} bytes in the manifest")).await;
            }
            self.space.check(size - self.received + new.len() as u64)?;
            self.hash.update(new);
            self.file.write_all(new).await?;
            progress(self.received);
        };
        let digest = format!("sha256:{}", hex::encode(self.hash.clone().finalize()));
        match (self.received == size, digest == self.blob.digest) {
            (true, true) => {
                self.file.flush().await?;
                Ok(self.file.get_ref().sync_data().await?)
            }
            (true, false) => self.restart(before, format!("digest mismatch: received {digest}")).await,
            (false, true) => {
                Err(Failure::permanent(format!("it has {} bytes, the manifest says {size}", self.received)).into())
            }
            (false, false) if self.received > before => Err(Failure { retry: Retry::Resume, ..interruption }.into()),
            (false, false) => Err(interruption.into()),
        }
    }

    /// Discards corrupt data. The endpoint gets one more chance if part of the data came from an earlier request.
    async fn restart(&mut self, resumed_at: u64, message: String) -> Result<(), DownloadError> {
        self.file.flush().await?;
        self.file.get_mut().rewind().await?;
        self.file.get_ref().set_len(0).await?;
        (self.hash, self.received) = (Sha256::new(), 0);
        let may_retry = resumed_at > 0 && std::mem::take(&mut self.use_ranges);
        Err(if may_retry { Failure::transient(message) } else { Failure::permanent(message) }.into())
    }
}

/// The position in the blob at which a response begins.
fn first_byte(response: &Response) -> Option<u64> {
    match response.headers().get(CONTENT_RANGE) {
        Some(range) => range.to_str().ok()?.strip_prefix("bytes ")?.split('-').next()?.parse().ok(),
        None => (response.status() != StatusCode::PARTIAL_CONTENT).then_some(0),
    }
}

impl From<Failure> for DownloadError {
    fn from(failure: Failure) -> Self {
        Self::Remote(failure)
    }
}

impl From<io::Error> for DownloadError {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}
