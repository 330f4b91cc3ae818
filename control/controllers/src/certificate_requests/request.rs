//! CSR parsing and per-signer validation. Pure.
//!
//! Rules: pkg/apis/certificates and pkg/controller/certificates/signer of Kubernetes v1.36.

use std::net::IpAddr;

use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;

pub(super) const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
pub(super) const NODE_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
pub(super) const NODE_SERVER: &str = "kubernetes.io/kubelet-serving";

/// Subject and subject alternative names of a CSR.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Names {
    pub(super) common_name: String,
    pub(super) organizations: Vec<String>,
    hosts: usize,
    /// `None` stands for a malformed address.
    addresses: Vec<Option<IpAddr>>,
    emails: usize,
    /// URIs and all others.
    others: usize,
}

impl Names {
    /// Returns the subject alternative names if they are one address, or one of each family.
    pub(super) fn only_addresses(&self) -> Option<Vec<IpAddr>> {
        match self.addresses[..] {
            _ if self.hosts > 0 => None,
            [Some(address)] => Some(vec![address]),
            [Some(first), Some(second)] if first.is_ipv4() != second.is_ipv4() => Some(vec![first, second]),
            _ => None,
        }
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Parses a PEM CSR.
pub(super) fn parse_names(pem: &[u8]) -> Result<Names, String> {
    let block = Pem::iter_from_buffer(pem).next().and_then(Result::ok);
    let block = block.filter(|block| block.label == "CERTIFICATE REQUEST");
    let block = block.ok_or("PEM block type must be CERTIFICATE REQUEST")?;
    let (_, request) = X509CertificationRequest::from_der(&block.contents)
        .map_err(|error| format!("unable to parse certificate request: {error}"))?;
    let info = &request.certification_request_info;
    let text = |attribute: &x509_parser::x509::AttributeTypeAndValue<'_>| attribute.as_str().ok().map(str::to_owned);
    let mut names = Names {
        common_name: info.subject.iter_common_name().filter_map(text).last().unwrap_or_default(),
        organizations: info.subject.iter_organization().filter_map(text).collect(),
        ..Names::default()
    };
    for attribute in info.iter_attributes() {
        let ParsedCriAttribute::ExtensionRequest(requested) = attribute.parsed_attribute() else { continue };
        for extension in &requested.extensions {
            let ParsedExtension::SubjectAlternativeName(other) = extension.parsed_extension() else { continue };
            for name in &other.general_names {
                match name {
                    GeneralName::DNSName(_) => names.hosts += 1,
                    GeneralName::IPAddress(bytes) => names.addresses.push(address(bytes)),
                    GeneralName::RFC822Name(_) => names.emails += 1,
                    _ => names.others += 1,
                }
            }
        }
    }
    Ok(names)
}

/// Validates a request for a node client certificate.
pub(super) fn validate_node_client(names: &Names, usages: &[String]) -> Result<(), String> {
    validate_node_names(names)?;
    if names.hosts > 0 {
        return Err("DNS subjectAltNames are not allowed".to_owned());
    }
    if !names.addresses.is_empty() {
        return Err("IP subjectAltNames are not allowed".to_owned());
    }
    validate_usages(usages, "client auth")
}

/// Validates a request for a node serving certificate.
pub(super) fn validate_node_server(names: &Names, usages: &[String]) -> Result<(), String> {
    validate_node_names(names)?;
    if names.hosts == 0 && names.addresses.is_empty() {
        return Err("DNS or IP subjectAltName is required".to_owned());
    }
    validate_usages(usages, "server auth")
}

/// Validates a request for an API server client certificate.
pub(super) fn validate_client(usages: &[String]) -> Result<(), String> {
    let allowed = ["digital signature", "key encipherment", "client auth"];
    if let Some(usage) = usages.iter().find(|usage| !allowed.contains(&usage.as_str())) {
        return Err(format!("invalid usage for client certificate: {usage}"));
    }
    if !usages.iter().any(|usage| usage == "client auth") {
        return Err("missing required usage for client certificate: client auth".to_owned());
    }
    Ok(())
}

fn validate_node_names(names: &Names) -> Result<(), String> {
    if names.organizations != ["system:nodes"] {
        return Err("subject organization is not system:nodes".to_owned());
    }
    if names.emails > 0 {
        return Err("Email subjectAltNames are not allowed".to_owned());
    }
    if names.others > 0 {
        return Err("URI subjectAltNames are not allowed".to_owned());
    }
    if !names.common_name.starts_with("system:node:") {
        return Err("subject common name does not begin with system:node:".to_owned());
    }
    Ok(())
}

/// Requires exactly `purpose`, digital signature and, optionally, key encipherment.
fn validate_usages(usages: &[String], purpose: &str) -> Result<(), String> {
    let mut actual: Vec<&str> = usages.iter().map(String::as_str).collect();
    actual.sort_unstable();
    actual.dedup();
    let mut expected = [purpose, "digital signature", "key encipherment"];
    expected.sort_unstable();
    let without: Vec<&str> = expected.iter().copied().filter(|usage| *usage != "key encipherment").collect();
    if actual == expected || actual == without {
        return Ok(());
    }
    Err("usages did not match".to_owned())
}
