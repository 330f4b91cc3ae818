//! Encrypts the new keys for their way through the store, which an external etcd holds in plain text.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::SystemRandom;

use super::{ROTATION_FILE, Rotation};
use crate::authority::Authority;

impl Rotation {
    /// Encrypts it for the holders of the old CA's key. Returns `None` once that is retired, or without randomness.
    #[must_use]
    pub fn seal(&self) -> Option<String> {
        let nonce: [u8; NONCE_LEN] = ring::rand::generate(&SystemRandom::new()).ok()?.expose();
        let mut bytes = self.encode().into_bytes();
        let cipher = cipher(&self.old.as_ref()?.key)?;
        cipher.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes).ok()?;
        Some(STANDARD.encode([&nonce[..], &bytes].concat()))
    }

    /// Reverses [`Self::seal`]. Returns `None` unless `authority` is the old CA.
    pub(crate) fn decrypt(sealed: &str, authority: &Authority) -> Option<Self> {
        let mut bytes = STANDARD.decode(sealed).ok()?;
        let (nonce, encrypted) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let cipher = cipher(&authority.key().serialize_pem())?;
        let plain = cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), encrypted).ok()?;
        Self::decode(Path::new(ROTATION_FILE), plain).ok()
    }
}

fn cipher(ca_key: &str) -> Option<LessSafeKey> {
    let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, ca_key.as_bytes()), b"corten-ca-rotation");
    UnboundKey::new(&AES_256_GCM, key.as_ref()).ok().map(LessSafeKey::new)
}
