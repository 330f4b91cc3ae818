//! Pulls, pushes and deletions of manifests and tags.

use std::sync::Arc;

use corten_base::try_blocking;
use corten_image::BlobWriter;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderName, LOCATION, WARNING};

use super::{Handlers, Request, content_headers};
use crate::cluster::Replica;
use crate::error::{Code, Error, Result};
use crate::manifest::Manifest;
use crate::names::{Digest, Name, Reference, Tag};
use crate::orphans::Hidden;
use crate::repository::{Repository, Stored};
use crate::response::{self, CONTENT_DIGEST, Response};

const SUBJECT: HeaderName = HeaderName::from_static("oci-subject");
const TAG: HeaderName = HeaderName::from_static("oci-tag");
const MAX_TAG_PARAMETERS: usize = 100;

impl Handlers {
    pub(super) async fn get_manifest(
        &self,
        name: &Name,
        reference: Reference,
        request: Request<'_>,
    ) -> Result<Response> {
        let is_held = match self.replica_for(&request) {
            Some(replica) => replica.catch_up(name).await? && replica.check_holders(name, &reference)?,
            None => false,
        };
        let read = move |repository: &Repository| {
            let stored = repository.stored(&reference)?.ok_or_else(|| match is_held {
                true => Code::Unavailable.error("this server cannot get the manifest from the others; try again"),
                false => unknown(&repository.name, &reference),
            })?;
            Ok((stored.file.metadata()?.len(), stored))
        };
        let (size, Stored { digest, media_type, file }) = self.storage.read(name, read).await?;
        let mut headers = content_headers(&digest);
        if request.has_cached(&digest) {
            return Ok(response::empty(StatusCode::NOT_MODIFIED, headers));
        }
        headers.push((CONTENT_TYPE, media_type));
        Ok(response::file(StatusCode::OK, headers, file, 0..size))
    }

    pub(super) async fn put_manifest(
        &self,
        name: &Name,
        reference: Reference,
        mut request: Request<'_>,
    ) -> Result<Response> {
        let mut tags = tag_parameters(&request)?;
        let mut headers: Vec<_> = tags.iter().map(|tag| (TAG, tag.as_str().to_owned())).collect();
        if let Reference::Tag(tag) = &reference {
            tags.push(tag.clone());
        }
        let writer = self.receive_manifest(&mut request).await?;
        let content_type = request.header(CONTENT_TYPE).unwrap_or_default().to_owned();
        let replica = self.replica();
        if let Some(replica) = replica {
            self.gather_blobs(replica, name, &content_type, &writer).await?;
        }
        // The store orders the tags of a replicated registry.
        let local_tags = if replica.is_some() { Vec::new() } else { tags.clone() };
        let collector = Arc::clone(&self.collector);
        let grace = self.limits.delete_grace;
        let hidden = self.hidden(name, request.user);
        let recorded = self.hidden_unless(name, || Some(Vec::new()));
        let put = move |repository: &Repository| -> Result<_> {
            let name = &repository.name;
            let content = std::fs::read(writer.path())?;
            Manifest::check_complexity(&content)?;
            let digest = match reference {
                Reference::Tag(_) => Digest::of(&content),
                Reference::Digest(digest) => digest.verify_content(content.as_slice()).map(|()| digest)?,
            };
            let manifest = Manifest::parse(&content_type, &content)?;
            check_references(repository, &manifest, &hidden)?;
            // In case the content is stored, but not its record.
            collector.keep(name, &digest, grace);
            repository.put_manifest(&digest, manifest.media_type, writer, &local_tags)?;
            collector.manifest_pushed(name, &digest, &manifest);
            let orphans: Vec<_> = manifest.required_blobs.into_iter().filter(|blob| recorded.contains(blob)).collect();
            Ok((digest, (manifest.subject, orphans)))
        };
        let store = self.storage.with_manifests(name, put);
        let (digest, (subject, orphans)) = match replica {
            Some(replica) => replica.lock(name).await?.push(&tags, store).await?,
            None => store.await?,
        };
        self.release(name, Some(&digest), &orphans).await?;
        match (replica, self.replica()) {
            (Some(replica), _) => {
                if let Err(error) = replica.replicate(name, &digest).await {
                    tracing::warn!(repository = %name, error = error.message, "a pushed image has too few copies");
                    let text = format!("the image has too few copies for now: {}", error.message);
                    headers.push((WARNING, format!("299 - \"{}\"", text.escape_default())));
                }
            }
            // A second server has joined meanwhile.
            (None, Some(replica)) => replica.invalidate(name).await,
            (None, None) => {}
        }
        headers.extend([(LOCATION, format!("/v2/{name}/manifests/{digest}")), (CONTENT_DIGEST, digest.to_string())]);
        headers.extend(subject.map(|subject| (SUBJECT, subject.to_string())));
        Ok(response::empty(StatusCode::CREATED, headers))
    }

