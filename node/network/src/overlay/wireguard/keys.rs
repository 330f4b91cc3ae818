//! The node's keys, and the file that holds them.

use std::path::Path;
use std::{fmt, fs, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use boringtun::x25519::{self, StaticSecret};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};

/// The file in the data directory with the node's private keys.
pub const WIREGUARD_KEY_FILE: &str = "wireguard-keys.json";
const VERSION: u32 = 1;

/// A public key. It is displayed as `wg` does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PublicKey(pub(crate) [u8; 32]);

impl PublicKey {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        STANDARD.decode(text).ok()?.try_into().ok().map(Self)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&STANDARD.encode(self.0))
    }
}

/// A private key. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Secret(pub(super) [u8; 32]);

impl Secret {
    fn generate() -> io::Result<Self> {
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("cannot generate a WireGuard key"))?;
        Ok(Self(bytes))
    }

    pub(super) fn public(&self) -> PublicKey {
        PublicKey(x25519::PublicKey::from(&StaticSecret::from(self.0)).to_bytes())
    }
}

/// The content of the key file.
#[derive(Serialize, Deserialize)]
pub(super) struct Keys {
    version: u32,
    pub(super) newest: Secret,
    /// Used until the newest key is published.
    previous: Option<Secret>,
    #[serde(skip)]
    is_unsaved: bool,
}

impl Keys {
    /// Returns the keys for what the Node says. A key protects no stored data, so a lost one is simply replaced. Blocks.
    pub(super) fn refresh(
        known: Option<Self>,
        file: &Path,
        published: Option<PublicKey>,
        retired: Option<PublicKey>,
    ) -> io::Result<Self> {
        let load = || serde_json::from_slice::<Self>(&fs::read(file).ok()?).ok().filter(|keys| keys.version <= VERSION);
        let has_failed = known.as_ref().is_some_and(|keys| keys.is_unsaved);
        let mut keys = match known.or_else(load) {
            Some(keys) if Some(keys.newest.public()) != retired => keys,
            old => {
                let newest = Secret::generate()?;
                tracing::info!(key = %newest.public(), "generated a WireGuard key");
                Self { version: VERSION, newest, previous: old.map(|keys| keys.newest), is_unsaved: true }
            }
        };
        keys.is_unsaved |= keys.previous.take_if(|previous| Some(previous.public()) != published).is_some();
        if keys.is_unsaved {
            match corten_base::write_atomic(file, serde_json::to_vec(&keys)?.as_slice(), 0o600) {
                Ok(()) => keys.is_unsaved = false,
                Err(_) if has_failed => {}
                Err(error) => {
                    // A retired key must not return at the next start.
                    let _ = fs::remove_file(file);
                    tracing::warn!(%error, "cannot save the WireGuard key; the next start will generate another");
                }
            }
        }
        Ok(keys)
    }

    pub(super) fn find(&self, public: Option<PublicKey>) -> Option<&Secret> {
        [&self.newest].into_iter().chain(&self.previous).find(|secret| Some(secret.public()) == public)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_survives_a_restart_at_each_step() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(WIREGUARD_KEY_FILE);
        let start = |published, retired| Keys::refresh(None, &file, published, retired).unwrap();
        let old = Some(start(None, None).newest.public());
        let new = Some(start(old, old).newest.public());
        assert_ne!(old, new);
        let pending = start(old, old);
        assert!(pending.find(old).is_some() && pending.find(new).is_some());
        assert!(start(new, old).find(old).is_none());
        let restored = start(old, None);
        assert!(restored.find(old).is_none() && restored.find(new).is_some(), "a restore brings no old key back");
    }

    #[test]
    fn a_key_that_cannot_be_saved_is_used_and_saved_later() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("missing/keys");
        let keys = Keys::refresh(None, &file, None, None).unwrap();
        assert!(!file.exists());
        let public = keys.newest.public();
        fs::create_dir_all(directory.path().join("missing")).unwrap();
        Keys::refresh(Some(keys), &file, None, None).unwrap();
        assert_eq!(Keys::refresh(None, &file, None, None).unwrap().newest.public(), public);
    }
}
