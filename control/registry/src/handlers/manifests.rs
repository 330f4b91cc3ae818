//! Pulls, pushes and deletions of manifests and tags.

use std::sync::Arc;

use corten_base::try_blocking;
use corten_image::BlobWriter;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderName, LOCATION};

use super::{Handlers, Request, content_headers};
use crate::error::{Code, Error, Result};
use crate::manifest::Manifest;
use crate::names::{Digest, Name, Reference, Tag};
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
        let read = move |repository: &Repository| {
            let stored = repository.stored(&reference)?.ok_or_else(|| unknown(repository, &reference))?;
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
        let writer = self.receive_manifest(&mut request).await?;
        let content_type = request.header(CONTENT_TYPE).unwrap_or_default().to_owned();
        let collector = Arc::clone(&self.collector);
        let grace = self.limits.delete_grace;
        let put = move |repository: &Repository| -> Result<_> {
            let name = &repository.name;
            let content = std::fs::read(writer.path())?;
            Manifest::check_complexity(&content)?;
            let digest = match reference {
                Reference::Tag(tag) => {
                    tags.push(tag);
                    Digest::of(&content)
                }
                Reference::Digest(digest) => digest.verify_content(content.as_slice()).map(|()| digest)?,
            };
            let manifest = Manifest::parse(&content_type, &content)?;
            check_references(repository, &manifest)?;
            // In case the content is stored, but not its record.
            collector.keep(name, &digest, grace);
            repository.put_manifest(&digest, manifest.media_type, writer, &tags)?;
            collector.manifest_pushed(name, &digest, &manifest);
            Ok((digest, manifest.subject))
        };
        let (digest, subject) = self.storage.with_manifests(name, put).await?;
        headers.extend([(LOCATION, format!("/v2/{name}/manifests/{digest}")), (CONTENT_DIGEST, digest.to_string())]);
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
        self.storage.with_manifests(name, delete).await?;
        Ok(response::empty(StatusCode::ACCEPTED, Vec::new()))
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
fn check_references(repository: &Repository, manifest: &Manifest) -> Result<()> {
    let missing = |digest| Code::ManifestBlobUnknown.error(format!("push {digest} to {} first", repository.name));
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

fn unknown(Repository { name, .. }: &Repository, reference: &Reference) -> Error {
    Code::ManifestUnknown.error(match reference {
        Reference::Tag(tag) => format!("{name}:{}", tag.as_str()),
        Reference::Digest(digest) => format!("{name}@{digest}"),
    })
}
