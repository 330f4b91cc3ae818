//! What a certificate must contain, and when it is due for renewal.

use std::net::IpAddr;
use std::time::Duration;

use corten_base::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, SanType};
use x509_parser::extensions::GeneralName;

/// 2025-01-01 in Unix time. No correct clock is earlier, so a CA is valid from then, whatever the clock said at its creation.
pub(super) const EARLIEST_SECOND: i64 = 1_735_689_600;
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
    pub(super) serial: Option<[u8; 16]>,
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

    /// Returns whether a certificate matches this spec and `key`, names the certificate `issuer` as its issuer, and is not due for
    /// renewal.
    pub(super) fn is_satisfied_by(
        &self,
        certificate: &[u8],
        key: &KeyPair,
        issuer: &[u8],
        now: Timestamp,
    ) -> Result<bool, String> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
        let (_, issuer) = x509_parser::parse_x509_certificate(issuer).map_err(|error| error.to_string())?;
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
