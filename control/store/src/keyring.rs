//! Encryption at rest: AES-256-GCM, with keys that HKDF derives from those in a key file.
//!
//! ```text
//! sealed: ID of the key (4 bytes), salt of the derived key (16), nonce (12), ciphertext, tag (16)
//! ```
//! Nonces are random, so a derived key is replaced long before they could repeat.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};

use crate::error::OpenError;

/// Version of the key file.
const VERSION: u32 = 1;
const ID_BYTES: usize = 4;
const LABEL_BYTES: usize = ID_BYTES + 16;
/// Bytes before the ciphertext.
pub(crate) const HEADER_BYTES: usize = LABEL_BYTES + NONCE_LEN;
const MAX_USES: u32 = 1 << 24;

/// A key's ID and a salt, which together identify a derived key.
type Label = [u8; LABEL_BYTES];
pub(crate) type Secret = [u8; 32];

/// The key file, as JSON.
#[derive(Serialize, Deserialize)]
struct KeyFile {
    version: u32,
    /// Hexadecimal secrets. The first encrypts; all decrypt.
    #[serde(default)]
    keys: Vec<String>,
}

/// A set of keys.
pub struct Keyring {
    /// Where the keys are saved, for messages too.
    file: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    secrets: Vec<Secret>,
    /// The derived key that encrypts, and the number of its uses.
    sealing: Option<(Label, Arc<LessSafeKey>, u32)>,
    /// The derived key that decrypted last.
    opening: Option<(Label, Arc<LessSafeKey>)>,
}

impl Keyring {
    /// Creates a keyring that has no file.
    pub(crate) fn new(secret: Secret) -> Self {
        Self { file: PathBuf::new(), state: Mutex::new(State { secrets: vec![secret], ..State::default() }) }
    }

    /// Creates a keyring that has a new key and no file.
    pub fn generate() -> io::Result<Self> {
        random().map(Self::new)
    }

