//! Leaf (serving and client) certificates and their renewal.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::Timestamp;
use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::authority::Authority;
use super::live::ReloadableCert;
use super::spec::CertSpec;
use super::{Credentials, PkiError, files};

/// A renewable leaf certificate.
pub(super) struct Leaf {
    file: Option<PathBuf>,
    spec: CertSpec,
    live: Arc<ReloadableCert>,
}

impl Leaf {
    /// Loads `<file>.crt` and `<file>.key`, or issues a new pair if they are missing, expiring or do not match `spec`.
    pub(super) fn load(
        dir: Option<&Path>,
        file: &str,
        spec: CertSpec,
        authority: &Authority,
        now: Timestamp,
    ) -> Result<Self, PkiError> {
        let file = dir.map(|dir| dir.join(file));
        let credentials = match load_if_valid(file.as_deref(), &spec, authority, now)? {
            Some(credentials) => credentials,
            None => issue_and_save(file.as_deref(), &spec, authority, now)?,
        };
        Ok(Self { file, spec, live: ReloadableCert::new(credentials)? })
    }

    /// Returns the current certificate and key.
    pub(super) fn credentials(&self) -> Credentials {
        self.live.credentials()
    }

    /// Replaces the certificate if `serial` returns a new serial number for its PEM.
    pub(super) fn reissue(
        &self,
        serial: &dyn Fn(&str) -> Option<[u8; 16]>,
        authority: &Authority,
        now: Timestamp,
    ) -> Result<bool, PkiError> {
        let mut spec = self.spec.clone();
        spec.serial = serial(&self.credentials().certificate);
        if spec.serial.is_some() {
            self.live.replace(issue_and_save(self.file.as_deref(), &spec, authority, now)?)?;
        }
        Ok(spec.serial.is_some())
    }

    /// A handle that follows renewals.
    pub(super) fn live(&self) -> Arc<ReloadableCert> {
        Arc::clone(&self.live)
    }

    /// Replaces the certificate if it is about to expire.
    pub(super) fn renew(&self, authority: &Authority, now: Timestamp) -> Result<bool, PkiError> {
        let current = self.credentials();
        let certificate = CertificateDer::from_pem_slice(current.certificate.as_bytes());
        let is_valid = match (certificate, KeyPair::from_pem(&current.key)) {
            (Ok(certificate), Ok(key)) => {
                self.spec.is_satisfied_by(&certificate, &key, authority.certificate(), now).unwrap_or(false)
            }
            _ => false,
        };
        if is_valid {
            return Ok(false);
        }
        let credentials = issue_and_save(self.file.as_deref(), &self.spec, authority, now)?;
        self.live.replace(credentials)?;
        Ok(true)
    }
}

fn load_if_valid(
    file: Option<&Path>,
    spec: &CertSpec,
    authority: &Authority,
    now: Timestamp,
) -> Result<Option<Credentials>, PkiError> {
    let Some(file) = file else { return Ok(None) };
    let (certificate_file, key_file) = (file.with_extension("crt"), file.with_extension("key"));
    let (Some(certificate), Some(key)) = (files::read(&certificate_file)?, files::read(&key_file)?) else {
        return Ok(None);
    };
    let damaged = |path: &Path, why: String| PkiError::Damaged { path: path.to_owned(), why };
    let der = CertificateDer::from_pem_slice(certificate.as_bytes())
        .map_err(|error| damaged(&certificate_file, error.to_string()))?;
    let pair = KeyPair::from_pem(&key).map_err(|error| damaged(&key_file, error.to_string()))?;
    let is_valid = spec
        .is_satisfied_by(&der, &pair, authority.certificate(), now)
        .map_err(|why| damaged(&certificate_file, why))?;
    Ok(is_valid.then_some(Credentials { certificate, key }))
}

fn issue_and_save(
    file: Option<&Path>,
    spec: &CertSpec,
    authority: &Authority,
    now: Timestamp,
) -> Result<Credentials, PkiError> {
    let credentials = authority.issue(spec, now)?;
    if let Some(file) = file {
        files::write(&file.with_extension("key"), &credentials.key)?;
        files::write(&file.with_extension("crt"), &credentials.certificate)?;
    }
    Ok(credentials)
}
