//! The names and keys with which the controller marks its objects.

pub(crate) const FIELD_MANAGER: &str = "corten-ingress";
/// Marks the Secrets of this controller, with the URL of the server that issued them.
pub(crate) const DIRECTORY_ANNOTATION: &str = "ingress.corten.dev/acme-directory";

/// Whether a name is safe in the path of a request to the API.
#[must_use]
pub fn is_object_name(name: &str) -> bool {
    let is_letter = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    name.len() <= 253 && name.starts_with(is_letter) && name.chars().all(|it| is_letter(it) || it == '-' || it == '.')
}

pub(crate) fn hash(text: &str) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()))
}
