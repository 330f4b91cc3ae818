//! Validation of IP addresses, CIDRs and ports.
//!
//! Wording: k8s.io/apimachinery/pkg/util/validation.

use std::net::IpAddr;

use corten_api::IntOrString;
use corten_api::field::FieldErrors;
use corten_api::label;

use crate::text;

pub(crate) const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
pub(crate) const PORT_RANGE: &str = "must be between 1 and 65535, inclusive";
const INVALID_IP: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
pub(crate) const INVALID_CIDR: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
const IP_LEADING_ZEROS: &str = "must not have leading 0s";
const CIDR_LEADING_ZEROS: &str = "must not have leading 0s in IP or prefix length";
const MAPPED_IP: &str = "must not be an IPv4-mapped IPv6 address";
const MAPPED_CIDR: &str = "must not have an IPv4-mapped IPv6 address";
const HOST_BITS: &str = "must not have bits set beyond the prefix length";

/// Validates an IP address. Returns `None`, with an error added, if it cannot be parsed.
pub(crate) fn validate_ip(text: &str, path: &str, errs: &mut FieldErrors) -> Option<IpAddr> {
    let address: Option<IpAddr> = text.parse().ok();
    match address {
        None if strip_leading_zeros(text).parse::<IpAddr>().is_ok() => errs.invalid(path, text, IP_LEADING_ZEROS),
        None => errs.invalid(path, text, INVALID_IP),
        Some(address) if is_mapped(address) => errs.invalid(path, text, MAPPED_IP),
        Some(_) => {}
    }
    address
}

/// Whether the address is an IPv4-mapped IPv6 address, whose family is ambiguous.
fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.to_ipv4_mapped().is_some())
}

/// Strips leading zeros, which some parsers treat as an octal prefix.
fn strip_leading_zeros(text: &str) -> String {
    let strip = |part: &str| {
        let rest = part.trim_start_matches('0');
        let is_zero = part.starts_with('0') && !rest.starts_with(|letter: char| letter.is_ascii_digit());
        if is_zero { format!("0{rest}") } else { rest.to_owned() }
    };
    text.split_inclusive(['.', '/']).map(strip).collect()
}

/// Parses a CIDR such as 10.0.0.0/8 into its unmasked address and prefix length.
pub(crate) fn parse_cidr(text: &str) -> Option<(IpAddr, u8)> {
    let (address, length) = text.split_once('/')?;
    let address: IpAddr = address.parse().ok()?;
    let digits = length.bytes().all(|byte| byte.is_ascii_digit()) && (length == "0" || !length.starts_with('0'));
    let length: u8 = length.parse().ok().filter(|_| digits)?;
    (length <= if address.is_ipv4() { 32 } else { 128 }).then_some((address, length))
}

/// Validates a CIDR. Returns `None`, with an error added, if it cannot be parsed.
pub(crate) fn validate_cidr(text: &str, path: &str, errs: &mut FieldErrors) -> Option<(IpAddr, u8)> {
    let cidr = parse_cidr(text);
    match cidr {
        None if parse_cidr(&strip_leading_zeros(text)).is_some() => errs.invalid(path, text, CIDR_LEADING_ZEROS),
        None => errs.invalid(path, text, INVALID_CIDR),
        Some((address, _)) if is_mapped(address) => errs.invalid(path, text, MAPPED_CIDR),
        Some((address, length)) if network(address, length) != address => errs.invalid(path, text, HOST_BITS),
        Some(_) => {}
    }
    cidr
}

/// Whether the second CIDR is a strict subset of the first.
pub(crate) fn strictly_contains((outer, outer_length): (IpAddr, u8), (inner, inner_length): (IpAddr, u8)) -> bool {
    outer_length < inner_length && network(outer, outer_length) == network(inner, outer_length)
}

/// Returns the network address of a CIDR.
pub(crate) fn network(address: IpAddr, length: u8) -> IpAddr {
    let length = u32::from(length);
    match address {
        IpAddr::V4(address) => {
            let mask = u32::MAX.checked_shl(32 - length).unwrap_or(0);
            IpAddr::from((u32::from(address) & mask).to_be_bytes())
        }
        IpAddr::V6(address) => {
            let mask = u128::MAX.checked_shl(128 - length).unwrap_or(0);
            IpAddr::from((u128::from(address) & mask).to_be_bytes())
        }
    }
}

/// Validates a port number.
pub(crate) fn validate_port_number(number: i32, path: &str, errs: &mut FieldErrors) {
    if !(1..=65_535).contains(&number) {
        errs.invalid(path, number, PORT_RANGE);
    }
}

