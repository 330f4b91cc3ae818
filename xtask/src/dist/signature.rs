//! Signs a release with openssl.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use corten_release::{CHECKSUMS, Keys, SIGNATURE};

use crate::run::output;

/// The publisher's key.
pub(super) struct Key {
    private: PathBuf,
    pub(super) public: Keys,
}

impl Key {
    /// Fails unless nodes can verify this key's signatures.
    pub(super) fn open(private: &Path) -> Result<Self> {
        let public = output(Command::new("openssl").args(["pkey", "-pubout", "-in"]).arg(private))
            .and_then(|pem| Ok(Keys::parse(pem.as_bytes())?))
            .with_context(|| format!("--key {} is not an ECDSA P-256 private key", private.display()))?;
        Ok(Self { private: private.to_owned(), public })
    }

    pub(super) fn sign(&self, release: &Path) -> Result<()> {
        let mut openssl = Command::new("openssl");
        openssl.args(["dgst", "-sha256", "-sign"]).arg(&self.private).args(["-out", SIGNATURE, CHECKSUMS]);
        output(openssl.current_dir(release)).map(drop)
    }
}

/// Writes a new private key for a test, and returns the path of its public key, which has the extension `pub`.
pub(crate) fn generate_key(private: &Path) -> Result<PathBuf> {
    let public = private.with_extension("pub");
    let algorithm = ["-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"];
    output(Command::new("openssl").arg("genpkey").args(algorithm).arg("-out").arg(private))?;
    output(Command::new("openssl").args(["pkey", "-pubout", "-in"]).arg(private).arg("-out").arg(&public))?;
    Ok(public)
}
