//! Decoding of request bodies, and validation against the schema of their kind.

use corten_api::codec::{self, StrictErrors};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::protobuf::{self, Protobuf};
use corten_api::schema::Schema;
use corten_api::status::Status;
use corten_kinds::{AnyKind, CustomKind};
use http::header::CONTENT_TYPE;
use serde_json::Value;

use crate::http::negotiate::MEDIA_TYPES;
use crate::http::request::{Query, Request};
use crate::http::warnings::Warnings;
use crate::meta;

/// Parses a body by its content type. `names` are the default API version and kind for a protobuf body.
pub(crate) fn parse(request: &Request, names: (&str, &str)) -> Result<(Value, StrictErrors), Status> {
    let kind = request.header(CONTENT_TYPE).unwrap_or("application/json");
    let result = match kind.split(';').next().unwrap_or_default().trim() {
        // Some clients send JSON without a content type.
        "application/json" | "" | "*/*" => codec::json(&request.body),
        "application/yaml" | "application/x-yaml" | "text/yaml" => codec::yaml(&request.body),
        protobuf::MEDIA_TYPE => {
            let decoded = Protobuf::shared().decode(&request.body, Some(names));
            decoded.map(|decoded| (decoded.value, StrictErrors::default()))
        }
        _ => {
            return Err(Status::unsupported_media_type(format!(
                "the body of the request was in an unknown format - accepted media types include: {MEDIA_TYPES}"
            )));
        }
    };
    result.map_err(|error| refusal(error, |why| Status::bad_request(format!("{why} ({})", summary(&request.body)))))
}

/// Returns 413 for input that is over a size limit, and otherwise the result of `malformed`.
pub(crate) fn refusal(error: codec::DecodeError, malformed: impl FnOnce(&str) -> Status) -> Status {
    if error.is_too_large() { Status::failure(413, "RequestEntityTooLarge", error.0) } else { malformed(&error.0) }
}

/// Returns the start of a body, for error messages.
fn summary(body: &[u8]) -> String {
    const MAX: usize = 30;
    let (start, more) = (&body[..body.len().min(MAX)], if body.len() > MAX { " ..." } else { "" });
    match start.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => format!("{}{more}", String::from_utf8_lossy(start)),
        Some(_) => format!("{}{more}", hex::encode(start)),
    }
}

/// Decodes the object in a body and validates it against the schema of its kind.
pub(crate) fn object(request: &Request, names: &Names) -> Result<(Value, Warnings), Status> {
    let (mut value, findings) = parse_object(request, names)?;
    default_type(&mut value, names);
    conform(&request.query, names, value, findings)
}

fn parse_object(request: &Request, names: &Names) -> Result<(Value, StrictErrors), Status> {
    parse(request, (&names.api_version(), names.kind)).map_err(|mut status| {
        if status.code == 400 {
            let kind = names.kind;
            status.message =
                format!("the object provided is unrecognized (must be of type {kind}): {}", status.message);
        }
        status
    })
}

/// Defaults `apiVersion` and `kind` from the request path.
fn default_type(value: &mut Value, names: &Names) {
    if let Some(map) = value.as_object_mut() {
        for (field, default) in [("apiVersion", names.api_version()), ("kind", names.kind.to_owned())] {
            if map.get(field).is_none_or(|given| given.is_null() || given.as_str() == Some("")) {
                map.insert(field.to_owned(), default.into());
            }
        }
    }
}

/// Decodes the object in a body to the form that the pipeline has for `kind`, and records the warnings.
pub(crate) fn stored_object(request: &Request, kind: &dyn AnyKind) -> Result<Value, Status> {
    if kind.custom().is_some() && request.header(CONTENT_TYPE).is_some_and(|one| one.starts_with(protobuf::MEDIA_TYPE))
    {
        return Err(Status::unsupported_media_type(
            "the body of the request was in an unknown format - accepted media types include: application/json, application/yaml",
        ));
    }
    let (mut value, findings) = parse_object(request, kind.names())?;
    if kind.custom().is_none() {
        default_type(&mut value, kind.names());
    }
    let (mut value, warnings) = conform_kind(&request.query, kind, value, findings)?;
    request.warnings.extend(warnings);
    request.warnings.extend(meta::remove_duplicate_owners(&mut value, false));
    kind.to_stored(value)
}

