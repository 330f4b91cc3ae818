//! Pulls, pushes and deletions of manifests and tags.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderName, LOCATION};

use super::{Handlers, Request, content_headers};
use crate::error::{Code, Error, Result};
use crate::manifest::Manifest;
use crate::names::{Digest, Name, Reference};
use crate::repository::{Repository, Stored};
use crate::response::{self, CONTENT_DIGEST, Response};

const SUBJECT: HeaderName = HeaderName::from_static("oci-subject");

impl Handlers {
    pub(super) async fn get_manifest(
        &self,
        name: &Name,
        reference: Reference,
        request: Request<'_>,
    ) -> Result<Response> {
        let read = move |repository: &Repository| {
            repository.stored(&reference)?.ok_or_else(|| unknown(repository, &reference))
        };
        let Stored { digest, media_type, content } = self.storage.read(name, read).await?;
        let mut headers = content_headers(&digest);
        if request.has_cached(&digest) {
            return Ok(response::empty(StatusCode::NOT_MODIFIED, headers));
        }
        headers.push((CONTENT_TYPE, media_type));
        Ok(response::bytes(StatusCode::OK, headers, content.into()))
    }

    pub(super) async fn put_manifest(
        &self,
        name: &Name,
        reference: Reference,
        mut request: Request<'_>,
    ) -> Result<Response> {
        let content = self.read_manifest(&mut request).await?;
        let content_type = request.header(CONTENT_TYPE).unwrap_or_default().to_owned();
        let (storage, collector, limits) =
            (Arc::clone(&self.storage), Arc::clone(&self.collector), self.limits.clone());
        let put = move |repository: &Repository| -> Result<_> {
            let (name, digest) = (&repository.name, Digest::of(&content));
            let tag = match &reference {
                Reference::Tag(tag) => Some(tag),
                Reference::Digest(expected) => {
                    expected.check_algorithm().and_then(|()| expected.verify(digest.as_str()))?;
                    None
                }
            };
            let manifest = Manifest::parse(&content_type, &content)?;
            check_references(repository, &manifest)?;
            storage.check_space(content.len() as u64, limits.min_free_bytes)?;
            // In case the content is stored, but not its record.
            collector.keep(name, &digest, limits.delete_grace);
            let stored = Stored { digest, media_type: manifest.media_type.to_owned(), content };
            repository.put_manifest(&stored, tag)?;
            collector.manifest_pushed(name, &stored.digest, &manifest);
            Ok((stored.digest, manifest.subject))
        };
        let (digest, subject) = self.storage.write(name, put).await?;
        let mut headers =
            vec![(LOCATION, format!("/v2/{name}/manifests/{digest}")), (CONTENT_DIGEST, digest.to_string())];
        headers.extend(subject.map(|subject| (SUBJECT, subject.to_string())));
        Ok(response::empty(StatusCode::CREATED, headers))
    }

    /// Deletes a tag, or a manifest with all its tags.
    pub(super) async fn delete_manifest(&self, name: &Name, reference: Reference) -> Result<Response> {
        let (collector, grace) = (Arc::clone(&self.collector), self.limits.delete_grace);
        let delete = move |repository: &Repository| match &reference {
            Reference::Tag(tag) if repository.remove_tag(tag)? => Ok(()),
            Reference::Digest(digest) if repository.has_manifest(digest)? => {
                let manifest = repository.manifest(digest).ok().flatten();
                for tag in repository.tags_by_manifest()?.remove(digest).unwrap_or_default() {
                    repository.remove_tag(&tag)?;
                }
                repository.remove_manifest(digest)?;
                collector.manifest_deleted(&repository.name, digest, manifest, grace);
                Ok(())
            }
            _ => Err(unknown(repository, &reference)),
        };
        self.storage.write(name, delete).await?;
        Ok(response::empty(StatusCode::ACCEPTED, Vec::new()))
    }

    async fn read_manifest(&self, request: &mut Request<'_>) -> Result<Vec<u8>> {
        let (mut content, max_bytes) = (Vec::new(), self.limits.manifest_bytes);
        while let Some(chunk) = request.next_chunk(self.limits.stall_timeout, Code::ManifestInvalid).await? {
            if content.len() + chunk.len() > max_bytes {
                let why = format!("it may have at most {max_bytes} bytes");
                return Err(Code::ManifestInvalid.error(why).with_status(StatusCode::PAYLOAD_TOO_LARGE));
            }
            content.extend_from_slice(&chunk);
        }
        Ok(content)
    }
}

/// Fails unless the repository has all that a manifest refers to. The subject may be pushed later.
fn check_references(repository: &Repository, manifest: &Manifest) -> Result<()> {
    let missing = |digest| Code::ManifestBlobUnknown.error(format!("push {digest} to {} first", repository.name));
    for digest in manifest.blobs.iter().collect::<BTreeSet<_>>() {
        repository.blob(digest)?.ok_or_else(|| missing(digest))?;
    }
    for digest in &manifest.children {
        if !repository.has_manifest(digest)? {
            return Err(missing(digest));
        }
    }
    Ok(())
}

fn unknown(Repository { name, .. }: &Repository, reference: &Reference) -> Error {
    Code::ManifestUnknown.error(match reference {
        Reference::Tag(tag) => format!("{name}:{}", tag.as_str()),
        Reference::Digest(digest) => format!("{name}@{digest}"),
    })
}
