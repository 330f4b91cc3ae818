//! A server's keys during and after a rotation of the CA.
//!
//! Invariant: once [`ROTATION_FILE`] exists, the [`SHARED_FILES`] derive from it at every start. One rename therefore
//! moves a server from a phase to the next.

mod seal;

use std::path::Path;

use corten_base::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::authority::{self, Authority};
use super::{ClusterCa, PkiError, ROTATION_FILE, SHARED_FILES, bundle, files};

const VERSION: u32 = 1;
/// A client can verify the servers with a CA that is this many rotations old.
const MAX_CROSS_CERTIFICATES: usize = 3;

/// The keys that a server accepts and uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum KeyPhase {
    /// It accepts both, and signs with the old ones.
    Trust,
    /// It accepts both, and signs with the new ones.
    Issue,
    /// It has only the new ones.
    Retire,
}

/// The content of the [`SHARED_FILES`], as PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Keys {
    pub(super) certificate: String,
    key: String,
    pub(super) service_account_key: String,
    pub(super) front_proxy_certificate: String,
}

impl Keys {
    fn new(authority: &Authority, service_account_key: String) -> Result<Self, PkiError> {
        // Further certificates in `ca.crt` must not become trusted.
        let digest = bundle::key_digest(authority.pem());
        Ok(Self {
            certificate: bundle::join(bundle::split(authority.pem()).filter(|pem| bundle::key_digest(pem) == digest)),
            key: authority.key().serialize_pem(),
            service_account_key,
            front_proxy_certificate: authority.front_proxy()?.pem().to_owned(),
        })
    }
}

/// The latest rotation, as far as one server has followed it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    version: u32,
    phase: KeyPhase,
    new: Keys,
    pub(super) old: Option<Keys>,
    /// The fingerprints of all earlier CAs, oldest first.
    pub(super) former_fingerprints: Vec<String>,
    /// The digests of their public keys, and of their front-proxy CAs'.
    former_keys: Vec<String>,
    /// Each CA as signed by its predecessor, newest first.
    cross_certificates: Vec<String>,
}

impl Rotation {
    /// Generates the successors of the current CA, which has this fingerprint, and of the service account key.
    pub(super) fn after(
        last: Option<&Self>,
        current: &Authority,
        fingerprint: String,
        service_account_key: &str,
        now: Timestamp,
    ) -> Result<Self, PkiError> {
        let authority = Authority::load(None, now)?;
        let old = Keys::new(current, service_account_key.to_owned())?;
        let mut former_fingerprints = last.map(|last| last.former_fingerprints.clone()).unwrap_or_default();
        former_fingerprints.push(fingerprint);
        let mut former_keys = last.map(|last| last.former_keys.clone()).unwrap_or_default();
        former_keys.extend(bundle::key_digest(&old.certificate));
        former_keys.extend(bundle::key_digest(&old.front_proxy_certificate));
        let mut cross_certificates = last.map(|last| last.cross_certificates.clone()).unwrap_or_default();
        cross_certificates.truncate(MAX_CROSS_CERTIFICATES - 1);
        cross_certificates.insert(0, current.cross_sign(&authority, now)?);
        Ok(Self {
            version: VERSION,
            phase: KeyPhase::Trust,
            new: Keys::new(&authority, authority::signing_key(None)?)?,
            old: Some(old),
            former_fingerprints,
            former_keys,
            cross_certificates,
        })
    }

    /// Moves on to a phase, unless it is there or beyond.
    #[must_use]
    pub fn advanced_to(self, phase: KeyPhase) -> Self {
        Self { phase: phase.max(self.phase), old: self.old.filter(|_| phase != KeyPhase::Retire), ..self }
    }

    /// Returns the number of the rotation, counted from 1, and its phase. Later states compare greater.
    #[must_use]
    pub fn position(&self) -> (usize, KeyPhase) {
        (self.former_fingerprints.len(), self.phase)
    }

    /// Returns the certificate of the new CA.
    #[must_use]
    pub fn new_ca_pem(&self) -> &str {
        &self.new.certificate
    }

