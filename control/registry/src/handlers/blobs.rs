//! Downloads and deletions of blobs.

use std::sync::Arc;

use futures::StreamExt;
use http::header::{ACCEPT_RANGES, CONTENT_RANGE, CONTENT_TYPE, IF_RANGE, RANGE};
use http::{Method, StatusCode};

use super::{Handlers, Request, content_headers};
use crate::Verb;
use crate::error::{Code, Result};
use crate::names::{Digest, Name};
use crate::ranges::{self, Requested};
use crate::repository::Repository;
use crate::response::{self, Response};

impl Handlers {
    pub(super) async fn get_blob(&self, name: &Name, digest: Digest, request: Request<'_>) -> Result<Response> {
        // A client that finds a blob this way leaves it out of its push, so it must stay until the manifest arrives.
        let is_push = request.head.method == Method::HEAD && request.user.authorize(Verb::Push, name.as_str()).is_ok();
        let (wanted, collector, grace) = (digest.clone(), Arc::clone(&self.collector), self.limits.push_grace);
        let open = move |repository: &Repository| -> Result<_> {
            let file = repository.blob(&wanted)?.ok_or_else(|| Code::BlobUnknown.error(&wanted))?;
            if is_push {
                collector.keep(&repository.name, &wanted, grace);
            }
            Ok((file.metadata()?.len(), file))
        };
        let opened = if is_push { self.storage.write(name, open).await } else { self.storage.read(name, open).await };
        let (size, file) = match (opened, self.replica_for(&request)) {
            (Err(error), Some(replica)) if error.code == Code::BlobUnknown => {
                return replica.ask_all(request.user.name(), request.head).next().await.ok_or(error);
            }
            (opened, _) => opened?,
        };
        let mut headers = content_headers(&digest);
        if request.has_cached(&digest) {
            return Ok(response::empty(StatusCode::NOT_MODIFIED, headers));
        }
        headers.extend([(CONTENT_TYPE, "application/octet-stream".to_owned()), (ACCEPT_RANGES, "bytes".to_owned())]);
        let is_same = request.header(IF_RANGE).is_none_or(|tag| tag.trim_matches('"') == digest.as_str());
        match ranges::requested(request.header(RANGE).filter(|_| is_same), size) {
            Requested::All => Ok(response::file(StatusCode::OK, headers, file, 0..size)),
            Requested::Part(part) => {
                headers.push((CONTENT_RANGE, format!("bytes {}-{}/{size}", part.start, part.end - 1)));
                Ok(response::file(StatusCode::PARTIAL_CONTENT, headers, file, part))
            }
            Requested::Unsatisfiable => Err(Code::SizeInvalid
                .error(format!("the range is not within the blob's {size} bytes"))
                .with_status(StatusCode::RANGE_NOT_SATISFIABLE)
                .with_headers([(CONTENT_RANGE, format!("bytes */{size}"))])),
        }
    }

    pub(super) async fn delete_blob(&self, name: &Name, digest: Digest, request: Request<'_>) -> Result<Response> {
        let collector = Arc::clone(&self.collector);
        let delete = move |repository: &Repository| {
            if repository.has_manifest(&digest)? {
                return Err(Code::BlobUnknown.error(format!("{digest} is a manifest; delete it under /manifests/")));
            }
            repository.blob(&digest)?.ok_or_else(|| Code::BlobUnknown.error(&digest))?;
            collector.blob_deleted(&repository.name, &digest);
            repository.unlink([&digest])
        };
        let responses = self.replica_for(&request).map(|replica| replica.ask_all(request.user.name(), request.head));
        let elsewhere = async {
            let Some(mut responses) = responses else { return false };
            let mut is_deleted = false;
            while let Some(response) = responses.next().await {
                is_deleted |= response.status() == StatusCode::ACCEPTED;
            }
            is_deleted
        };
        match futures::join!(self.storage.write(name, delete), elsewhere) {
            (Err(error), true) if error.code == Code::BlobUnknown => {}
            (deleted, _) => deleted?,
        }
        // This server may no longer hold the manifests that refer to it.
        if let Some(replica) = self.replica() {
            replica.invalidate(name).await;
        }
        Ok(response::empty(StatusCode::ACCEPTED, Vec::new()))
    }
}
