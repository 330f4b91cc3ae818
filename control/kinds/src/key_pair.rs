//! Checks that a PEM certificate and private key form a pair, with the messages of Go's `tls.X509KeyPair`.

use x509_parser::asn1_rs::{Any, Class, FromDer, Oid, Tag};
use x509_parser::oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION};
use x509_parser::pem::Pem;

/// Returns the first problem of a pair.
pub(crate) fn check(certificate: &[u8], key: &[u8]) -> Result<(), String> {
    let (certificate, key) = (find_certificate(certificate)?, find_key(key)?);
    let certificate = certificate.parse_x509().map_err(|_| "x509: malformed certificate")?;
    let key = PrivateKey::parse(&key.contents).ok_or("tls: failed to parse private key")?;
    let public = certificate.public_key();
    if key.algorithm != public.algorithm.algorithm {
        return Err("tls: private key type does not match public key type".to_owned());
    }
    let bytes = &*public.subject_public_key.data;
    let modulus = sequence(bytes).and_then(|fields| Some(fields.first()?.data));
    let expected = if key.algorithm == OID_PKCS1_RSAENCRYPTION { modulus.unwrap_or_default() } else { bytes };
    if key.public.is_some_and(|public| !public.ends_with(expected)) {
        return Err("tls: private key does not match public key".to_owned());
    }
    Ok(())
}

fn find_certificate(input: &[u8]) -> Result<Pem, String> {
    find_block(input, |label| label == "CERTIFICATE").map_err(|skipped| match &skipped[..] {
        [] => "tls: failed to find any PEM data in certificate input".to_owned(),
        [label] if label.ends_with("PRIVATE KEY") => "tls: failed to find certificate PEM data in certificate input, \
            but did find a private key; PEM inputs may have been switched"
            .to_owned(),
        _ => not_found("\"CERTIFICATE\" PEM block in certificate input", &skipped),
    })
}

fn find_key(input: &[u8]) -> Result<Pem, String> {
    find_block(input, |label| label.ends_with("PRIVATE KEY")).map_err(|skipped| match &skipped[..] {
        [] => "tls: failed to find any PEM data in key input".to_owned(),
        [label] if label == "CERTIFICATE" => {
            "tls: found a certificate rather than a key in the PEM for the private key".to_owned()
        }
        _ => not_found("PEM block with type ending in \"PRIVATE KEY\" in key input", &skipped),
    })
}

fn not_found(what: &str, skipped: &[String]) -> String {
    format!("tls: failed to find {what} after skipping PEM blocks of the following types: [{}]", skipped.join(" "))
}

/// Returns the first block with a matching label, or else the labels of all blocks.
fn find_block(input: &[u8], matches: fn(&str) -> bool) -> Result<Pem, Vec<String>> {
    let mut skipped = Vec::new();
    for block in Pem::iter_from_buffer(input).map_while(Result::ok) {
        if matches(&block.label) {
            return Ok(block);
        }
        skipped.push(block.label);
    }
    Err(skipped)
}

struct PrivateKey<'a> {
    algorithm: Oid<'a>,
    /// The RSA modulus, or a field that ends in the EC point. Other keys do not carry their public key.
    public: Option<&'a [u8]>,
}

impl<'a> PrivateKey<'a> {
    /// Parses PKCS #1, SEC 1 or PKCS #8, which differ in their second field.
    fn parse(der: &'a [u8]) -> Option<Self> {
        let fields = sequence(der)?;
        let second = fields.get(1)?;
        if second.tag() != Tag::Sequence {
            return Self::from_fields(&fields);
        }
        let (_, algorithm) = Oid::from_der(second.data).ok()?;
        let inner = sequence(fields.get(2)?.data).and_then(|fields| Self::from_fields(&fields));
        Some(Self { algorithm, public: inner.and_then(|inner| inner.public) })
    }

    fn from_fields(fields: &[Any<'a>]) -> Option<Self> {
        let second = fields.get(1)?;
        match second.tag() {
            Tag::Integer => Some(Self { algorithm: OID_PKCS1_RSAENCRYPTION, public: Some(second.data) }),
            Tag::OctetString => {
                let point =
                    fields.iter().find(|field| (field.class(), field.tag()) == (Class::ContextSpecific, Tag(1)));
                Some(Self { algorithm: OID_KEY_TYPE_EC_PUBLIC_KEY, public: point.map(|point| point.data) })
            }
            _ => None,
        }
    }
}

/// Returns the first fields of a DER sequence.
fn sequence(der: &[u8]) -> Option<Vec<Any<'_>>> {
    const MAX_FIELDS: usize = 4;
    let (_, outer) = Any::from_der(der).ok().filter(|(_, outer)| outer.tag() == Tag::Sequence)?;
    let (mut rest, mut fields) = (outer.data, Vec::new());
    while !rest.is_empty() && fields.len() < MAX_FIELDS {
        let (after, field) = Any::from_der(rest).ok()?;
        fields.push(field);
        rest = after;
    }
    Some(fields)
}
