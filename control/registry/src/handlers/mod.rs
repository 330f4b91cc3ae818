//! Handlers of authorized requests, one module per kind of resource.

mod blobs;
mod lists;
mod manifests;
mod orphans;
mod uploads;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_LENGTH, ETAG, HeaderName, IF_NONE_MATCH};
use http::request::Parts;
use http_body_util::BodyExt;
use tokio::sync::Semaphore;

use crate::cluster::Replica;
use crate::collector::Collector;
use crate::error::{Code, Result};
use crate::names::{Digest, Name};
use crate::response::{CONTENT_DIGEST, Response};
use crate::route::Operation;
use crate::storage::Storage;
use crate::uploads::{Uploads, server_of_upload};
use crate::{Incoming, Limits, User};

/// The state that handlers share.
pub(crate) struct Handlers {
    pub(crate) storage: Arc<Storage>,
    /// The cluster's store.
    pub(crate) store: Option<corten_store::Store>,
    pub(crate) collector: Arc<Collector>,
    /// Use it through [`Self::replica`].
    pub(crate) replica: Option<Arc<Replica>>,
    pub(crate) uploads: Arc<Uploads>,
    /// One permit for each byte of the large lists that are being sent.
    pub(crate) list_bytes: Arc<Semaphore>,
    pub(crate) limits: Limits,
}

pub(crate) struct Request<'a> {
    pub(crate) user: &'a dyn User,
    /// Set if another server sent it: the user for whom that server acts, or empty.
    pub(crate) forwarded_for: Option<String>,
    pub(crate) head: &'a Parts,
    pub(crate) body: &'a mut Incoming,
}

impl Handlers {
    pub(crate) async fn repository(&self, name: &Name, operation: Operation, request: Request<'_>) -> Result<Response> {
        if let Some(replica) = self.replica_for(&request) {
            let server = operation.upload().and_then(server_of_upload);
            if let Some(server) = server.filter(|server| replica.peers().iter().any(|peer| peer == server)) {
                return replica.forward(server, request.user.name(), request.head, std::mem::take(request.body)).await;
            }
            if matches!(operation, Operation::ListTags | Operation::ListReferrers(_) | Operation::ListManifests) {
                replica.catch_up(name).await?;
            }
        }
        if let Operation::GetManifest(reference) | Operation::DeleteManifest(reference) = &operation
            && self.is_manifest_hidden(name, reference, request.user).await?
        {
            let why = format!("{} of {name} belongs to a deleted namespace; push it again", reference.as_str());
            return Err(Code::ManifestUnknown.error(why));
        }
        match operation {
            Operation::GetBlob(digest) | Operation::DeleteBlob(digest)
                if self.hidden(name, request.user).contains(&digest) =>
            {
                Err(Code::BlobUnknown.error(digest))
            }
            Operation::GetBlob(digest) => self.get_blob(name, digest, request).await,
            Operation::DeleteBlob(digest) => self.delete_blob(name, digest, request).await,
            Operation::StartUpload => self.start_upload(name, request).await,
            Operation::GetUpload(id) => self.get_upload(name, &id, request).await,
            Operation::PatchUpload(id) => self.patch_upload(name, &id, request).await,
            Operation::FinishUpload(id) => self.finish_upload(name, &id, request).await,
            Operation::CancelUpload(id) => self.cancel_upload(name, &id, request).await,
            Operation::GetManifest(reference) => self.get_manifest(name, reference, request).await,
            Operation::PutManifest(reference) => self.put_manifest(name, reference, request).await,
            Operation::DeleteManifest(reference) => self.delete_manifest(name, reference).await,
            Operation::ListTags => self.list_tags(name, request).await,
            Operation::ListReferrers(subject) => self.list_referrers(name, subject, request).await,
            Operation::ListManifests => self.list_manifests(name, request).await,
            Operation::CopyManifest(digest) => self.copy_manifest(name, &digest, request).await,
        }
    }

    /// Returns this server's part of the registry, if that is replicated.
    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.replica.as_deref().filter(|replica| replica.ledger.is_active())
    }

    /// Like [`Self::replica`], but `None` for a request of another server, which concerns only this server's disk.
    fn replica_for(&self, request: &Request<'_>) -> Option<&Replica> {
        self.replica().filter(|_| request.forwarded_for.is_none())
    }

    /// Brings a repository on this server up to date with the others.
    pub(crate) async fn catch_up(&self, name: &Name) -> Result<()> {
        let Some(replica) = self.replica() else { return Ok(()) };
        replica.catch_up(name).await.map(drop)
    }

    /// Brings all repositories on this server up to date with the others.
    pub(crate) async fn catch_up_all(&self) -> Result<()> {
        let Some(replica) = self.replica() else { return Ok(()) };
        replica.catch_up_all().await
    }
}

impl Request<'_> {
    /// Returns the user whose uploads it may continue.
    fn owner(&self) -> &str {
        self.forwarded_for.as_deref().unwrap_or(self.user.name())
    }

    fn header(&self, name: HeaderName) -> Option<&str> {
        self.head.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// Returns a query parameter, unless it is missing or empty.
    fn parameter(&self, name: &str) -> Option<String> {
        self.parameters(name).into_iter().find(|value| !value.is_empty())
    }

    /// Returns all values of a query parameter.
    fn parameters(&self, name: &str) -> Vec<String> {
        let pairs = url::form_urlencoded::parse(self.head.uri.query().unwrap_or_default().as_bytes());
        pairs.filter(|(key, _)| key == name).map(|(_, value)| value.into_owned()).collect()
    }

    fn content_length(&self) -> Option<u64> {
        self.header(CONTENT_LENGTH)?.parse().ok()
    }

    /// Whether the client says that it has this content.
    fn has_cached(&self, digest: &Digest) -> bool {
        let mut tags = self.header(IF_NONE_MATCH).unwrap_or_default().split(',');
        tags.any(|tag| tag.trim().trim_start_matches("W/").trim_matches('"') == digest.as_str())
    }

    /// Returns the next part of the body. A failure has the given code.
    async fn next_chunk(&mut self, timeout: Duration, code: Code) -> Result<Option<Bytes>> {
        let stalled = |_| code.error(format!("no data for {timeout:?}")).with_status(StatusCode::REQUEST_TIMEOUT);
        let frame = tokio::time::timeout(timeout, self.body.frame()).await.map_err(stalled)?;
        let frame = frame.transpose().map_err(|error| code.error(format!("cannot read the request: {error}")))?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}

/// Returns the headers that identify content.
fn content_headers(digest: &Digest) -> Vec<(HeaderName, String)> {
    vec![(CONTENT_DIGEST, digest.to_string()), (ETAG, format!("\"{digest}\""))]
}
