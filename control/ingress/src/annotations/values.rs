//! Parsers for the values of annotations. An error says what is expected.

use std::net::IpAddr;
use std::time::Duration;

use corten_oidc::Remote;
use corten_routes::{Protocol, Template, Variable, is_connection_header};
use http::uri::{Authority, PathAndQuery};
use http::{HeaderName, HeaderValue};
use ipnet::IpNet;

pub(super) type Parsed<T> = Result<T, String>;

const MAX_TIMEOUT: Duration = Duration::from_hours(365 * 24);

fn accept_if(is_valid: bool, text: &str, expected: &str) -> Parsed<String> {
    if is_valid { Ok(text.to_owned()) } else { Err(expected.to_owned()) }
}

/// At least one item, separated by commas or line breaks.
pub(super) fn list<T>(text: &str, parse: impl Fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    let items = text.split([',', '\n']).map(str::trim).filter(|item| !item.is_empty());
    let items: Vec<T> = items.map(parse).collect::<Parsed<_>>()?;
    if items.is_empty() { Err("the list is empty".to_owned()) } else { Ok(items) }
}

pub(super) fn number(text: &str, min: u32, max: u32) -> Parsed<u32> {
    text.parse().ok().filter(|it| (min..=max).contains(it)).ok_or_else(|| format!("use a number from {min} to {max}"))
}

/// Accepts the spellings of Go and of nginx.
pub(super) fn flag(text: &str) -> Parsed<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "t" | "1" | "on" => Ok(true),
        "false" | "f" | "0" | "off" => Ok(false),
        _ => Err(r#"use "true" or "false""#.to_owned()),
    }
}

