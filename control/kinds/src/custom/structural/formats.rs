//! The string formats that are validated. Other formats are ignored.
//!
//! Spec: the `format` field of `JSONSchemaProps` in the Kubernetes API reference.

use std::net::{Ipv4Addr, Ipv6Addr};

use corten_base::Timestamp;

/// The check of one format.
#[derive(Clone, Copy)]
pub(crate) struct Format(fn(&str) -> bool);

impl Format {
    /// Returns a known format. Dashes in the name are ignored.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Some(Self(match name.replace('-', "").as_str() {
            "bsonobjectid" => |text| is_hex(text, 24),
            "byte" => is_base64,
            "cidr" => is_cidr,
            "creditcard" => is_credit_card,
            "date" => is_date,
            "datetime" => is_date_time,
            "duration" => is_duration,
            "email" => is_email,
            "hexcolor" => |text| [3, 6].iter().any(|length| is_hex(text.strip_prefix('#').unwrap_or(text), *length)),
            "hostname" => is_hostname,
            "ipv4" => |text| is_ipv4(text) || text.contains('.') && text.parse::<Ipv6Addr>().is_ok(),
            "ipv6" => |text| text.parse::<Ipv6Addr>().is_ok(),
            "isbn" => |text| is_isbn10(text) || is_isbn13(text),
            "isbn10" => is_isbn10,
            "isbn13" => is_isbn13,
            "k8slongname" => |text| corten_api::label::subdomain_problems(text).is_empty(),
            "k8sshortname" => |text| crate::text::label_problems(text).is_empty(),
            "mac" => is_mac,
            "password" => |_| true,
            "rgbcolor" => is_rgb_color,
            "ssn" => |text| has_groups(text, &['-', ' '], &[3, 2, 4]),
            "uri" => is_request_uri,
            "uuid" => |text| is_uuid(text, None),
            "uuid3" => |text| is_uuid(text, Some(b'3')),
            "uuid4" => |text| is_uuid(text, Some(b'4')),
            "uuid5" => |text| is_uuid(text, Some(b'5')),
            _ => return None,
        }))
    }

    pub(super) fn accepts(self, text: &str) -> bool {
        self.0(text)
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether the text consists of groups of digits with the given lengths.
fn has_groups(text: &str, separators: &[char], lengths: &[usize]) -> bool {
    text.split(separators).all(is_digits) && text.split(separators).map(str::len).eq(lengths.iter().copied())
}

fn is_base64(text: &str) -> bool {
    let data = text.trim_end_matches('=');
    let is_padded = text.len().is_multiple_of(4) && text.len() - data.len() <= 2;
    is_padded && !data.is_empty() && data.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte))
}

fn is_date(text: &str) -> bool {
    // The year 9999 ends after the largest timestamp, and is as long as the year 1999.
    has_groups(text, &['-'], &[4, 2, 2])
        && format!("{}T00:00:00Z", text.replace("9999", "1999")).parse::<Timestamp>().is_ok()
}

fn is_date_time(text: &str) -> bool {
    let Some((date, time)) = text.split_once(['T', 't']) else { return false };
    let Some((clock, rest)) = time.split_at_checked(8) else { return false };
    let fraction = rest.strip_prefix(['.', ',']).filter(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    let zone = fraction.map_or(rest, |rest| rest.trim_start_matches(|letter: char| letter.is_ascii_digit()));
    let is_offset = zone.strip_prefix(['+', '-']).is_some_and(|offset| has_groups(offset, &[':'], &[2, 2]));
    is_date(date)
        && has_groups(clock, &[':'], &[2, 2, 2])
        && clock.split(':').zip(["23", "59", "59"]).all(|(part, max)| part <= max)
        && (is_offset || zone.eq_ignore_ascii_case("z"))
}

/// Accepts Go's durations, and any text that contains a number followed by a unit, such as `3 days`.
fn is_duration(text: &str) -> bool {
    const UNITS: [&str; 12] = ["ns", "us", "µs", "μs", "ms", "s", "m", "h", "hr", "d", "w", "wk"];
    const PREFIXES: [&str; 8] = ["nano", "micro", "milli", "sec", "min", "hour", "day", "week"];
    let is_unit = |rest: &str| {
        let word = rest.trim_start().split(|letter: char| !letter.is_alphabetic()).next().unwrap_or_default();
        let word = word.to_lowercase();
        UNITS.contains(&word.as_str()) || PREFIXES.iter().any(|prefix| word.starts_with(prefix))
    };
    corten_base::duration::parse(text).is_some()
        || text.split(|letter: char| letter.is_ascii_digit()).skip(1).any(is_unit)
}

/// Accepts an RFC 5322 address, with or without a display name or trailing comment.
fn is_email(text: &str) -> bool {
    let is_atom = |atom: &str| {
        !atom.is_empty() && atom.chars().all(|letter| letter > ' ' && !"()<>[]:;@\\,\"\x7f".contains(letter))
    };
    let text = text.trim();
    let text = text.strip_suffix(')').and_then(|rest| rest.split_once(" (")).map_or(text, |(address, _)| address);
    let address = text.strip_suffix('>').and_then(|rest| rest.rsplit_once('<')).map_or(text, |(_, address)| address);
    let Some((local, domain)) = address.rsplit_once('@') else { return false };
    let is_enclosed = |part: &str, open, close| part.len() > 2 && part.starts_with(open) && part.ends_with(close);
    (is_enclosed(local, '"', '"') || local.split('.').all(is_atom))
        && (is_enclosed(domain, '[', ']') || domain.split('.').all(is_atom))
}

fn is_hostname(text: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || !letter.is_ascii() || "$+<=>^`|~".contains(letter);
    let is_label = |label: &str| {
        let is_inner = |letter| is_plain(letter) || letter == '-';
        label.len() <= 63 && label.starts_with(is_plain) && label.chars().all(is_inner)
    };
    match text.rsplit_once('.') {
        // Upstream allows a dash in a single label only as the second character.
        None => is_label(text) && text.chars().skip(2).all(is_plain),
        Some((labels, top)) => {
            let is_top = is_label(top) && top.chars().count() > 1 && top.chars().all(char::is_alphabetic);
            text.len() <= 255 && is_top && labels.split('.').all(|label| is_label(label) && !label.ends_with('-'))
        }
    }
}

/// Unlike [`Ipv4Addr`], accepts leading zeros.
fn is_ipv4(text: &str) -> bool {
    text.parse::<Ipv4Addr>().is_ok()
        || text.split('.').count() == 4 && text.split('.').all(|part| is_digits(part) && part.parse::<u8>().is_ok())
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/').filter(|(_, length)| is_digits(length)) else { return false };
    let within = |bits: u8| length.parse::<u8>().is_ok_and(|length| length <= bits);
    is_ipv4(address) && within(32) || address.parse::<Ipv6Addr>().is_ok() && within(128)
}

fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4)].into_iter().any(|(separator, digits)| {
        let bytes = text.split(separator).count() * digits / 2;
        [6, 8, 20].contains(&bytes) && text.split(separator).all(|group| is_hex(group, digits))
    })
}

