//! IDs and names of containers, volumes and networks.

use corten_base::Random;

/// Returns 64 random hex digits. The short form is never a number, because it serves as a host name.
pub(crate) fn generate(random: &Random) -> String {
    loop {
        let id = hex::encode([random.bytes16(), random.bytes16()].concat());
        if !short(&id).bytes().all(|byte| byte.is_ascii_digit()) {
            return id;
        }
    }
}

/// Returns the first 12 digits of an ID.
pub(crate) fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// The rule of [`is_valid_name`], for messages.
pub(crate) const NAME_CHARACTERS: &str = "[a-zA-Z0-9][a-zA-Z0-9_.-]";

/// Whether a container or volume may have this name. It is also a safe file name.
pub(crate) fn is_valid_name(name: &str) -> bool {
    (2..=255).contains(&name.len())
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

/// Returns the short form of a SHA-256 digest.
pub(crate) fn short_digest(digest: &str) -> &str {
    short(digest.trim_start_matches("sha256:"))
}
