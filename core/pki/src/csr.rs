//! CSR signing. The certificate carries exactly the subject and public key of the CSR.
//!
//! The certificate is DER-encoded by hand: the CSR's subject may be anything that X.509 allows, such as several
//! organizations, and must be preserved.
//!
//! Spec: <https://www.rfc-editor.org/rfc/rfc5280>
//!
//! Invariant: the caller approves the request; signing adds nothing to what was approved.

use std::time::Duration;

use base64::Engine;
use corten_base::Timestamp;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PKCS_RSA_SHA256, SigningKey};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;

use super::authority::Authority;

/// Parameters for signing a CSR.
#[derive(Clone, Debug)]
pub struct SigningParams<'a> {
    /// The PEM CSR, which supplies the subject, public key and SANs.
    pub request: &'a [u8],
    /// Key usages by their Kubernetes names, such as `client auth`.
    pub usages: &'a [String],
    /// Validity duration, capped at the CA's expiry.
    pub lifetime: Duration,
    /// Serial number, unique among the CA's certificates.
    pub serial: [u8; 16],
    /// Signing time.
    pub now: Timestamp,
}

/// Allowance for clock skew. Short-lived certificates are not backdated.
const BACKDATE: Duration = Duration::from_secs(300);
const SHORT_LIFETIME: Duration = Duration::from_secs(8 * 3600);

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const INTEGER: u8 = 0x02;
const OBJECT_IDENTIFIER: u8 = 0x06;
const TRUE: [u8; 3] = [0x01, 0x01, 0xff];

/// Signs a CSR and returns the PEM certificate.
pub(super) fn sign(params: &SigningParams<'_>, authority: &Authority) -> Result<String, String> {
    let block = Pem::iter_from_buffer(params.request).next().and_then(Result::ok);
    let block = block.filter(|block| block.label == "CERTIFICATE REQUEST");
    let block = block.ok_or("PEM block type must be CERTIFICATE REQUEST")?;
    let (_, request) = X509CertificationRequest::from_der(&block.contents)
        .map_err(|error| format!("unable to parse certificate request: {error}"))?;
    request.verify_signature().map_err(|error| format!("unable to verify certificate request signature: {error}"))?;
    let (_, issuer) = x509_parser::parse_x509_certificate(authority.certificate())
        .map_err(|error| format!("cannot parse the CA certificate: {error}"))?;
    let info = &request.certification_request_info;
    let algorithm = algorithm(authority.key())?;
    let body = tlv(
        SEQUENCE,
        &[
            // Version 3.
            tlv(0xa0, &[tlv(INTEGER, &[2])].concat()),
            serial(params.serial),
            algorithm.clone(),
            issuer.subject().as_raw().to_vec(),
            validity(params, issuer.validity().not_after.timestamp())?,
            info.subject.as_raw().to_vec(),
            info.subject_pki.raw.to_vec(),
            tlv(0xa3, &tlv(SEQUENCE, &extensions(params, &request, &issuer)?)),
        ]
        .concat(),
    );
    let signature = authority.key().sign(&body).map_err(|error| format!("unable to sign certificate: {error}"))?;
    let certificate = tlv(SEQUENCE, &[body, algorithm, bit_string(&signature, 0)].concat());
    let is_serving = params.usages.iter().any(|usage| usage == "server auth");
    Ok(pem(&certificate) + if is_serving { &authority.chain } else { "" })
}

/// Returns the DER signature `AlgorithmIdentifier` for the CA key.
fn algorithm(key: &KeyPair) -> Result<Vec<u8>, String> {
    let known: [(_, &[u8]); 4] = [
        (&PKCS_ECDSA_P256_SHA256, &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02]),
        (&PKCS_ECDSA_P384_SHA384, &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x03]),
        (&PKCS_ED25519, &[0x06, 0x03, 0x2b, 0x65, 0x70]),
        // Only RSA has a parameters field, which is NULL.
        (&PKCS_RSA_SHA256, &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0b, 0x05, 0x00]),
    ];
    let entry = known.iter().find(|(algorithm, _)| key.algorithm() == *algorithm);
    entry.map(|(_, identifier)| tlv(SEQUENCE, identifier)).ok_or_else(|| "unsupported CA key type".to_owned())
}

fn validity(params: &SigningParams<'_>, ca_not_after: i64) -> Result<Vec<u8>, String> {
    let backdate = if params.lifetime < SHORT_LIFETIME { Duration::ZERO } else { BACKDATE };
    let now = Timestamp::from_second(params.now.as_second()).map_err(|error| error.to_string())?;
    let begin = now.checked_sub(backdate).map_err(|error| error.to_string())?;
    let end = begin.checked_add(params.lifetime).map_err(|error| error.to_string())?;
    let latest = Timestamp::from_second(ca_not_after).map_err(|error| error.to_string())?;
    if latest <= now {
        return Err("the CA certificate has expired".to_owned());
    }
    Ok(tlv(SEQUENCE, &[time(begin), time(end.min(latest))].concat()))
}

fn time(time: Timestamp) -> Vec<u8> {
    // RFC 5280 requires UTCTime (two-digit year) through 2049.
    let year = time.strftime("%Y").to_string();
    if year.as_str() < "2050" {
        tlv(0x17, time.strftime("%y%m%d%H%M%SZ").to_string().as_bytes())
    } else {
        tlv(0x18, time.strftime("%Y%m%d%H%M%SZ").to_string().as_bytes())
    }
}

