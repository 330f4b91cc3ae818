//! The manifest and the signature of a release.
//!
//! A release is a flat directory. Its signature covers [`CHECKSUMS`], which covers every other file.
//!
//! Architecture invariant: earlier releases read the manifest of later ones, so its fields are only added.

mod content;
mod manifest;
mod signature;

pub use content::Content;
pub use manifest::{Artifact, Manifest, PackageFormat, Server, check_step};
pub use signature::{Keys, Signed};

/// The [`Manifest`] in JSON.
pub const MANIFEST: &str = "release.json";
/// The digests of the files, as `sha256sum` prints them.
pub const CHECKSUMS: &str = "SHA256SUMS";
/// The ECDSA P-256 signature of [`CHECKSUMS`], as `openssl dgst -sha256 -sign` writes it.
pub const SIGNATURE: &str = "SHA256SUMS.sig";
/// The limit of each of the three files above.
pub const MAX_DESCRIPTION_BYTES: usize = 32 << 10;
/// Where a machine has the [`Keys`] that it trusts.
pub const KEY_FILE: &str = "/etc/corten/release-key.pem";

/// Why a release is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);