pub(super) fn one_of(text: &str, choices: &[&'static str]) -> Parsed<&'static str> {
    let found = choices.iter().copied().find(|choice| choice.eq_ignore_ascii_case(text));
    found.ok_or_else(|| format!("use {}", choices.join(" or ")))
}

pub(super) fn is_password_map(text: &str) -> Parsed<bool> {
    Ok(one_of(text, &["auth-file", "auth-map"])? == "auth-map")
}

pub(super) fn redirect_status(text: &str) -> Parsed<u16> {
    one_of(text, &["301", "302", "303", "307", "308"]).map(|status| status.parse().unwrap_or_default())
}

pub(super) fn seconds(text: &str) -> Parsed<Duration> {
    let time = text.parse().ok().map(Duration::from_secs).or_else(|| corten_base::duration::parse(text));
    let time =
        time.filter(|time| !time.is_zero()).ok_or("use a positive number of seconds, or a duration such as 5m")?;
    Ok(time.min(MAX_TIMEOUT))
}

/// A size as nginx writes it. 0 is no limit.
pub(super) fn size(text: &str) -> Parsed<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit: Option<u64> = match &*text[digits.len()..].to_ascii_lowercase() {
        "" => Some(1),
        "k" | "ki" => Some(1 << 10),
        "m" | "mi" => Some(1 << 20),
        "g" | "gi" => Some(1 << 30),
        _ => None,
    };
    let bytes = unit.and_then(|unit| unit.checked_mul(digits.parse().ok()?));
    let bytes = bytes.ok_or("use a size such as 512k, 8m or 1g, or 0 for no limit")?;
    Ok(if bytes == 0 { u64::MAX } else { bytes })
}

pub(super) fn protocol(text: &str) -> Parsed<Protocol> {
    match &*text.to_ascii_uppercase() {
        "HTTP" => Ok(Protocol { http2: false, tls: false }),
        "HTTPS" => Ok(Protocol { http2: false, tls: true }),
        "GRPC" => Ok(Protocol { http2: true, tls: false }),
        "GRPCS" => Ok(Protocol { http2: true, tls: true }),
        _ => Err("use HTTP, HTTPS, GRPC or GRPCS".to_owned()),
    }
}

pub(super) fn networks(text: &str) -> Parsed<Vec<IpNet>> {
    list(text, |item| {
        let network = item.parse().or_else(|_| item.parse::<IpAddr>().map(Into::into));
        network.map_err(|_| format!("{item:?} is not an address or a CIDR"))
    })
}

/// `NAME=VALUE|VALUE, NAME=VALUE`. A backslash makes a `|` part of a value.
pub(super) fn claims(text: &str) -> Parsed<Vec<(String, Vec<String>)>> {
    list(text, |item| {
        let (name, values) = item.split_once('=').unwrap_or_default();
        let values: Vec<String> =
            values.replace("\\|", "\n").split('|').map(|it| it.trim().replace('\n', "|")).collect();
        let is_valid = !name.is_empty() && !name.ends_with('!') && !values.iter().any(String::is_empty);
        Ok((accept_if(is_valid, name.trim(), "use NAME=VALUE, such as groups=admins|operators")?, values))
    })
}

pub(super) fn object_name(text: &str) -> Parsed<String> {
    accept_if(corten_api::names::is_object_name(text), text, "use the name of a Secret in this namespace")
}

/// `NAME` or `NAMESPACE/NAME`.
pub(super) fn secret_name(text: &str, namespace: &str) -> Parsed<String> {
    object_name(text.strip_prefix(namespace).and_then(|rest| rest.strip_prefix('/')).unwrap_or(text))
}

pub(super) fn config_map_name(text: &str, namespace: &str) -> Parsed<String> {
    secret_name(text, namespace).map_err(|_| "use the name of a ConfigMap in this namespace".to_owned())
}

pub(super) fn remote(text: &str) -> Parsed<Remote> {
    let remote = Remote { url: text.to_owned(), ..Remote::default() };
    remote.validate(&["http", "https"]).map_err(|_| "use a URL that begins with http:// or https://")?;
    Ok(remote)
}

/// Returns a template's text for some request.
fn example(text: &str) -> Parsed<String> {
    Ok(Template::parse(text)?.expand(|variable, example| {
        example.push_str(match variable {
            Variable::Scheme => "https",
            Variable::Target | Variable::Path => "/",
            Variable::Port | Variable::ServicePort => "1",
            Variable::QueryMark => "?",
            _ => "x",
        });
    }))
}

pub(super) fn is_absolute(text: &str) -> bool {
    ["http://", "https://", "$scheme://"].iter().any(|start| text.starts_with(start))
}

/// A template for a redirect. A variable at the start of a path could turn it into a host.
pub(super) fn location(text: &str) -> Parsed<String> {
    let example = example(text)?;
    let is_path = Template::split(text).0.len() > 1 && local_path(&example).is_ok();
    accept_if(is_path || remote(&example).is_ok(), text, "use a URL that begins with http:// or https://")
}

pub(super) fn rewrite_target(text: &str) -> Parsed<String> {
    if is_absolute(text) {
        return location(text);
    }
    let has_only_path = Template::parse(text)?.variables().all(|it| matches!(it, Variable::Group(_) | Variable::Path));
    let is_path = text.starts_with(['/', '$']) && format!("/{text}").parse::<PathAndQuery>().is_ok();
    accept_if(has_only_path && is_path, text, "use a path, with no variables other than $uri and $1 to $9")
}

pub(crate) fn header_template(text: &str) -> Parsed<String> {
    Template::parse(text)?;
    header_value(text)
}

pub(super) fn host_template(text: &str) -> Parsed<String> {
    authority(&example(text)?).map(|_| text.to_owned())
}

pub(super) fn host_name(text: &str) -> Parsed<String> {
    let name = text.to_ascii_lowercase();
    let is_valid = corten_api::names::is_object_name(&name) && !name.split('.').any(str::is_empty);
    accept_if(is_valid, &name, "use a host name")
}

/// Names and wildcards, separated by commas or spaces.
pub(super) fn host_names(text: &str) -> Parsed<Vec<String>> {
    list(&text.replace(' ', ","), |item| {
        host_name(item.strip_prefix("*.").unwrap_or(item)).map(|_| item.to_ascii_lowercase())
    })
}

/// The name of a cookie or parameter.
pub(super) fn token(text: &str) -> Parsed<String> {
    let is_valid = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    accept_if(is_valid && (1..=200).contains(&text.len()), text, "use letters, digits, dashes, dots and underscores")
}

pub(super) fn cookie_path(text: &str) -> Parsed<String> {
    let is_valid = text.starts_with('/') && !text.contains(';') && text.parse::<PathAndQuery>().is_ok();
    accept_if(is_valid, text, "use a path such as /app")
}

pub(super) fn local_path(text: &str) -> Parsed<String> {
    let is_local = text.strip_prefix('/').is_some_and(|rest| !rest.is_empty() && !rest.starts_with(['/', '\\']));
    accept_if(is_local && text.parse::<PathAndQuery>().is_ok(), text, "use a path such as /app")
}

fn authority(text: &str) -> Parsed<String> {
    accept_if(text.parse::<Authority>().is_ok() && !text.contains(['$', '@']), text, "use a host name")
}

pub(super) fn origin(text: &str) -> Parsed<String> {
    let host = text.split_once("://").map(|(_, host)| host.strip_prefix("*.").unwrap_or(host));
    let is_valid =
        text == "*" || text == "null" || host.is_some_and(|host| !host.contains('*') && authority(host).is_ok());
    accept_if(is_valid, &text.to_ascii_lowercase(), "use origins without a path, such as https://shop.example.com")
}

/// Returns the name in lower case.
pub(crate) fn header_name(text: &str) -> Parsed<String> {
    let name = text.parse::<HeaderName>().ok().filter(|name| !is_connection_header(name));
    name.map(|name| name.to_string()).ok_or_else(|| format!("{text:?} is not a header that a route can use"))
}

pub(crate) fn header_value(text: &str) -> Parsed<String> {
    accept_if(text.parse::<HeaderValue>().is_ok(), text, "a header's value must be one line of text")
}