    /// Reads a key file. If it does not exist, the keyring is empty.
    pub fn load(file: &Path) -> Result<Self, OpenError> {
        let keyring = Self { file: file.to_owned(), state: Mutex::default() };
        match std::fs::read(file) {
            Ok(bytes) => keyring.import(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(OpenError::io("read", file)(error)),
        }
        Ok(keyring)
    }

    /// Generates and saves a key if there is none.
    pub(crate) fn ensure_key(&self) -> Result<(), OpenError> {
        if !self.state.lock().secrets.is_empty() {
            return Ok(());
        }
        self.add_key().and_then(|()| self.save()).map_err(OpenError::io("write", &self.file))
    }

    /// Replaces the keys with those of a key file's content.
    pub fn import(&self, json: &[u8]) -> Result<(), OpenError> {
        let invalid = || self.error_because("the store", "is not a valid key file");
        let KeyFile { version, keys } = serde_json::from_slice(json).map_err(|_| invalid())?;
        if version > VERSION {
            let what = self.file.display().to_string();
            return Err(OpenError::Version { what, found: version.to_string(), known: VERSION });
        }
        let secrets: Option<Vec<Secret>> = keys.iter().map(|key| hex::decode(key).ok()?.try_into().ok()).collect();
        let secrets = secrets.filter(|secrets| !secrets.is_empty()).ok_or_else(invalid)?;
        *self.state.lock() = State { secrets, ..State::default() };
        Ok(())
    }

    /// Returns the content of a key file.
    pub fn export(&self) -> String {
        let keys = self.state.lock().secrets.iter().map(hex::encode).collect();
        format!("{}\n", serde_json::json!(KeyFile { version: VERSION, keys }))
    }

    pub(crate) fn save(&self) -> io::Result<()> {
        corten_base::write_atomic(&self.file, self.export().as_bytes(), 0o600)
    }

    /// Generates a key, which encrypts from now on.
    pub fn add_key(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        state.secrets.insert(0, random()?);
        state.sealing = None;
        Ok(())
    }

    /// Forgets all keys but the one that encrypts.
    pub fn drop_old_keys(&self) {
        let mut state = self.state.lock();
        state.secrets.truncate(1);
        state.opening = None;
    }

    /// Returns an independent copy.
    pub fn duplicate(&self) -> Self {
        let secrets = self.state.lock().secrets.clone();
        Self { file: self.file.clone(), state: Mutex::new(State { secrets, ..State::default() }) }
    }

    /// Encrypts in place. At `start`, the buffer has [`HEADER_BYTES`] of room and then the plaintext.
    pub(crate) fn seal_at(&self, buffer: &mut Vec<u8>, start: usize) -> io::Result<()> {
        let ((label, key), nonce) = (self.sealing_key()?, random::<NONCE_LEN>()?);
        let (header, text) = buffer[start..].split_at_mut(HEADER_BYTES);
        header[..LABEL_BYTES].copy_from_slice(&label);
        header[LABEL_BYTES..].copy_from_slice(&nonce);
        let tag = key.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), text);
        buffer.extend_from_slice(tag.map_err(|_| io::Error::other("encryption failed"))?.as_ref());
        Ok(())
    }

    /// Encrypts with the newest key.
    pub fn seal(&self, plaintext: &[u8]) -> io::Result<Vec<u8>> {
        let mut sealed = [&[0; HEADER_BYTES], plaintext].concat();
        self.seal_at(&mut sealed, 0).map(|()| sealed)
    }

    /// Decrypts in place. Returns `None` if none of the keys encrypted these bytes.
    pub fn open<'a>(&self, sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let (label, rest) = sealed.split_first_chunk_mut::<LABEL_BYTES>()?;
        let (nonce, text) = rest.split_first_chunk_mut::<NONCE_LEN>()?;
        let key = self.opening_key(label)?;
        key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), text).ok().map(|text| &*text)
    }

    /// Explains why [`Self::open`] failed on intact data.
    pub(crate) fn error(&self, what: impl fmt::Display) -> OpenError {
        let is_empty = self.state.lock().secrets.is_empty();
        self.error_because(what, if is_empty { "is missing" } else { "does not have its key" })
    }

    fn error_because(&self, what: impl fmt::Display, why: &str) -> OpenError {
        OpenError::Key { what: what.to_string(), key_file: self.file.clone(), why: why.to_owned() }
    }

    fn sealing_key(&self) -> io::Result<(Label, Arc<LessSafeKey>)> {
        let mut state = self.state.lock();
        if let Some((label, key, uses)) = state.sealing.as_mut().filter(|(.., uses)| *uses < MAX_USES) {
            *uses += 1;
            return Ok((*label, Arc::clone(key)));
        }
        let secret = state.secrets.first().ok_or_else(|| io::Error::other("there is no encryption key"))?;
        let mut label: Label = random()?;
        label[..ID_BYTES].copy_from_slice(&id(secret));
        let key = derive(secret, &label).ok_or_else(|| io::Error::other("key derivation failed"))?;
        state.sealing = Some((label, Arc::clone(&key), 1));
        Ok((label, key))
    }

    fn opening_key(&self, label: &Label) -> Option<Arc<LessSafeKey>> {
        let mut state = self.state.lock();
        if state.opening.as_ref().is_none_or(|(cached, _)| cached != label) {
            let secret = state.secrets.iter().find(|secret| label.starts_with(&id(secret)))?;
            state.opening = Some((*label, derive(secret, label)?));
        }
        state.opening.as_ref().map(|(_, key)| Arc::clone(key))
    }
}

fn id(secret: &Secret) -> [u8; ID_BYTES] {
    let digest = ring::digest::digest(&ring::digest::SHA256, secret);
    std::array::from_fn(|index| digest.as_ref()[index])
}

fn derive(secret: &Secret, label: &Label) -> Option<Arc<LessSafeKey>> {
    let material = Salt::new(HKDF_SHA256, label).extract(secret);
    Some(Arc::new(LessSafeKey::new(material.expand(&[b"corten store"], &AES_256_GCM).ok()?.into())))
}

/// Returns bytes from the operating system's random number generator.
pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the random number generator failed"))?;
    Ok(bytes)
}

/// Returns a random ID that is positive as an `i64`. IDs are never 0, which means none.
pub(crate) fn random_id() -> u64 {
    let bytes = corten_base::Random::system().bytes16();
    (u64::from_le_bytes(std::array::from_fn(|index| bytes[index])) >> 1) | 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_keys_decrypt_until_they_are_dropped() {
        let keyring = Keyring::new([1; 32]);
        let open = |sealed: &[u8]| keyring.open(&mut sealed.to_vec()).map(<[u8]>::to_vec);
        let old = keyring.seal(b"text").unwrap();
        assert_ne!(old, keyring.seal(b"text").unwrap());
        keyring.add_key().unwrap();
        let new = keyring.seal(b"text").unwrap();
        keyring.import(keyring.export().as_bytes()).unwrap();
        assert_eq!([open(&new), open(&old)], [Some(b"text".to_vec()), Some(b"text".to_vec())]);
        keyring.drop_old_keys();
        assert_eq!([open(&old), open(&new)], [None, Some(b"text".to_vec())]);
        for offset in 0..new.len() {
            let mut changed = new.clone();
            changed[offset] ^= 1;
            assert_eq!([open(&changed), open(&new[..offset])], [None, None], "{offset}");
        }
    }
}
