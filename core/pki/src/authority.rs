//! The certificate authority and the key for service-account tokens.
//!
//! The first certificate in `ca.crt` is the one that signs, and that join tokens name. If it is not valid
//! yet, a backdated copy with the same name and key follows it, for clients that check the validity of a trust anchor.

use std::path::Path;
use std::time::Duration;

use corten_base::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PKCS_ED25519,
};
use ring::hmac;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use super::spec::{CertSpec, EARLIEST_SECOND, set_validity};
use super::{Credentials, PkiError, files};

const LIFETIME_DAYS: u32 = 3650;
/// Serial number of a backdated copy. The default derives from the key, and so would equal the original's.
const BACKDATED_SERIAL: u64 = 2;
const FRONT_PROXY_NAME: &str = "corten-front-proxy-ca";
/// The PKCS #8 encoding of an Ed25519 key, up to its 32-byte seed (RFC 8410).
const ED25519_PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// A certificate authority.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// A copy of the issuer's key, for signing CSRs that rcgen cannot represent.
    key: KeyPair,
    certificate: CertificateDer<'static>,
    pem: String,
    name: String,
    /// The cross-certificates that lead to earlier CAs, PEM.
    pub(super) chain: String,
}

impl Authority {
    /// Loads the CA, or generates one if there is none.
    pub(super) fn load(dir: Option<&Path>, now: Timestamp) -> Result<Self, PkiError> {
        let Some(dir) = dir else { return Self::generate(None, now) };
        let (certificate_file, key_file) = (dir.join("ca.crt"), dir.join("ca.key"));
        let Some(mut pem) = files::read(&certificate_file)? else { return Self::generate(Some(dir), now) };
        let Some(key) = files::read(&key_file)? else {
            let why = "the file is missing although ca.crt exists".to_owned();
            return Err(PkiError::Damaged { path: key_file, why });
        };
        let damaged = |why: String| PkiError::Damaged { path: certificate_file.clone(), why };
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| damaged(error.to_string()))?;
        let key = KeyPair::from_pem(&key)
            .map_err(|error| PkiError::Damaged { path: key_file.clone(), why: error.to_string() })?;
        let (_, parsed) =
            x509_parser::parse_x509_certificate(&certificate).map_err(|error| damaged(error.to_string()))?;
        if *parsed.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err(damaged("the certificate does not match ca.key".to_owned()));
        }
        if parsed.validity().not_after.timestamp() <= now.as_second() {
            return Err(damaged("it has expired".to_owned()));
        }
        let name = parsed
            .subject()
            .iter_common_name()
            .next()
            .and_then(|name| name.as_str().ok())
            .ok_or_else(|| damaged("it has no common name".to_owned()))?
            .to_owned();
        let key_copy = KeyPair::from_pem(&key.serialize_pem())
            .map_err(|error| PkiError::Damaged { path: key_file.clone(), why: error.to_string() })?;
        if now.as_second() >= EARLIEST_SECOND && valid_from(&pem).is_some_and(|start| start > now) {
            let mut params = params(&name, now);
            params.not_after = parsed.validity().not_after.to_datetime();
            let copy = backdated(params, &key).map_err(|source| PkiError::Issue { subject: name.clone(), source })?;
            pem = format!("{}\n{copy}", pem.trim_end());
            files::write(&certificate_file, &pem)?;
        }
        Ok(Self {
            issuer: Issuer::new(params(&name, now), key),
            key: key_copy,
            certificate,
            pem,
            name,
            chain: String::new(),
        })
    }

    fn generate(dir: Option<&Path>, now: Timestamp) -> Result<Self, PkiError> {
        // A unique name distinguishes this CA's certificates from those of an earlier CA.
        let name = format!("corten-ca@{}", now.as_millisecond());
        let issue = |source| PkiError::Issue { subject: name.clone(), source };
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(issue)?;
        let params = params(&name, now);
        let certificate = params.self_signed(&key).map_err(issue)?;
        let pem = certificate.pem();
        if let Some(dir) = dir {
            files::write(&dir.join("ca.key"), &key.serialize_pem())?;
            files::write(&dir.join("ca.crt"), &pem)?;
        }
        let key_copy = KeyPair::from_pem(&key.serialize_pem()).map_err(issue)?;
        Ok(Self {
            issuer: Issuer::new(params, key),
            key: key_copy,
            certificate: certificate.into(),
            pem,
            name,
            chain: String::new(),
        })
    }

    /// Derives the front-proxy CA from this one, so that every server that has the cluster's CA has it too.
    ///
    /// The key is Ed25519, whose signatures are deterministic: all servers compute the same certificate. Running
    /// extension API servers trust that certificate, so the derivation must not change between releases.
    pub(super) fn front_proxy(&self) -> Result<Self, PkiError> {
        let issue = |source| PkiError::Issue { subject: FRONT_PROXY_NAME.to_owned(), source };
        let secret = hmac::Key::new(hmac::HMAC_SHA256, self.key.serialized_der());
        let seed = hmac::sign(&secret, FRONT_PROXY_NAME.as_bytes());
        let der = PrivatePkcs8KeyDer::from([&ED25519_PKCS8_PREFIX, seed.as_ref()].concat());
        let key = || KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519).map_err(issue);
        let (_, parent) = x509_parser::parse_x509_certificate(&self.certificate)
            .map_err(|_| issue(rcgen::Error::CouldNotParseCertificate))?;
        let mut params = params(FRONT_PROXY_NAME, Timestamp::UNIX_EPOCH);
        params.not_before = parent.validity().not_before.to_datetime();
        params.not_after = parent.validity().not_after.to_datetime();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key()?).map_err(issue)?;
        let mut pem = certificate.pem();
        if valid_from(&self.pem).is_some_and(|start| start.as_second() < parent.validity().not_before.timestamp()) {
            pem += &backdated(params.clone(), &key()?).map_err(issue)?;
        }
        Ok(Self {
            issuer: Issuer::new(params, key()?),
            key: key()?,
            certificate: certificate.into(),
            pem,
            name: FRONT_PROXY_NAME.to_owned(),
            chain: String::new(),
        })
    }

    /// Signs a successor's name and key, so that clients that trust only this CA accept the successor's certificates.
    pub(super) fn cross_sign(&self, successor: &Self, now: Timestamp) -> Result<String, PkiError> {
        let mut params = params(&successor.name, now);
        params.use_authority_key_identifier_extension = true;
        let signed = params.signed_by(&successor.key, &self.issuer);
        Ok(signed.map_err(|source| PkiError::Issue { subject: successor.name.clone(), source })?.pem())
    }

    /// The private key.
    pub(super) fn key(&self) -> &KeyPair {
        &self.key
    }

    /// The certificate, PEM.
    pub(super) fn pem(&self) -> &str {
        &self.pem
    }

    /// The certificate, DER.
    pub(super) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Issues a certificate, followed by the chain.
    pub(super) fn issue(&self, spec: &CertSpec, now: Timestamp) -> Result<Credentials, PkiError> {
        let issue = |source| PkiError::Issue { subject: spec.name.clone(), source };
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(issue)?;
        let certificate = spec.params(now).map_err(issue)?.signed_by(&key, &self.issuer).map_err(issue)?;
        Ok(Credentials { certificate: certificate.pem() + &self.chain, key: key.serialize_pem() })
    }
}

