//! Snapshots in an S3 bucket.

use std::io::{self, Read, Write};

use anyhow::Context;
use bytes::{Buf, Bytes};
use corten_base::Timestamp;
use futures::StreamExt;
use futures::stream::BoxStream;
use jiff::SignedDuration;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt};
use tokio::runtime::Runtime;

use crate::client::{BRIEF, S3Options, explain};
use crate::file::{Content, Listed, Verify};
use crate::name::{TEMPORARY_PREFIX, temporary_name};

/// Size of an upload's parts, and so of its buffer. S3 requires at least 5 MiB.
const PART_BYTES: usize = 8 << 20;
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_hours(24);

pub(crate) struct Bucket {
    client: AmazonS3,
    prefix: Path,
    runtime: Runtime,
}

impl Bucket {
    pub(crate) fn open(bucket: &str, prefix: &str, options: &S3Options) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { client: options.client(bucket, BRIEF)?, prefix: Path::parse(prefix)?, runtime })
    }

    /// An object is readable only once it is published, so it is verified under a hidden name, and then copied.
    pub(crate) fn save(&self, name: &str, content: Content<'_>, verify: Verify<'_>) -> anyhow::Result<u64> {
        let temporary = temporary_name();
        let target = self.path(name)?;
        let mut upload =
            Upload { bucket: self, path: self.path(&temporary)?, buffer: Vec::new(), parts: None, size: 0 };
        if let Err(error) = content(&mut upload).and_then(|()| upload.finish()) {
            if let Some(parts) = &mut upload.parts {
                let _ = self.runtime.block_on(parts.abort());
            }
            return Err(error);
        }
        let verified = self.read(&temporary).and_then(|mut reader| verify(&mut reader));
        let saved = verified.context("the upload cannot be read back, so nothing was replaced").and_then(|()| {
            self.wait(self.client.copy(&upload.path, &target)).context("cannot copy the verified upload to this name")
        });
        if saved.is_ok() {
            self.remove_abandoned_uploads(&temporary);
        }
        // If this fails, a later save removes it.
        let _ = self.delete(&temporary);
        saved.map(|()| upload.size)
    }

    /// Removes the temporary objects of killed processes. The `current` one tells the service's time.
    fn remove_abandoned_uploads(&self, current: &str) {
        let mut uploads = self.list().unwrap_or_default();
        uploads.retain(|file| file.name.starts_with(TEMPORARY_PREFIX));
        let Some(now) = uploads.iter().find(|file| file.name == current).map(|file| file.modified) else { return };
        for file in uploads.iter().filter(|file| now.duration_since(file.modified) > ABANDONED_AFTER) {
            let _ = self.delete(&file.name);
        }
    }

    pub(crate) fn read(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        let chunks = self.wait(self.client.get(&self.path(name)?))?.into_stream();
        Ok(Box::new(Download { runtime: &self.runtime, chunks, chunk: Bytes::new() }))
    }

    pub(crate) fn list(&self) -> anyhow::Result<Vec<Listed>> {
        let describe = |object: &ObjectMeta| {
            let modified = Timestamp::from_second(object.last_modified.timestamp()).ok()?;
            Some(Listed { name: object.location.filename()?.to_owned(), size: object.size, modified })
        };
        Ok(self
            .wait(self.client.list_with_delimiter(Some(&self.prefix)))?
            .objects
            .iter()
            .filter_map(describe)
            .collect())
    }

    pub(crate) fn delete(&self, name: &str) -> anyhow::Result<()> {
        self.wait(self.client.delete(&self.path(name)?))
    }

    fn path(&self, name: &str) -> anyhow::Result<Path> {
        Ok(Path::parse(format!("{}/{name}", self.prefix))?)
    }

    fn wait<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> anyhow::Result<T> {
        self.runtime.block_on(request).map_err(explain)
    }
}

/// One request for a small object, and a multipart upload for a large one.
struct Upload<'a> {
    bucket: &'a Bucket,
    path: Path,
    buffer: Vec<u8>,
    parts: Option<Box<dyn MultipartUpload>>,
    size: u64,
}

impl Upload<'_> {
    fn send_part(&mut self) -> anyhow::Result<()> {
        let parts = match &mut self.parts {
            Some(parts) => parts,
            none => none.insert(self.bucket.wait(self.bucket.client.put_multipart(&self.path))?),
        };
        self.bucket.wait(parts.put_part(std::mem::take(&mut self.buffer).into()))
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        let (bucket, rest) = (self.bucket, std::mem::take(&mut self.buffer).into());
        match &mut self.parts {
            None => bucket.wait(bucket.client.put(&self.path, rest)),
            Some(parts) => bucket.wait(parts.put_part(rest)).and_then(|()| bucket.wait(parts.complete())),
        }
        .map(drop)
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == PART_BYTES && !bytes.is_empty() {
            self.send_part().map_err(io::Error::other)?;
        }
        let count = bytes.len().min(PART_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..count]);
        self.size += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Download<'a> {
    runtime: &'a Runtime,
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    chunk: Bytes,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.runtime.block_on(self.chunks.next()) else { return Ok(0) };
            self.chunk = chunk.map_err(|error| io::Error::other(explain(error)))?;
        }
        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}
