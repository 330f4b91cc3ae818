//! Kubernetes' format library, as in `format.dns1123Label().validate(name)`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_api::label;

use super::Param::{self, List, Optional, Str};
use super::{Function, Overload, function, global, method, with_string};
use crate::cost::Cost;
use crate::types::Opaque;
use crate::value::{self, Fault, NamedFormat, Outcome, Timestamp, Url, Value};

pub(super) static FUNCTIONS: &[Function] = &[
    function("validate", &[method(&[FORMAT, Str], Optional(&List(&Str))).costs(Cost::Validate)], |args, meter| {
        let [Value::Format(format), Value::String(text)] = args else { return Err(Fault::NoOverload) };
        let problems = (format.problems)(text);
        let list = (!problems.is_empty()).then(|| value::List::of_strings(problems, meter)).transpose()?;
        Value::optional(list, meter)
    }),
    function("format.named", &[global(&[Str], Optional(&FORMAT))], |args, meter| {
        with_string(args, |name| Value::optional(named(name).ok(), meter))
    }),
    function("format.dns1123Label", CONSTANT, |_, _| named("dns1123Label")),
    function("format.dns1123Subdomain", CONSTANT, |_, _| named("dns1123Subdomain")),
    function("format.dns1035Label", CONSTANT, |_, _| named("dns1035Label")),
    function("format.dns1123LabelPrefix", CONSTANT, |_, _| named("dns1123LabelPrefix")),
    function("format.dns1123SubdomainPrefix", CONSTANT, |_, _| named("dns1123SubdomainPrefix")),
    function("format.dns1035LabelPrefix", CONSTANT, |_, _| named("dns1035LabelPrefix")),
    function("format.qualifiedName", CONSTANT, |_, _| named("qualifiedName")),
    function("format.labelValue", CONSTANT, |_, _| named("labelValue")),
    function("format.uri", CONSTANT, |_, _| named("uri")),
    function("format.uuid", CONSTANT, |_, _| named("uuid")),
    function("format.byte", CONSTANT, |_, _| named("byte")),
    function("format.date", CONSTANT, |_, _| named("date")),
    function("format.datetime", CONSTANT, |_, _| named("datetime")),
];

const FORMAT: Param = Param::Opaque(Opaque::Format);
const CONSTANT: &[Overload] = &[global(&[], FORMAT)];
const MAX_LABEL_BYTES: usize = 63;

const fn format(name: &'static str, pattern_size: u64, problems: fn(&str) -> Vec<String>) -> NamedFormat {
    NamedFormat { name, pattern_size, problems }
}

static FORMATS: &[NamedFormat] = &[
    format("dns1123Label", 30, dns_1123_label),
    format("dns1123Subdomain", 60, label::subdomain_problems),
    format("dns1035Label", 30, dns_1035_label),
    format("dns1123LabelPrefix", 30, |text| dns_1123_label(&completed(text))),
    format("dns1123SubdomainPrefix", 60, |text| label::subdomain_problems(&completed(text))),
    format("dns1035LabelPrefix", 30, |text| dns_1035_label(&completed(text))),
    format("qualifiedName", 60, label::key_problems),
    format("labelValue", 40, label::value_problems),
    format("uri", 1103, |text| Url::parse_request(text).err().into_iter().collect()),
    format("uuid", 70, |text| require(is_uuid(text), "does not match the UUID format")),
    format("byte", 84, |text| require(!text.is_empty() && STANDARD.decode(text).is_ok(), "invalid base64")),
    format("date", 71, |text| require(Timestamp::parse_date(text).is_some(), "invalid date")),
    format("datetime", 71, |text| require(Timestamp::parse(&text.to_ascii_uppercase()).is_some(), "invalid datetime")),
];

fn named<'a>(name: &str) -> Outcome<'a> {
    FORMATS.iter().find(|format| format.name == name).map(Value::Format).ok_or(Fault::NoOverload)
}

fn require(valid: bool, problem: &str) -> Vec<String> {
    if valid { Vec::new() } else { vec![problem.to_owned()] }
}

/// A prefix of a generated name may end with a dash.
fn completed(prefix: &str) -> String {
    match prefix.strip_suffix('-') {
        Some(rest) if !rest.is_empty() => format!("{rest}a"),
        _ => prefix.to_owned(),
    }
}

fn is_label(text: &str) -> bool {
    !text.is_empty()
        && text.trim_matches('-') == text
        && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}

fn label_problems(text: &str, valid: bool, rule: &str) -> Vec<String> {
    [require(text.len() <= MAX_LABEL_BYTES, "must be no more than 63 bytes"), require(valid, rule)].concat()
}

pub(super) fn dns_1123_label(text: &str) -> Vec<String> {
    let rule = if text.split('.').all(is_label) {
        "must not contain dots"
    } else {
        "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end \
         with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is \
         '[a-z0-9]([-a-z0-9]*[a-z0-9])?')"
    };
    label_problems(text, is_label(text), rule)
}

fn dns_1035_label(text: &str) -> Vec<String> {
    let rule = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic \
                character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for \
                validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
    label_problems(text, is_label(text) && text.starts_with(|c: char| c.is_ascii_lowercase()), rule)
}

/// The dashes between the groups are optional.
fn is_uuid(text: &str) -> bool {
    let rest = [8, 4, 4, 4, 12].into_iter().try_fold(text, |rest, length| {
        let (group, rest) = rest.strip_prefix('-').filter(|_| length != 8).unwrap_or(rest).split_at_checked(length)?;
        group.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(rest)
    });
    rest == Some("")
}
