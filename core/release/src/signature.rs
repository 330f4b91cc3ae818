//! Verifies that the publisher has signed a manifest.

use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls_pki_types::SubjectPublicKeyInfoDer;
use rustls_pki_types::pem::PemObject;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{CHECKSUMS, Error, MANIFEST, MAX_DESCRIPTION_BYTES, Manifest};

/// The bytes before the point in the DER form of every P-256 public key.
const P256_PREFIX: &[u8] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// The public keys that a machine trusts.
pub struct Keys(Vec<Vec<u8>>);

impl Keys {
    /// Reads one or more `PUBLIC KEY` blocks.
    pub fn parse(pem: &[u8]) -> Result<Self, Error> {
        let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem);
        let point = |block: Result<SubjectPublicKeyInfoDer<'_>, _>| {
            let der = block.map_err(|_| Error("it is not valid PEM".to_owned()))?;
            let point = der.strip_prefix(P256_PREFIX).map(<[u8]>::to_vec);
            point.ok_or_else(|| Error("it has a key that is not an ECDSA P-256 key".to_owned()))
        };
        let keys: Vec<_> = SubjectPublicKeyInfoDer::pem_slice_iter(pem).map(point).collect::<Result<_, _>>()?;
        if keys.is_empty() {
            return Err(Error("it has no block that starts with -----BEGIN PUBLIC KEY-----".to_owned()));
        }
        Ok(Self(keys))
    }
}

/// The files that describe a release, as they were read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Signed {
    manifest: String,
    checksums: String,
    /// Hexadecimal.
    signature: String,
}

impl Signed {
    /// Takes the content of the three files.
    #[must_use]
    pub fn new(manifest: &[u8], checksums: &[u8], signature: &[u8]) -> Self {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Self { manifest: text(manifest), checksums: text(checksums), signature: hex::encode(signature) }
    }

    /// Returns the arguments of [`Self::new`].
    #[must_use]
    pub fn files(&self) -> [Vec<u8>; 3] {
        [self.manifest.clone().into(), self.checksums.clone().into(), hex::decode(&self.signature).unwrap_or_default()]
    }

    /// Returns the manifest if one of `keys` has signed it.
    pub fn verify(&self, keys: &Keys) -> Result<Manifest, Error> {
        let signature = hex::decode(&self.signature).unwrap_or_default();
        let has_signed = |key: &Vec<u8>| {
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key).verify(self.checksums.as_bytes(), &signature).is_ok()
        };
        if !keys.0.iter().any(has_signed) {
            return Err(Error(format!("the signature of {CHECKSUMS} matches no trusted key")));
        }
        self.unverified()
    }

    /// Returns the manifest, which anyone may have written.
    pub fn unverified(&self) -> Result<Manifest, Error> {
        if [&self.manifest, &self.checksums, &self.signature].iter().any(|text| text.len() > MAX_DESCRIPTION_BYTES) {
            return Err(Error(format!(
                "{MANIFEST}, {CHECKSUMS} or its signature exceeds {MAX_DESCRIPTION_BYTES} bytes"
            )));
        }
        let line = format!("{}  {MANIFEST}", hex::encode(Sha256::digest(&self.manifest)));
        if !self.checksums.lines().any(|listed| listed == line) {
            return Err(Error(format!("{MANIFEST} does not match {CHECKSUMS}; download the release again")));
        }
        Manifest::parse(&self.manifest)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns what a script prints, which runs with a new private key in `$KEY`.
    fn openssl(algorithm: &str, script: &str) -> String {
        let script = format!("set -e; KEY=$(openssl genpkey -quiet -algorithm {algorithm}); {script}");
        let output = Command::new("bash").args(["-c", &script]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn a_manifest_is_accepted_only_with_the_signature_of_a_trusted_key() {
        const P256: &str = "EC -pkeyopt ec_paramgen_curve:P-256";
        const PUBLIC: &str = "openssl pkey -pubout <<<$KEY";
        let manifest = r#"{"format": 1, "version": "0.3.0", "commit": "abc", "servers": {}}"#;
        let checksums = format!("{}  {MANIFEST}\n", hex::encode(Sha256::digest(manifest)));
        let sign = format!("printf '{checksums}' | openssl dgst -sha256 -hex -r -sign <(echo \"$KEY\"); {PUBLIC}");
        let printed = openssl(P256, &sign);
        let (signature, key) = printed.split_once(" *stdin\n").unwrap();
        let signature = hex::decode(signature).unwrap();
        let other = openssl(P256, PUBLIC);
        let verify = |manifest: &str, checksums: &str, keys: &str| {
            let signed = Signed::new(manifest.as_bytes(), checksums.as_bytes(), &signature);
            Keys::parse(keys.as_bytes())
                .and_then(|keys| signed.verify(&keys))
                .map(|it| it.label())
                .unwrap_or_else(|it| it.0)
        };
        for keys in [key.to_owned(), format!("{other}# 2027\n{key}"), format!("\u{feff}{}", key.replace('\n', "\r\n"))]
        {
            assert_eq!(verify(manifest, &checksums, &keys), "0.3.0 (abc)");
        }
        assert!(verify(manifest, &checksums, &other).contains("matches no trusted key"));
        assert!(verify(manifest, &format!("{checksums}\n"), key).contains("matches no trusted key"));
        assert!(verify(&manifest.replace("abc", "abd"), &checksums, key).contains("does not match SHA256SUMS"));
        assert!(verify(manifest, &checksums, &openssl("ED25519", PUBLIC)).contains("not an ECDSA P-256 key"));
        assert!(verify(manifest, &checksums, &openssl(P256, "echo \"$KEY\"")).contains("has no block"));
    }
}
