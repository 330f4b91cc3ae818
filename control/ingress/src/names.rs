//! The names and keys with which the controller marks its objects.

pub(crate) const FIELD_MANAGER: &str = "corten-ingress";

pub(crate) fn hash(text: &str) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()))
}