    /// Returns the certificate of the old CA, until it is retired.
    #[must_use]
    pub fn old_ca_pem(&self) -> Option<&str> {
        self.old.as_ref().map(|old| old.certificate.as_str())
    }

    /// Whether the cluster has or has had the CA with this fingerprint.
    #[must_use]
    pub fn knows(&self, fingerprint: &str) -> bool {
        self.former_fingerprints.iter().any(|former| former == fingerprint)
            || ClusterCa::find(&self.new.certificate, fingerprint).is_some()
    }

    /// Returns a published bundle with the certificates of `own` that it needs, and without retired ones. Servers in
    /// adjacent phases agree on the result.
    #[must_use]
    pub fn update_bundle(&self, published: &str, own: &str) -> String {
        let is_former = |pem: &str| bundle::key_digest(pem).is_some_and(|digest| self.former_keys.contains(&digest));
        let mut kept: Vec<&str> =
            bundle::split(published).filter(|pem| self.phase != KeyPhase::Retire || !is_former(pem)).collect();
        let present: Vec<_> = kept.iter().copied().map(bundle::key_digest).collect();
        let needed = bundle::split(own).filter(|pem| self.phase == KeyPhase::Trust || !is_former(pem));
        kept.extend(needed.filter(|pem| !present.contains(&bundle::key_digest(pem))));
        bundle::join(kept)
    }

    /// Reads the file in a PKI directory. Returns `None` if the CA was never rotated.
    pub fn load(dir: &Path) -> Result<Option<Self>, PkiError> {
        let path = dir.join(ROTATION_FILE);
        files::read(&path)?.map(|text| Self::decode(&path, text.as_bytes())).transpose()
    }

    /// Parses the content of the file at `path`.
    pub fn decode(path: &Path, bytes: &[u8]) -> Result<Self, PkiError> {
        let damaged = |error: serde_json::Error| PkiError::Damaged { path: path.to_owned(), why: error.to_string() };
        let document: serde_json::Value = serde_json::from_slice(bytes).map_err(damaged)?;
        if let Some(found) = document["version"].as_u64().filter(|found| *found > u64::from(VERSION)) {
            return Err(PkiError::Version { path: path.to_owned(), found });
        }
        serde_json::from_value(document).map_err(damaged)
    }

    /// Makes the next start use these keys.
    pub fn save(&self, dir: &Path) -> Result<(), PkiError> {
        files::write_if_changed(&dir.join(ROTATION_FILE), &self.encode())
    }

    fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Writes the [`SHARED_FILES`].
    pub(super) fn export(&self, dir: &Path) -> Result<(), PkiError> {
        let (signing, other) = self.keys();
        let certificates = bundle::join([signing].into_iter().chain(other).map(|keys| keys.certificate.as_str()));
        let texts = [&signing.key, &certificates, &signing.service_account_key];
        SHARED_FILES.into_iter().zip(texts).try_for_each(|(name, text)| files::write_if_changed(&dir.join(name), text))
    }

    /// Returns the keys that sign, and those that are only accepted.
    pub(super) fn keys(&self) -> (&Keys, Option<&Keys>) {
        match (&self.old, self.phase) {
            (Some(old), KeyPhase::Trust) => (old, Some(&self.new)),
            (old, _) => (&self.new, old.as_ref()),
        }
    }

    /// Returns the intermediate certificates that lead from the signing CA to its predecessors.
    pub(super) fn chain(&self) -> String {
        let unused = usize::from(self.phase == KeyPhase::Trust);
        bundle::join(self.cross_certificates.iter().skip(unused).map(String::as_str))
    }
}

/// Returns the fingerprint of the first CA that the cluster of a server's PKI directory has had. It names the cluster in
/// snapshots, backups and alerts.
#[must_use]
pub fn cluster_fingerprint(dir: &Path) -> Option<String> {
    match Rotation::load(dir).ok()? {
        Some(rotation) => rotation.former_fingerprints.into_iter().next(),
        None => Some(ClusterCa::parse(files::read(&dir.join("ca.crt")).ok()??).ok()?.fingerprint()),
    }
}

#[cfg(test)]
mod tests;
