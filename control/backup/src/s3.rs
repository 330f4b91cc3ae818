//! Snapshots in an S3 bucket.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::{Buf, Bytes};
use corten_base::Timestamp;
use corten_http::{Proxies, Trust};
use futures::StreamExt;
use futures::stream::BoxStream;
use jiff::SignedDuration;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientOptions, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig,
    StaticCredentialProvider,
};
use tokio::runtime::Runtime;

use crate::credentials;
use crate::destination::{Content, Listed, Verify};
use crate::name::{TEMPORARY_PREFIX, temporary_name};

/// Size of an upload's parts, and so of its buffer. S3 requires at least 5 MiB.
const PART_BYTES: usize = 8 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for one request. An interrupted download resumes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const STALL_TIMEOUT: Duration = Duration::from_secs(2 * 60);
/// With [`BACKOFF`], a request outlasts an outage of 8 s.
const MAX_RETRIES: usize = 8;
const BACKOFF: BackoffConfig =
    BackoffConfig { init_backoff: Duration::from_secs(1), max_backoff: Duration::from_secs(2), base: 2.0 };
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_hours(24);

/// How to reach S3.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Options {
    /// URL of the service. The default is `AWS_ENDPOINT_URL`, then Amazon S3.
    pub endpoint: Option<String>,
    /// The default is `AWS_REGION`, then `us-east-1`.
    pub region: Option<String>,
    /// A file with the access key. The default is `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
    pub credentials_file: Option<PathBuf>,
}

impl S3Options {
    /// Fails if there are no credentials.
    pub fn check(&self) -> anyhow::Result<()> {
        credentials::load(self.credentials_file.as_deref()).map(drop)
    }
}

pub(crate) struct Bucket {
    client: AmazonS3,
    prefix: Path,
    runtime: Runtime,
}

impl Bucket {
    pub(crate) fn open(bucket: &str, prefix: &str, options: &S3Options) -> anyhow::Result<Self> {
        // With explicit credentials, the client never asks an instance metadata service.
        let credentials = StaticCredentialProvider::new(credentials::load(options.credentials_file.as_deref())?);
        let endpoint = options.endpoint.clone().or_else(|| credentials::variable("AWS_ENDPOINT_URL"));
        let region = options.region.clone().or_else(|| credentials::variable("AWS_REGION"));
        let is_plain = endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
        let client = corten_http::client_builder(Trust::System.tls_config(&[]), Proxies::environment())
            .https_only(!is_plain)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .read_timeout(STALL_TIMEOUT)
            .build()?;
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_credentials(Arc::new(credentials))
            .with_allow_http(is_plain)
            .with_http_connector(Connector(HttpClient::new(client)))
            .with_retry(RetryConfig { max_retries: MAX_RETRIES, backoff: BACKOFF, ..RetryConfig::default() })
            .with_disable_bulk_delete(true);
        if let Some(endpoint) = endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        if let Some(region) = region {
            builder = builder.with_region(region);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self { client: builder.build().map_err(explain)?, prefix: Path::parse(prefix)?, runtime })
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

/// Makes `object_store` use our client instead of building its own.
#[derive(Debug)]
struct Connector(HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

/// The client's errors repeat their sources, so only the innermost cause is added.
fn explain(error: object_store::Error) -> anyhow::Error {
    let message = error.to_string();
    let cause = corten_http::causes(&error).last().map(ToString::to_string).unwrap_or_default();
    let message = if message.contains(&cause) { message } else { format!("{message}: {cause}") };
    anyhow!("{}", message.split_whitespace().collect::<Vec<_>>().join(" "))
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
