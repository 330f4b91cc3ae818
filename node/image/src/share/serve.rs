//! Responds to other nodes' requests for imported images. The caller authenticates them and sends the response.

use std::fs::File;
use std::io::{Seek, SeekFrom};

use corten_distribution::{Error, ImageRef, Result};
use serde_json::Value;

use super::{DIGEST_HEADER, PENDING_HEADER, PLATFORM_HEADER, TIME_HEADER};
use crate::catalog::Catalog;
use crate::manifest;
use crate::platform::Platform;
use crate::store::ImageStore;

/// An HTTP response to another node.
#[derive(Debug)]
pub struct PeerResponse {
    /// Status code.
    pub status: u16,
    /// Headers other than `Content-Length`.
    pub headers: Vec<(&'static str, String)>,
    /// A file positioned at the first byte to send, and the number of bytes.
    pub body: Option<(File, u64)>,
}

impl PeerResponse {
    fn empty(status: u16) -> Self {
        Self { status, headers: Vec::new(), body: None }
    }
}

impl ImageStore {
    /// Responds to a GET or HEAD request. `target` is the path and query from `/v2/` on, and `range` is the `Range`
    /// header. Content that was not imported gets the same 404 as content that does not exist.
    pub fn respond(&self, target: &str, range: Option<&str>) -> Result<PeerResponse> {
        let found = match parse_target(target) {
            Some(("manifests", reference)) => manifest_response(&self.catalog, &reference)?,
            Some(("blobs", reference)) => match reference.digest() {
                Some(digest) if self.catalog.shared_blobs()?.contains(digest) => {
                    Some(blob_response(&self.catalog, digest, range)?)
                }
                _ => None,
            },
            _ => None,
        };
        Ok(found.unwrap_or_else(|| PeerResponse::empty(404)))
    }
}

fn manifest_response(catalog: &Catalog, reference: &ImageRef) -> Result<Option<PeerResponse>> {
    let Some((offer, target)) = catalog.offer(reference)? else { return Ok(None) };
    let platform: Platform = manifest::parse("image config", &catalog.blobs.read(&target.config)?)?;
    let document: Value = manifest::parse("manifest", &catalog.blobs.read(&offer.digest)?)?;
    let media_type = corten_distribution::media_type(&document);
    let mut response = blob_response(catalog, &offer.digest, None)?;
    response.headers.extend([
        ("content-type", media_type.escape_default().to_string()),
        (TIME_HEADER, offer.time.to_string()),
        (PENDING_HEADER, target.is_pending().to_string()),
        (PLATFORM_HEADER, platform.to_string()),
    ]);
    Ok(Some(response))
}

fn blob_response(catalog: &Catalog, digest: &str, range: Option<&str>) -> Result<PeerResponse> {
    let (mut file, path) = (catalog.blobs.open_blob(digest)?, catalog.blobs.path(digest)?);
    let size = file.metadata().map_err(Error::io("read", &path))?.len();
    let mut headers = vec![(DIGEST_HEADER, digest.to_owned())];
    // A resumed download sends `bytes=N-`. RFC 9110 lets a server ignore the other forms.
    let start = range.and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse::<u64>().ok());
    match start {
        None => Ok(PeerResponse { status: 200, headers, body: Some((file, size)) }),
        Some(start) if start >= size => Ok(PeerResponse::empty(416)),
        Some(start) => {
            file.seek(SeekFrom::Start(start)).map_err(Error::io("read", path))?;
            headers.push(("content-range", format!("bytes {start}-{}/{size}", size - 1)));
            Ok(PeerResponse { status: 206, headers, body: Some((file, size - start)) })
        }
    }
}

/// Splits `/v2/REPOSITORY/COLLECTION/VERSION?ns=REGISTRY` into the collection and a reference.
fn parse_target(target: &str) -> Option<(&str, ImageRef)> {
    let (path, query) = target.strip_prefix("/v2/")?.split_once('?')?;
    let (_, registry) = url::form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "ns")?;
    let (path, version) = path.rsplit_once('/')?;
    let (repository, collection) = path.rsplit_once('/')?;
    let separator = if version.contains(':') { '@' } else { ':' };
    Some((collection, format!("{registry}/{repository}{separator}{version}").parse().ok()?))
}