fn params(name: &str, now: Timestamp) -> CertificateParams {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::KeyCertSign];
    set_validity(&mut params, now, LIFETIME_DAYS);
    backdate(&mut params);
    params
}

fn backdate(params: &mut CertificateParams) {
    let earliest = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(EARLIEST_SECOND.unsigned_abs());
    params.not_before = params.not_before.min(earliest);
}

/// Returns a copy of a CA certificate that is valid from [`EARLIEST_SECOND`], as PEM.
fn backdated(mut params: CertificateParams, key: &KeyPair) -> Result<String, rcgen::Error> {
    backdate(&mut params);
    params.serial_number = Some(BACKDATED_SERIAL.into());
    Ok(params.self_signed(key)?.pem())
}

/// Returns the earliest time at which one of the PEM certificates is valid.
#[must_use]
pub fn valid_from(pem: &str) -> Option<Timestamp> {
    let start = |der: CertificateDer<'_>| {
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
        Timestamp::from_second(parsed.validity().not_before.timestamp()).ok()
    };
    CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).filter_map(start).min()
}

/// Returns when the first of the PEM certificates expires.
#[must_use]
pub fn valid_until(pem: &str) -> Option<Timestamp> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
    Timestamp::from_second(parsed.validity().not_after.timestamp()).ok()
}

/// Loads or generates the service account token signing key.
pub(super) fn signing_key(dir: Option<&Path>) -> Result<String, PkiError> {
    let file = dir.map(|dir| dir.join("sa.key"));
    if let Some(file) = &file
        && let Some(pem) = files::read(file)?
    {
        KeyPair::from_pem(&pem).map_err(|error| PkiError::Damaged { path: file.clone(), why: error.to_string() })?;
        return Ok(pem);
    }
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
        .map_err(|source| PkiError::Issue { subject: "service accounts".to_owned(), source })?;
    let pem = key.serialize_pem();
    if let Some(file) = &file {
        files::write(file, &pem)?;
    }
    Ok(pem)
}
