//! Short identifiers.

/// Returns a short identifier for a text.
pub(crate) fn short_hash(text: &str) -> String {
    hex::encode(&ring::digest::digest(&ring::digest::SHA256, text.as_bytes()).as_ref()[..5])
}