/// Validates an object against the schema of a served kind. A custom object is also pruned and defaulted.
pub(crate) fn conform_kind(
    query: &Query,
    kind: &dyn AnyKind,
    value: Value,
    findings: StrictErrors,
) -> Result<(Value, Warnings), Status> {
    conform_to(query, kind.names(), kind.custom(), value, findings)
}

/// Validates an object against the schema of a built-in type.
pub(crate) fn conform(
    query: &Query,
    names: &Names,
    value: Value,
    findings: StrictErrors,
) -> Result<(Value, Warnings), Status> {
    conform_to(query, names, None, value, findings)
}

fn conform_to(
    query: &Query,
    names: &Names,
    custom: Option<&CustomKind>,
    mut value: Value,
    mut findings: StrictErrors,
) -> Result<(Value, Warnings), Status> {
    let (version, kind) = (names.api_version(), names.kind);
    let unrecognized =
        |why: &str| Status::bad_request(format!("the object provided is unrecognized (must be of type {kind}): {why}"));
    if !value.is_object() {
        return Err(unrecognized("couldn't get version/kind; the object is no JSON object"));
    }
    match (value["apiVersion"].as_str(), value["kind"].as_str()) {
        (_, None | Some("")) => return Err(unrecognized("Object 'Kind' is missing")),
        (found, _) if custom.is_some() && found != Some(&version) => {
            let found = found.unwrap_or_default();
            return Err(Status::bad_request(format!(
                "the API version in the data ({found}) does not match the expected API version ({version})"
            )));
        }
        (_, Some(found)) if custom.is_some() && found != kind => {
            let mut errs = FieldErrors::default();
            errs.invalid("kind", found, format!("must be {kind}"));
            let name = value["metadata"]["name"].as_str().unwrap_or_default();
            return Err(Status::invalid(&Names { kind: found, ..*names }, name, &errs));
        }
        (None | Some(""), _) => return Err(unrecognized("Object 'apiVersion' is missing")),
        (Some(found_version), Some(found)) if found_version != version || found != kind => {
            let short = found_version.rsplit('/').next().unwrap_or_default();
            return Err(Status::bad_request(format!(
                "{found} in version {short:?} cannot be handled as a {kind}: no kind {found:?} of version {found_version:?} is served here, only {kind:?} of {version:?}"
            )));
        }
        _ => {}
    }
    let decode_error = |why: &str| {
        Status::bad_request(format!("{kind} in version {:?} cannot be handled as a {kind}: {why}", names.version))
    };
    let conformed = match (custom, Schema::shared().find(names.group, names.version, kind)) {
        (Some(custom), _) => custom.conform(&mut value, &mut findings),
        (None, Some(root)) => codec::conform(Schema::shared(), root, &mut value, &mut findings),
        (None, None) => return Err(Status::no_such_path()),
    };
    conformed.map_err(|error| refusal(error, decode_error))?;
    let warnings = field_warnings(query, &findings, |why| decode_error(&format!("strict decoding error: {why}")))?;
    Ok((value, warnings))
}

/// Applies Go's `omitempty` to an object in its storage version: `args: []` is removed, and so is `restartPolicy: ""`,
/// which later defaulting then fills in.
pub(crate) fn omit_empty(kind: &dyn AnyKind, object: &mut Value) {
    let names = kind.stored();
    if kind.custom().is_none() {
        Protobuf::shared().omit_empty(&names.api_version(), names.kind, object);
    }
}

/// Like [`omit_empty`], and adds the fields that Go always serializes, such as `status: {}`. Objects are stored in this
/// form.
pub(crate) fn settle_empty(kind: &dyn AnyKind, object: &mut Value) {
    let names = kind.stored();
    if kind.custom().is_none() {
        Protobuf::shared().normalize_empty(&names.api_version(), names.kind, object);
    }
}

/// Applies `fieldValidation` to the findings: ignores them, returns warnings, or fails with `strict_error`.
pub(crate) fn field_warnings(
    query: &Query,
    findings: &StrictErrors,
    strict_error: impl FnOnce(&str) -> Status,
) -> Result<Warnings, Status> {
    match query.get("fieldValidation") {
        Some("Strict") if !findings.is_empty() => Err(strict_error(&findings.summary())),
        Some("Strict" | "Ignore") => Ok(Vec::new()),
        _ => Ok(findings.messages()),
    }
}
