//! Digests, media types and size limits of the content of registries.

use sha2::{Digest, Sha256};

use crate::error::{Error, Result};

/// Limit for a downloaded manifest, index or config.
pub const MAX_PULLED_DOCUMENT_BYTES: u64 = 4 << 20;
/// Limit for JSON documents, which are read into memory.
pub const MAX_DOCUMENT_BYTES: u64 = 16 << 20;
/// The media type of an index.
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// The error message for a legacy manifest.
pub const SCHEMA_1: &str = "Docker schema 1 manifests are not supported: push the image again with a current tool";

/// The hexadecimal part of a digest, which is safe to use in paths and URLs.
pub fn digest_hex(digest: &str) -> Result<&str> {
    digest
        .strip_prefix("sha256:")
        .filter(|hex| hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .ok_or_else(|| Error::invalid(format!("digest {digest:?}"), "only sha256 with 64 hex digits is supported"))
}

/// Returns `sha256:<hex>`.
pub fn digest_of(content: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

/// Returns the media type of a manifest or index, which need not state it.
pub fn media_type(document: &serde_json::Value) -> &str {
    let default = if document["manifests"].is_array() { OCI_INDEX } else { OCI_MANIFEST };
    document["mediaType"].as_str().unwrap_or(default)
}
