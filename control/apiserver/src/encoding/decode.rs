//! Decoding of request bodies, and validation against the schema of their kind.

use corten_api::codec::{self, StrictErrors};
use corten_api::names::Names;
use corten_api::protobuf::{self, Protobuf};
use corten_api::schema::Schema;
use corten_api::status::Status;
use corten_kinds::AnyKind;
use http::header::CONTENT_TYPE;
use serde_json::Value;

use crate::http::negotiate::MEDIA_TYPES;
use crate::http::request::{Query, Request};
use crate::http::warnings::Warnings;

/// The `fieldValidation` parameter: how unknown and duplicate fields are handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldValidation {
    Strict,
    Warn,
    Ignore,
}

fn field_validation(query: &Query) -> FieldValidation {
    match query.get("fieldValidation") {
        Some("Strict") => FieldValidation::Strict,
        Some("Ignore") => FieldValidation::Ignore,
        _ => FieldValidation::Warn,
    }
}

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
    result.map_err(|error| Status::bad_request(format!("{error} ({})", summary(&request.body))))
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
    let (mut value, findings) = parse(request, (&names.api_version(), names.kind)).map_err(|mut status| {
        if status.code == 400 {
            let kind = names.kind;
            status.message =
                format!("the object provided is unrecognized (must be of type {kind}): {}", status.message);
        }
        status
    })?;
    // Default `apiVersion` and `kind` from the request path.
    if let Some(map) = value.as_object_mut() {
        for (field, default) in [("apiVersion", names.api_version()), ("kind", names.kind.to_owned())] {
            if map.get(field).is_none_or(|given| given.is_null() || given.as_str() == Some("")) {
                map.insert(field.to_owned(), default.into());
            }
        }
    }
    conform(&request.query, names, value, findings)
}

/// Like [`object`], and converts the result to the storage version.
pub(crate) fn stored_object(request: &Request, kind: &dyn AnyKind) -> Result<(Value, Warnings), Status> {
    let (value, warnings) = object(request, kind.names())?;
    Ok((kind.to_stored(value)?, warnings))
}

/// Validates an object against the schema of its kind.
pub(crate) fn conform(
    query: &Query,
    names: &Names,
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
    let root = Schema::shared().find(names.group, names.version, kind).ok_or_else(Status::no_such_path)?;
    codec::conform(Schema::shared(), root, &mut value, &mut findings).map_err(|error| decode_error(&error.0))?;
    let warnings = field_warnings(query, &findings, |why| decode_error(&format!("strict decoding error: {why}")))?;
    Ok((value, warnings))
}

/// Applies Go's `omitempty` to an object in its storage version: `args: []` is removed, and so is `restartPolicy: ""`,
/// which later defaulting then fills in.
pub(crate) fn omit_empty(kind: &dyn AnyKind, object: &mut Value) {
    let names = kind.stored();
    Protobuf::shared().omit_empty(&names.api_version(), names.kind, object);
}

/// Like [`omit_empty`], and adds the fields that Go always serializes, such as `status: {}`. Objects are stored in this
/// form.
pub(crate) fn settle_empty(kind: &dyn AnyKind, object: &mut Value) {
    let names = kind.stored();
    Protobuf::shared().normalize_empty(&names.api_version(), names.kind, object);
}

/// Applies `fieldValidation` to the findings: ignores them, returns warnings, or fails with `strict_error`.
pub(crate) fn field_warnings(
    query: &Query,
    findings: &StrictErrors,
    strict_error: impl FnOnce(&str) -> Status,
) -> Result<Warnings, Status> {
    match field_validation(query) {
        FieldValidation::Strict if !findings.is_empty() => Err(strict_error(&findings.messages().join(", "))),
        FieldValidation::Warn => Ok(findings.messages()),
        _ => Ok(Vec::new()),
    }
}
