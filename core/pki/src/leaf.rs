//! Leaf (serving and client) certificates and their renewal.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_base::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, SanType};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;

use super::authority::{Authority, EARLIEST_SECOND};
use super::live::ReloadableCert;
use super::{Credentials, PkiError, files};

const LIFETIME_DAYS: u32 = 365;
/// Allows for a clock that is ahead. Apple's clients reject a validity period of more than 825 days.
const BACKDATE_DAYS: u32 = 365;
/// A certificate is renewed when its remaining validity falls to this.
const RENEW_BEFORE_SECONDS: i64 = 90 * 86_400;

/// Subject, SANs and extended key usage of a certificate.
#[derive(Clone, Debug)]
pub(super) struct CertSpec {
    /// Common name.
    pub(super) name: String,
    /// Organization. rcgen writes each attribute of a subject only once.
    group: Option<String>,
    pub(super) names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    usage: ExtendedKeyUsagePurpose,
    /// `None` derives it from the key.
    serial: Option<[u8; 16]>,
}

impl CertSpec {
    /// Returns the spec of a client certificate.
    pub(super) fn client(user: &str, group: Option<&str>) -> Self {
        Self {
            name: user.to_owned(),
            group: group.map(str::to_owned),
            names: Vec::new(),
            addresses: Vec::new(),
            usage: ExtendedKeyUsagePurpose::ClientAuth,
            serial: None,
        }
    }

    /// Returns the spec of a serving certificate with the given DNS and IP SANs.
    pub(super) fn server(name: &str, names: &[String], addresses: &[IpAddr]) -> Self {
        let mut names = names.to_vec();
        names.sort_unstable();
        names.dedup();
        let mut addresses = addresses.to_vec();
        addresses.sort_unstable();
        addresses.dedup();
        Self {
            name: name.to_owned(),
            group: None,
            names,
            addresses,
            usage: ExtendedKeyUsagePurpose::ServerAuth,
            serial: None,
        }
    }

    pub(super) fn params(&self, now: Timestamp) -> Result<CertificateParams, rcgen::Error> {
        let mut params = CertificateParams::new(self.names.clone())?;
        params.subject_alt_names.extend(self.addresses.iter().copied().map(SanType::IpAddress));
        let mut subject = DistinguishedName::new();
        if let Some(group) = &self.group {
            subject.push(DnType::OrganizationName, group.as_str());
        }
        subject.push(DnType::CommonName, self.name.as_str());
        params.distinguished_name = subject;
        params.serial_number = self.serial.map(|serial| serial.to_vec().into());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![self.usage.clone()];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, now, LIFETIME_DAYS);
        Ok(params)
    }

    /// Returns whether a certificate matches this spec and `key`, names the CA as its issuer, and is not due for
    /// renewal.
    fn is_satisfied_by(
        &self,
        certificate: &[u8],
        key: &KeyPair,
        authority: &Authority,
        now: Timestamp,
    ) -> Result<bool, String> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
        let (_, issuer) =
            x509_parser::parse_x509_certificate(authority.certificate()).map_err(|error| error.to_string())?;
        let mut names: Vec<String> = Vec::new();
        let mut addresses: Vec<IpAddr> = Vec::new();
        if let Ok(Some(extension)) = parsed.subject_alternative_name() {
            for name in &extension.value.general_names {
                match name {
                    GeneralName::DNSName(name) => names.push((*name).to_owned()),
                    GeneralName::IPAddress(bytes) => addresses.extend(address(bytes)),
                    _ => {}
                }
            }
        }
        names.sort_unstable();
        addresses.sort_unstable();
        let groups = parsed.subject().iter_organization().filter_map(|group| group.as_str().ok());
        let subject = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        Ok(subject == Some(self.name.as_str())
            && groups.eq(self.group.as_deref())
            && names == self.names
            && addresses == self.addresses
            && parsed.issuer().as_raw() == issuer.subject().as_raw()
            && *parsed.public_key().subject_public_key.data == *key.public_key_raw()
            // A certificate that is issued while the clock is unset would expire when it is set.
            && (parsed.validity().not_before.timestamp() <= now.as_second() || now.as_second() < EARLIEST_SECOND)
            && parsed.validity().not_after.timestamp() - now.as_second() > RENEW_BEFORE_SECONDS)
    }
}

pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Sets the validity period from [`BACKDATE_DAYS`] ago until `days` days from now.
pub(super) fn set_validity(params: &mut CertificateParams, now: Timestamp, days: u32) {
    const DAY: Duration = Duration::from_secs(86_400);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let now = Duration::from_secs(u64::try_from(now.as_second()).unwrap_or(0));
    params.not_before = epoch + now.saturating_sub(DAY * BACKDATE_DAYS);
    params.not_after = epoch + now + DAY * days;
}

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
        let spec = CertSpec { serial: serial(&self.credentials().certificate), ..self.spec.clone() };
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
                self.spec.is_satisfied_by(&certificate, &key, authority, now).unwrap_or(false)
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
    let is_valid = spec.is_satisfied_by(&der, &pair, authority, now).map_err(|why| damaged(&certificate_file, why))?;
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
