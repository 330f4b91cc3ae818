//! Downloads and deletions of blobs.

use std::sync::Arc;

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
        let (size, file) =
            if is_push { self.storage.write(name, open).await? } else { self.storage.read(name, open).await? };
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

    pub(super) async fn delete_blob(&self, name: &Name, digest: Digest) -> Result<Response> {
        let collector = Arc::clone(&self.collector);
        let delete = move |repository: &Repository| {
            if repository.has_manifest(&digest)? {
                return Err(Code::BlobUnknown.error(format!("{digest} is a manifest; delete it under /manifests/")));
            }
            repository.blob(&digest)?.ok_or_else(|| Code::BlobUnknown.error(&digest))?;
            collector.blob_deleted(&repository.name, &digest);
            repository.unlink([&digest])
        };
        self.storage.write(name, delete).await?;
        Ok(response::empty(StatusCode::ACCEPTED, Vec::new()))
    }
}
