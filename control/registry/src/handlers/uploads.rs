//! Blob uploads, monolithic, chunked and streamed, and cross-repository mounts.

use std::sync::Arc;

use corten_base::try_blocking;
use http::StatusCode;
use http::header::{CONTENT_RANGE, HeaderName, LOCATION, RANGE};
use tokio::time::Instant;

use super::{Handlers, Request};
use crate::Verb;
use crate::error::{Code, Error, Result};
use crate::names::{Digest, Name};
use crate::ranges;
use crate::repository::Repository;
use crate::response::{self, CONTENT_DIGEST, Response};
use crate::uploads::{Upload, UploadGuard};

const UPLOAD_UUID: HeaderName = HeaderName::from_static("docker-upload-uuid");
/// Data is hashed and written in blocks of at least this size.
const BUFFER_BYTES: usize = 256 << 10;

impl Handlers {
    pub(super) async fn start_upload(&self, name: &Name, mut request: Request<'_>) -> Result<Response> {
        if let Some(digest) = self.mount(name, &mut request).await? {
            self.release(name, None, std::slice::from_ref(&digest)).await?;
            return Ok(created(name, &digest));
        }
        request.parameter("digest-algorithm").as_deref().map_or(Ok(()), Digest::check_algorithm)?;
        let digest = digest_parameter(&request)?;
        let server = self.replica().map(|replica| replica.ledger.server());
        let upload = self.uploads.start(request.user, name, server, self.storage.blob_writer().await?).await?;
        let Some(digest) = digest else { return Ok(response::empty(StatusCode::ACCEPTED, progress(name, &upload))) };
        // The client does not know the ID of this upload, so it cannot continue it after a failure.
        let id = upload.id.clone();
        match self.append(name, upload, &mut request).await {
            Ok(complete) => self.commit(name, complete, digest).await,
            Err(error) => {
                if let Ok(mut failed) = self.uploads.lock(&id, request.owner(), name).await {
                    self.uploads.discard(&mut failed).await;
                }
                Err(error)
            }
        }
    }

    pub(super) async fn get_upload(&self, name: &Name, id: &str, request: Request<'_>) -> Result<Response> {
        let upload = self.uploads.lock(id, request.owner(), name).await?;
        Ok(response::empty(StatusCode::NO_CONTENT, progress(name, &upload)))
    }

    pub(super) async fn patch_upload(&self, name: &Name, id: &str, mut request: Request<'_>) -> Result<Response> {
        let upload = self.uploads.lock(id, request.owner(), name).await?;
        let upload = self.append(name, upload, &mut request).await?;
        Ok(response::empty(StatusCode::ACCEPTED, progress(name, &upload)))
    }

    pub(super) async fn finish_upload(&self, name: &Name, id: &str, mut request: Request<'_>) -> Result<Response> {
        let upload = self.uploads.lock(id, request.owner(), name).await?;
        let digest = digest_parameter(&request)?;
        let digest = digest.ok_or_else(|| Code::DigestInvalid.error("the parameter `digest` is missing"))?;
        let upload = self.append(name, upload, &mut request).await?;
        self.commit(name, upload, digest).await
    }

    pub(super) async fn cancel_upload(&self, name: &Name, id: &str, request: Request<'_>) -> Result<Response> {
        let mut upload = self.uploads.lock(id, request.owner(), name).await?;
        self.uploads.discard(&mut upload).await;
        Ok(response::empty(StatusCode::NO_CONTENT, Vec::new()))
    }

    /// Links a blob of the repository `from`, or else of any repository, if the request asks for that. A blob that the
    /// user may not read is treated like a missing one: the client uploads it.
    async fn mount(&self, name: &Name, request: &mut Request<'_>) -> Result<Option<Digest>> {
        let Some(digest) = request.parameter("mount").and_then(|digest| Digest::parse(&digest).ok()) else {
            return Ok(None);
        };
        let wanted = digest.clone();
        let has_blob = move |source: &Repository| Ok(source.blob(&wanted)?.is_some());
        let sources = match request.parameter("from").map(|source| Name::parse(&source)) {
            None => self.storage.repositories(has_blob).await?,
            Some(Ok(source)) => Vec::from_iter(self.storage.read(&source, has_blob).await?.then_some(source)),
            Some(Err(_)) => Vec::new(),
        };
        let may_read = |source: &Name| {
            request.user.authorize(Verb::Pull, source.as_str()).is_ok()
                && !self.hidden(source, request.user).contains(&digest)
        };
        let Some(source) = sources.into_iter().find(may_read) else { return Ok(None) };
        let (collector, grace) = (Arc::clone(&self.collector), self.limits.push_grace);
        let storage = Arc::clone(&self.storage);
        let link = move |repository: &Repository| -> Result<_> {
            storage.check_space()?;
            collector.keep(&repository.name, &digest, grace);
            Ok(repository.mount(&digest, &source)?.then_some(digest))
        };
        self.storage.write(name, link).await
    }