/// Returns the validation errors of a port name.
pub(crate) fn port_name_problems(name: &str) -> Vec<String> {
    let mut problems = text::too_long(name, 15);
    if !name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-') {
        problems.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".to_owned());
    }
    if !name.bytes().any(|byte| byte.is_ascii_lowercase()) {
        problems.push("must contain at least one letter (a-z)".to_owned());
    }
    if name.contains("--") {
        problems.push("must not contain consecutive hyphens".to_owned());
    }
    if name.starts_with('-') || name.ends_with('-') {
        problems.push("must not begin or end with a hyphen".to_owned());
    }
    problems
}

/// Validates a port number or name.
pub(crate) fn validate_port_or_name(port: &IntOrString, path: &str, errs: &mut FieldErrors) {
    match port {
        IntOrString::Int(number) => self::validate_port_number(*number, path, errs),
        IntOrString::String(name) => text::report(port_name_problems(name), name, path, errs),
    }
}

/// Validates a port protocol.
pub(crate) fn validate_protocol(protocol: &str, path: &str, errs: &mut FieldErrors) {
    text::one_of(Some(protocol), PROTOCOLS, path, errs);
}

/// Returns the validation errors of a wildcard DNS name (`*.example.com`).
pub(crate) fn wildcard_problems(name: &str) -> Vec<String> {
    let is_valid =
        name.len() <= 253 && name.strip_prefix("*.").is_some_and(|rest| label::subdomain_problems(rest).is_empty());
    if is_valid {
        return Vec::new();
    }
    vec![
        "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of \
         lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character (e.g. '*.example.com', \
         regex used for validation is '\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"
            .to_owned(),
    ]
}

/// Validates a domain-prefixed path such as `example.com/path`, as used for controller and signer names.
pub(crate) fn validate_domain_prefixed_path(text: &str, path: &str, errs: &mut FieldErrors) {
    if text.is_empty() {
        return errs.required(path, "");
    }
    let Some((domain, rest)) = text.split_once('/').filter(|(domain, rest)| !domain.is_empty() && !rest.is_empty())
    else {
        return errs.invalid(path, text, "must be a domain-prefixed path (such as \"acme.io/foo\")");
    };
    text::subdomain(domain, path, errs);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte);
    if !rest.bytes().all(is_allowed) {
        let why = "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
        errs.invalid(path, rest, why);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cidrs_are_parsed_and_compared() {
        for bad in ["10.0.0.0", "10.0.0.0/33", "10.0.0/8", "::/129", "10.0.0.0/+8", "/8", "10.0.0.0/", "10.0.0.0/08"] {
            assert_eq!(parse_cidr(bad), None, "{bad}");
        }
        let within = |outer: &str, inner: &str| {
            strictly_contains(parse_cidr(outer).expect("a range"), parse_cidr(inner).expect("a range"))
        };
        assert!(
            within("10.0.0.0/8", "10.1.0.0/16") && within("0.0.0.0/0", "10.0.0.0/8") && within("::/0", "2001::/16")
        );
        assert!(!within("10.0.0.0/8", "10.0.0.0/8") && !within("10.0.0.0/8", "11.0.0.0/16"));
        assert!(!within("::/0", "10.0.0.0/8"));
    }

    #[test]
    fn ambiguous_addresses_are_rejected() {
        let mut errs = FieldErrors::default();
        for text in ["x", "10.0.0.1", "010.0.0.1", "::ffff:10.0.0.1", "2001:0db8::1"] {
            validate_ip(text, "ip", &mut errs);
        }
        for text in ["x", "10.0.0.0/8", "10.0.0.1/8", "10.00.0.0/8", "10.0.0.0/08", "::ffff:10.0.0.0/104", "::/0"] {
            validate_cidr(text, "cidr", &mut errs);
        }
        let lines = |errs: &FieldErrors| errs.0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        expect_test::expect![[r#"
            ip: Invalid value: "x": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)
            ip: Invalid value: "010.0.0.1": must not have leading 0s
            ip: Invalid value: "::ffff:10.0.0.1": must not be an IPv4-mapped IPv6 address
            cidr: Invalid value: "x": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)
            cidr: Invalid value: "10.0.0.1/8": must not have bits set beyond the prefix length
            cidr: Invalid value: "10.00.0.0/8": must not have leading 0s in IP or prefix length
            cidr: Invalid value: "10.0.0.0/08": must not have leading 0s in IP or prefix length
            cidr: Invalid value: "::ffff:10.0.0.0/104": must not have an IPv4-mapped IPv6 address"#]]
        .assert_eq(&lines(&errs));
    }

    #[test]
    fn port_names_are_validated() {
        for good in ["http", "a", "1a", "a-1", "abcdefghijklmno"] {
            assert_eq!(port_name_problems(good), Vec::<String>::new(), "{good}");
        }
        for bad in ["", "80", "a--b", "-a", "a-", "A", "abcdefghijklmnop"] {
            assert!(!port_name_problems(bad).is_empty(), "{bad}");
        }
    }
}
