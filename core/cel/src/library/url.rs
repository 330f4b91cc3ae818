//! Kubernetes' URL library. It follows Go's `net/url`, which unlike the WHATWG standard does not normalize.

use std::collections::BTreeMap;
use std::rc::Rc;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

use super::Param::{self, Bool, List, Map, Str};
use super::{Function, Overload, function, global, method, with_string};
use crate::cost::Cost;
use crate::types::Opaque;
use crate::value::{self, Fault, Key, Meter, Outcome, Url, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("url", &[global(&[Str], URL).costs(Cost::Scan)], |args, meter| {
        with_string(args, |text| {
            meter.allocate(size_of::<Url>() + 4 * text.len())?;
            let url = Url::parse_request(text).and_then(|_| Url::parse(text, false));
            let url = url.map_err(|problem| format!("URL parse error during conversion from string: {problem}"))?;
            Ok(Value::Url(Rc::new(url)))
        })
    }),
    function("isURL", &[global(&[Str], Bool)], |args, _| {
        with_string(args, |text| Ok(Value::Bool(Url::parse_request(text).is_ok())))
    }),
    function("getScheme", PART, |args, meter| meter.string(&receiver(args)?.scheme)),
    function("getHost", PART, |args, meter| meter.string(&receiver(args)?.host)),
    function("getHostname", PART, |args, meter| meter.string(receiver(args)?.hostname_and_port().0)),
    function("getPort", PART, |args, meter| meter.string(receiver(args)?.hostname_and_port().1)),
    function("getEscapedPath", PART, |args, meter| meter.string(&receiver(args)?.escaped_path)),
    function("getQuery", &[method(&[URL], Map(&Str, &List(&Str)))], query),
];

const URL: Param = Param::Opaque(Opaque::Url);
const PART: &[Overload] = &[method(&[URL], Str)];

/// The characters that make a path count as not escaped.
const INVALID_IN_PATH: &str = " \"#<>?\\^`{|}";
/// The characters that are escaped in such a path.
const ESCAPED_IN_PATH: &AsciiSet = &{
    let (mut set, mut rest) = (CONTROLS.add(b'%'), " \"#<>?\\^`{|}!'()*[]".as_bytes());
    while let [first, others @ ..] = rest {
        (set, rest) = (set.add(*first), others);
    }
    set
};

impl Url {
    /// Parses an absolute URL or an absolute path, in which `#` does not start a fragment.
    pub(super) fn parse_request(text: &str) -> Result<Self, String> {
        Self::parse(text, true)
    }

    fn parse(text: &str, is_request: bool) -> Result<Self, String> {
        let (reference, fragment) = text.split_once('#').filter(|_| !is_request).unwrap_or((text, ""));
        let url = check_escapes(fragment).and_then(|()| Self::parse_reference(reference, is_request));
        let url = url.map_err(|problem| format!("parse {text:?}: {problem}"))?;
        Ok(Self { text: format!("{}{}", url.scheme, &text[url.scheme.len()..]), ..url })
    }

    fn parse_reference(text: &str, is_request: bool) -> Result<Self, String> {
        if text.bytes().any(|byte| byte.is_ascii_control()) {
            return Err("net/url: invalid control character in URL".to_owned());
        }
        let is_scheme = |scheme: &str| {
            scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
        };
        let (scheme, rest) = match text.split_once(':') {
            _ if text.is_empty() => return Err("empty url".to_owned()),
            Some(("", _)) => return Err("missing protocol scheme".to_owned()),
            Some((scheme, rest)) if is_scheme(scheme) => (scheme, rest),
            _ if text.starts_with('/') || text == "*" => ("", text),
            _ => return Err("invalid URI for request".to_owned()),
        };
        let (mut path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut url = Self { scheme: scheme.to_ascii_lowercase(), query: query.to_owned(), ..Self::default() };
        if !path.starts_with('/') && !scheme.is_empty() {
            return Ok(url);
        }
        if let Some(after) = path.strip_prefix("//")
            && (!scheme.is_empty() || !(is_request || after.starts_with('/')))
        {
            let authority;
            (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
            url.host = parse_authority(authority)?;
        }
        check_escapes(path)?;
        url.escaped_path = if path.contains(|c: char| !c.is_ascii() || INVALID_IN_PATH.contains(c)) {
            percent_encode(&Vec::from_iter(percent_decode_str(path)), ESCAPED_IN_PATH).to_string()
        } else {
            path.to_owned()
        };
        Ok(url)
    }

    fn hostname_and_port(&self) -> (&str, &str) {
        let (host, port) = self.host.rsplit_once(':').filter(|(_, port)| is_port(port)).unwrap_or((&self.host, ""));
        (host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port)
    }
}

fn is_port(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the host with its port.
fn parse_authority(authority: &str) -> Result<String, String> {
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let port = match host.strip_prefix('[') {
        Some(literal) => literal.rsplit_once(']').ok_or("missing ']' in host")?.1,
        None => host.rfind(':').map_or("", |colon| &host[colon..]),
    };
    if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_port) {
        return Err(format!("invalid port {port:?} after host"));
    }
    check_escapes(host)?;
    // In a host, only a percent sign and bytes that are not ASCII may be escaped.
    if let Some(escape) = host.split('%').skip(1).find(|escape| !escape.starts_with("25") && *escape < "8") {
        return Err(format!("invalid URL escape \"%{}\"", &escape[..2]));
    }
    let is_common = |c: char| c.is_ascii_alphanumeric() || "-._~!$&'()*+,;=:%".contains(c);
    if let Some(invalid) = host.chars().find(|&c| c.is_ascii() && !is_common(c) && !"[]<>\"".contains(c)) {
        return Err(format!("invalid character {:?} in host name", invalid.to_string()));
    }
    if !user.chars().all(|c| is_common(c) || c == '@') {
        return Err("net/url: invalid userinfo".to_owned());
    }
    check_escapes(user)?;
    Ok(percent_decode_str(host).decode_utf8_lossy().into_owned())
}

fn check_escapes(text: &str) -> Result<(), String> {
    let mut escapes = text.match_indices('%').map(|(start, _)| &text[start..text.floor_char_boundary(start + 3)]);
    match escapes.find(|escape| escape.bytes().filter(u8::is_ascii_hexdigit).count() < 2) {
        Some(escape) => Err(format!("invalid URL escape {escape:?}")),
        None => Ok(()),
    }
}

fn receiver<'v>(args: &'v [Value<'_>]) -> Result<&'v Url, Fault> {
    if let [Value::Url(url)] = args { Ok(url) } else { Err(Fault::NoOverload) }
}

/// Invalid parameters are left out.
fn query<'a>(args: &[Value<'a>], meter: &mut Meter) -> Outcome<'a> {
    let mut parameters: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    for pair in receiver(args)?.query.split('&') {
        if !pair.is_empty() && !pair.contains(';') && check_escapes(pair).is_ok() {
            meter.allocate_values(4)?;
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            parameters.entry(decode(key)).or_default().push(decode(value));
        }
    }
    let entries = parameters
        .into_iter()
        .map(|(key, values)| Ok((Key::new(&meter.string(&key)?)?, value::List::of_strings(values, meter)?)));
    value::Map::build(entries.collect::<Result<_, Fault>>()?, None, meter)
}
