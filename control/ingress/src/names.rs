//! The names and keys with which the controller marks its objects.

pub(crate) const FIELD_MANAGER: &str = "corten-ingress";
/// Marks the Secrets of this controller, with the URL of the server that issued them.
pub(crate) const DIRECTORY_ANNOTATION: &str = "ingress.corten.dev/acme-directory";

pub(crate) fn hash(text: &str) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()))
}