    /// Deletes a tag, or a manifest with all its tags.
    pub(super) async fn delete_manifest(&self, name: &Name, reference: Reference) -> Result<Response> {
        let (collector, grace) = (Arc::clone(&self.collector), self.limits.delete_grace);
        let mut mirror = None;
        let mut was_recorded = false;
        if let Some(replica) = self.replica() {
            was_recorded = mirror.insert(replica.lock(name).await?).delete(&reference).await?;
        }
        let delete = move |repository: &Repository| match &reference {
            Reference::Tag(tag) if repository.remove_tag(tag)? => Ok(()),
            Reference::Digest(digest) if repository.has_manifest(digest)? => {
                let manifest = repository.delete_manifest(digest)?;
                collector.manifest_deleted(&repository.name, digest, manifest, grace);
                Ok(())
            }
            _ if was_recorded => Ok(()),
            _ => Err(unknown(&repository.name, &reference)),
        };
        self.storage.with_manifests(name, delete).await?;
        Ok(response::empty(StatusCode::ACCEPTED, Vec::new()))
    }

    pub(super) async fn copy_manifest(&self, name: &Name, digest: &Digest, request: Request<'_>) -> Result<Response> {
        if request.forwarded_for.is_none() {
            return Err(Code::Denied.error("only the cluster's servers request copies"));
        }
        let replica = self.replica().ok_or_else(|| Code::Unavailable.error("this server is still catching up"))?;
        replica.copy(name, digest).await?;
        Ok(response::empty(StatusCode::CREATED, Vec::new()))
    }

    /// Fetches the blobs of a new manifest that were uploaded to other servers. The push reports what is wrong with it.
    async fn gather_blobs(
        &self,
        replica: &Replica,
        name: &Name,
        content_type: &str,
        writer: &BlobWriter,
    ) -> Result<()> {
        let path = writer.path().to_owned();
        let content_type = content_type.to_owned();
        let parse = move |_: &Repository| {
            let content = std::fs::read(path)?;
            Manifest::check_complexity(&content)?;
            Ok(Manifest::parse(&content_type, &content).map(|manifest| manifest.required_blobs).unwrap_or_default())
        };
        let peers = replica.peers();
        for blob in self.storage.with_manifests(name, parse).await? {
            if !replica.fetch_blob(&peers, name, &blob).await? {
                break;
            }
        }
        Ok(())
    }

    /// Writes the body to a temporary file, so that slow and waiting requests hold no memory.
    async fn receive_manifest(&self, request: &mut Request<'_>) -> Result<BlobWriter> {
        let mut writer = self.storage.blob_writer().await?;
        let max_bytes = self.limits.manifest_bytes;
        let mut size = 0;
        while let Some(chunk) = request.next_chunk(self.limits.stall_timeout, Code::ManifestInvalid).await? {
            size += chunk.len();
            if size > max_bytes {
                let why = format!("it may have at most {max_bytes} bytes");
                return Err(Code::ManifestInvalid.error(why).with_status(StatusCode::PAYLOAD_TOO_LARGE));
            }
            let storage = Arc::clone(&self.storage);
            writer = try_blocking(move || storage.append(&mut writer, &chunk).map(|()| writer)).await?;
        }
        Ok(writer)
    }
}

/// Parses the `tag` parameters of a push. They are the only way to tag a manifest whose digest is not SHA-256.
fn tag_parameters(request: &Request<'_>) -> Result<Vec<Tag>> {
    let tags = request.parameters("tag");
    if tags.len() > MAX_TAG_PARAMETERS {
        let why = format!("a request may set at most {MAX_TAG_PARAMETERS} tags");
        return Err(Code::ManifestInvalid.error(why).with_status(StatusCode::URI_TOO_LONG));
    }
    tags.iter().map(|tag| Tag::parse(tag).ok_or_else(|| Tag::invalid(tag))).collect()
}

/// Fails unless the repository has all that a manifest requires. The subject may be pushed later.
fn check_references(repository: &Repository, manifest: &Manifest, hidden: &Hidden) -> Result<()> {
    let missing = |digest| Code::ManifestBlobUnknown.error(format!("push {digest} to {} first", repository.name));
    if let Some(digest) = manifest.blobs.iter().chain(&manifest.children).find(|digest| hidden.contains(digest)) {
        return Err(missing(digest));
    }
    for digest in &manifest.required_blobs {
        repository.blob(digest)?.ok_or_else(|| missing(digest))?;
    }
    for digest in &manifest.children {
        if !repository.has_manifest(digest)? {
            return Err(missing(digest));
        }
    }
    Ok(())
}

fn unknown(name: &Name, reference: &Reference) -> Error {
    Code::ManifestUnknown.error(match reference {
        Reference::Tag(tag) => format!("{name}:{}", tag.as_str()),
        Reference::Digest(digest) => format!("{name}@{digest}"),
    })
}