fn is_uuid(text: &str, version: Option<u8>) -> bool {
    let mut rest = text;
    for (index, length) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        rest = rest.strip_prefix('-').filter(|_| index > 0).unwrap_or(rest);
        let Some((group, after)) = rest.split_at_checked(length).filter(|(group, _)| is_hex(group, length)) else {
            return false;
        };
        match (index, version, group.as_bytes()[0]) {
            (2, Some(version), first) if first != version => return false,
            (3, Some(b'4' | b'5'), first) if !b"89abAB".contains(&first) => return false,
            _ => rest = after,
        }
    }
    rest.is_empty()
}

/// Accepts an absolute URI or an absolute path.
fn is_request_uri(text: &str) -> bool {
    let is_escaped = |part: &str| part.split('%').skip(1).all(|rest| rest.get(..2).is_some_and(|hex| is_hex(hex, 2)));
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    if text.bytes().any(|byte| byte.is_ascii_control()) {
        return false;
    }
    let target = text.split('?').next().unwrap_or_default();
    let Some((_, rest)) = target.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) else {
        return text == "*" || target.starts_with('/') && is_escaped(target);
    };
    let Some(rest) = rest.strip_prefix("//") else { return !rest.starts_with('/') || is_escaped(rest) };
    let host = rest.split('/').next().and_then(|authority| authority.rsplit('@').next()).unwrap_or_default();
    let port = host.rsplit(']').next().and_then(|tail| tail.rsplit_once(':')).map_or("", |(_, port)| port);
    is_escaped(rest)
        && (port.is_empty() || is_digits(port))
        && !host.contains([' ', '\\', '^', '`', '{', '|', '}', '#'])
}

fn is_rgb_color(text: &str) -> bool {
    let is_channel = |part: &str| part.trim().parse::<u8>().is_ok_and(|value| value.to_string() == part.trim());
    let channels = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')'));
    channels.is_some_and(|channels| channels.split(',').count() == 3 && channels.split(',').all(is_channel))
}

/// Returns the weighted sum of an ISBN's digits, if it has `length` of them. A last `X` of ten counts as 10.
fn isbn_sum(text: &str, length: u32, weight: fn(u32) -> u32) -> Option<u32> {
    let letters = text.chars().filter(|letter| *letter != '-' && !letter.is_whitespace());
    if letters.clone().count() != length as usize {
        return None;
    }
    let digit =
        |index, letter: char| if (length, index, letter) == (10, 9, 'X') { Some(10) } else { letter.to_digit(10) };
    (0..).zip(letters).map(|(index, letter)| Some(digit(index, letter)? * weight(index))).sum()
}

fn is_isbn10(text: &str) -> bool {
    isbn_sum(text, 10, |index| index + 1).is_some_and(|sum| sum.is_multiple_of(11))
}

fn is_isbn13(text: &str) -> bool {
    isbn_sum(text, 13, |index| 1 + index % 2 * 2).is_some_and(|sum| sum.is_multiple_of(10))
}

/// Checks the length and the Luhn checksum, but not the issuer's prefix.
fn is_credit_card(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().rev().filter_map(|letter| letter.to_digit(10)).take(17).collect();
    let weighted = |(index, digit): (usize, &u32)| if index % 2 == 1 { digit * 2 % 10 + digit / 5 } else { *digit };
    (13..=16).contains(&digits.len()) && digits.iter().enumerate().map(weighted).sum::<u32>().is_multiple_of(10)
}