fn extensions(
    params: &SigningParams<'_>,
    request: &X509CertificationRequest<'_>,
    issuer: &x509_parser::certificate::X509Certificate<'_>,
) -> Result<Vec<u8>, String> {
    let mut all = usages(params.usages)?;
    // Basic constraints: not a CA.
    all.extend(extension(&[0x55, 0x1d, 0x13], true, &tlv(SEQUENCE, &[])));
    for ca_extension in issuer.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = ca_extension.parsed_extension() {
            all.extend(extension(&[0x55, 0x1d, 0x23], false, &tlv(SEQUENCE, &tlv(0x80, id.0))));
        }
    }
    // Copy the requested SANs unchanged.
    let attributes = request.certification_request_info.iter_attributes();
    let requested = attributes.filter_map(|attribute| match attribute.parsed_attribute() {
        x509_parser::cri_attributes::ParsedCriAttribute::ExtensionRequest(request) => Some(&request.extensions),
        _ => None,
    });
    for csr_extension in requested.flatten() {
        if let ParsedExtension::SubjectAlternativeName(_) = csr_extension.parsed_extension() {
            all.extend(extension(&[0x55, 0x1d, 0x11], csr_extension.critical, csr_extension.value));
        }
    }
    Ok(all)
}

/// Extensions for key usage and extended key usage.
fn usages(usages: &[String]) -> Result<Vec<u8>, String> {
    let (mut plain, mut extended) = (0_u16, Vec::new());
    for usage in usages {
        if let Some(bit) = key_usage_bit(usage) {
            plain |= 0x8000 >> bit;
        } else if let Some(identifier) = extended_key_usage_oid(usage) {
            extended.extend(tlv(OBJECT_IDENTIFIER, identifier));
        } else {
            return Err(format!("unrecognized usage {usage:?}"));
        }
    }
    let mut all = Vec::new();
    if plain != 0 {
        let [high, low] = plain.to_be_bytes();
        let used = if low == 0 { vec![high] } else { vec![high, low] };
        let unused = used.last().map_or(0, |last| last.trailing_zeros()).try_into().unwrap_or(0);
        all.extend(extension(&[0x55, 0x1d, 0x0f], true, &bit_string(&used, unused)));
    }
    if !extended.is_empty() {
        all.extend(extension(&[0x55, 0x1d, 0x25], false, &tlv(SEQUENCE, &extended)));
    }
    Ok(all)
}

fn key_usage_bit(usage: &str) -> Option<u32> {
    Some(match usage {
        "signing" | "digital signature" => 0,
        "content commitment" => 1,
        "key encipherment" => 2,
        "data encipherment" => 3,
        "key agreement" => 4,
        "cert sign" => 5,
        "crl sign" => 6,
        "encipher only" => 7,
        "decipher only" => 8,
        _ => return None,
    })
}

fn extended_key_usage_oid(usage: &str) -> Option<&'static [u8]> {
    Some(match usage {
        "any" => &[0x55, 0x1d, 0x25, 0x00],
        "server auth" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01],
        "client auth" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02],
        "code signing" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x03],
        "email protection" | "s/mime" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x04],
        "ipsec end system" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x05],
        "ipsec tunnel" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x06],
        "ipsec user" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x07],
        "timestamping" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x08],
        "ocsp signing" => &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x09],
        "microsoft sgc" => &[0x2b, 0x06, 0x01, 0x04, 0x01, 0x82, 0x37, 0x0a, 0x03, 0x03],
        "netscape sgc" => &[0x60, 0x86, 0x48, 0x01, 0x86, 0xf8, 0x42, 0x04, 0x01],
        _ => return None,
    })
}

fn extension(identifier: &[u8], critical: bool, value: &[u8]) -> Vec<u8> {
    let critical: &[u8] = if critical { &TRUE } else { &[] };
    tlv(SEQUENCE, &[tlv(OBJECT_IDENTIFIER, identifier), critical.to_vec(), tlv(OCTET_STRING, value)].concat())
}

/// Encodes a serial number as a positive integer without leading zeros.
fn serial(bytes: [u8; 16]) -> Vec<u8> {
    let mut bytes = bytes;
    // Clear the sign bit, and set the next bit so that the number is nonzero.
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    tlv(INTEGER, &bytes)
}

fn bit_string(bytes: &[u8], unused: u8) -> Vec<u8> {
    tlv(BIT_STRING, &[&[unused], bytes].concat())
}

/// Encodes a DER tag-length-value.
fn tlv(tag: u8, value: &[u8]) -> Vec<u8> {
    let length = value.len();
    let mut all = vec![tag];
    match u8::try_from(length) {
        Ok(short @ 0..0x80) => all.push(short),
        _ => {
            let bytes = length.to_be_bytes();
            let used = &bytes[bytes.iter().take_while(|&&byte| byte == 0).count()..];
            all.push(0x80 | u8::try_from(used.len()).unwrap_or(8));
            all.extend(used);
        }
    }
    all.extend(value);
    all
}

fn pem(der: &[u8]) -> String {
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let mut all = String::from("-----BEGIN CERTIFICATE-----\n");
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, tail) = rest.split_at(rest.len().min(64));
        all += line;
        all += "\n";
        rest = tail;
    }
    all + "-----END CERTIFICATE-----\n"
}
