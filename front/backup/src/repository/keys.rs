//! restic's encryption, for the files that rustic_core does not write as needed.
//!
//! Format: <https://restic.readthedocs.io/en/stable/100_references.html#keys-encryption-and-mac>

use aes256ctr_poly1305aes::aead::Aead;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use anyhow::anyhow;
use base64::prelude::{BASE64_STANDARD, Engine};
use corten_base::{Random, Timestamp};
use rustic_core::repofile::MasterKey;
use serde_json::json;

const NONCE_BYTES: usize = 16;
/// scrypt with 32 MiB, as restic uses it. The library's choice needs four times that memory, and so the same work.
const SCRYPT: (u8, u32, u32) = (15, 8, 4);

pub(super) struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    pub(super) fn new(key: &MasterKey) -> Self {
        Self(Aes256CtrPoly1305Aes::new(Key::from_slice(&[&key.encrypt[..], &key.mac.k, &key.mac.r].concat())))
    }

    pub(super) fn encrypt(&self, plain: &[u8]) -> anyhow::Result<Vec<u8>> {
        let nonce = Random::system().bytes16();
        let encrypted = self.0.encrypt(Nonce::from_slice(&nonce), plain).map_err(|_| anyhow!("cannot encrypt"))?;
        Ok([&nonce[..], &encrypted].concat())
    }

    pub(super) fn decrypt(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let (nonce, encrypted) = bytes.split_at_checked(NONCE_BYTES)?;
        self.0.decrypt(Nonce::from_slice(nonce), encrypted).ok()
    }
}

/// Returns the file from which a password yields the master key.
pub(super) fn key_file(master: &MasterKey, password: &str) -> anyhow::Result<Vec<u8>> {
    let (log_n, r, p) = SCRYPT;
    let salt = [(); 4].map(|()| Random::system().bytes16()).concat();
    let mut derived = [0; 64];
    let parameters = scrypt::Params::new(log_n, r, p).map_err(|error| anyhow!("{error}"))?;
    scrypt::scrypt(password.as_bytes(), &salt, &parameters, &mut derived).map_err(|error| anyhow!("{error}"))?;
    let data = Cipher(Aes256CtrPoly1305Aes::new(Key::from_slice(&derived))).encrypt(&serde_json::to_vec(master)?)?;
    Ok(serde_json::to_vec(&json!({
        "created": Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S+00:00").to_string(), "username": "corten",
        "kdf": "scrypt", "N": 1_u32 << log_n, "r": r, "p": p,
        "salt": BASE64_STANDARD.encode(salt), "data": BASE64_STANDARD.encode(data),
    }))?)
}