    /// Adds the request's body to an upload. After an interruption the client may ask for the size and continue.
    async fn append(&self, name: &Name, mut upload: UploadGuard, request: &mut Request<'_>) -> Result<UploadGuard> {
        let (start, max_bytes) = (upload.size(), self.limits.blob_bytes);
        let declared_end = request.content_length().map(|length| start.saturating_add(length));
        let end = match request.header(CONTENT_RANGE).map(ranges::chunk) {
            None => declared_end,
            Some(Some(range)) if range.start == start && declared_end.is_none_or(|end| end == range.end) => {
                Some(range.end)
            }
            Some(_) => {
                let why = format!("Content-Range must be FIRST-LAST, start at {start}, and match Content-Length");
                let error = Code::BlobUploadInvalid.error(why).with_status(StatusCode::RANGE_NOT_SATISFIABLE);
                return Err(error.with_headers(progress(name, &upload)));
            }
        };
        let (mut size, mut buffer) = (start, Vec::new());
        let error = loop {
            if size.max(end.unwrap_or(0)) > max_bytes {
                let why = format!("a blob may have at most {max_bytes} bytes");
                break Code::SizeInvalid.error(why).with_status(StatusCode::PAYLOAD_TOO_LARGE);
            }
            match request.next_chunk(self.limits.stall_timeout, Code::BlobUploadInvalid).await {
                Ok(Some(chunk)) => {
                    size += chunk.len() as u64;
                    buffer.extend_from_slice(&chunk);
                    if buffer.len() >= BUFFER_BYTES {
                        upload = self.write(upload, std::mem::take(&mut buffer)).await?;
                    }
                }
                Ok(None) if end.is_none_or(|end| end == size) => return self.write(upload, buffer).await,
                Ok(None) => {
                    break Code::SizeInvalid
                        .error(format!("the {} bytes received do not match Content-Range", size - start));
                }
                Err(interruption) => return self.write(upload, buffer).await.and(Err(interruption)),
            }
        };
        self.uploads.discard(&mut upload).await;
        Err(error)
    }

    /// Writes to the upload's file. A failure ends the upload.
    async fn write(&self, mut upload: UploadGuard, data: Vec<u8>) -> Result<UploadGuard> {
        let storage = Arc::clone(&self.storage);
        let uploads = Arc::clone(&self.uploads);
        upload.last_active = Instant::now();
        // The guard moves along, so that the next request waits for this write even if this request is cancelled.
        try_blocking(move || match upload.writer().and_then(|writer| storage.append(writer, &data)) {
            Ok(()) => Ok(upload),
            Err(error) => uploads.end(&mut upload).and(Err::<_, Error>(error)),
        })
        .await
    }

    /// Ends an upload, and links its blob if it has the expected digest.
    async fn commit(&self, name: &Name, mut upload: UploadGuard, digest: Digest) -> Result<Response> {
        let (writer, expected) = (self.uploads.end(&mut upload)?, digest.clone());
        // The slow part does not hold the repository's lock.
        let writer = try_blocking(move || -> Result<_> {
            expected.verify_written(&writer)?;
            writer.sync()?;
            Ok(writer)
        });
        let writer = writer.await?;
        self.release(name, None, std::slice::from_ref(&digest)).await?;
        let (response, collector, grace) =
            (created(name, &digest), Arc::clone(&self.collector), self.limits.push_grace);
        let link = move |repository: &Repository| {
            collector.keep(&repository.name, &digest, grace);
            repository.add_blob(&digest, writer)
        };
        self.storage.write(name, link).await?;
        Ok(response)
    }
}

fn digest_parameter(request: &Request<'_>) -> Result<Option<Digest>> {
    request.parameter("digest").as_deref().map(Digest::parse).transpose()
}

/// Returns the headers that describe an open upload. Locations are relative, so they do not depend on `Host`.
fn progress(name: &Name, upload: &Upload) -> Vec<(HeaderName, String)> {
    vec![
        (LOCATION, format!("/v2/{name}/blobs/uploads/{}", upload.id)),
        (RANGE, format!("0-{}", upload.size().saturating_sub(1))),
        (UPLOAD_UUID, upload.id.clone()),
    ]
}

fn created(name: &Name, digest: &Digest) -> Response {
    let headers = vec![(LOCATION, format!("/v2/{name}/blobs/{digest}")), (CONTENT_DIGEST, digest.to_string())];
    response::empty(StatusCode::CREATED, headers)
}
