//! Server-side apply.

use bytes::Bytes;
use corten_api::apply::{Applied, ApplyError, Managers, Operation, conflicts};
use corten_api::codec::{self, StrictErrors};
use corten_api::field::FieldErrors;
use corten_api::json::text;
use corten_api::names::Names;
use corten_api::status::Status;
use http::StatusCode;
use serde_json::{Value, json};

use super::update::check_create_on_update;
use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::http::warnings::Warnings;
use crate::meta;
use crate::storage::placeholder::is_placeholder;
use crate::write::managed_fields::{self, FieldManager, Tracking};
use crate::write::{Pipeline, Write, Written, check_identity};

/// Maximum attempts when the object is created or deleted concurrently.
const ATTEMPTS: u32 = 8;

/// Applies the configuration in the body to an object or one of its subresources.
pub(super) async fn apply(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(http::header::ACCEPT))?;
    let (config, warnings) = configuration(request, target.kind.names())?;
    request.warnings.extend(warnings);
    let (code, written) = write(pipeline, request, target, &config).await?;
    encode::object(pipeline.storage().clock(), request, format, &*target.kind, &written.object, code)
}

/// Applies a Scale to the replicas of its parent object.
pub(crate) async fn apply_scale(
    pipeline: &Pipeline,
    request: &Request,
    target: &Target,
    scale: &Names<'_>,
) -> Result<Bytes, Status> {
    let (given, _) = configuration(request, scale)?;
    check_identity(target, &given)?;
    let (checked, _) = decode::conform(&request.query, scale, given.clone(), StrictErrors::default())?;
    let names = target.kind.names();
    let mut config = json!({"apiVersion": names.api_version(), "kind": names.kind, "metadata": {}});
    for field in ["name", "namespace", "uid", "resourceVersion"] {
        if let Some(value) = checked["metadata"].get(field) {
            config["metadata"][field] = value.clone();
        }
    }
    if let Some(replicas) = checked["spec"]["replicas"].as_i64() {
        check_replicas(scale, target, replicas)?;
        target.kind.set_scale(&mut config, replicas);
    }
    write(pipeline, request, target, &config).await.map(|(_, written)| written.object)
}

/// Decodes the apply configuration in a body, with its warnings.
fn configuration(request: &Request, names: &Names) -> Result<(Value, Warnings), Status> {
    let (mut config, findings) = codec::yaml(&request.body)
        .map_err(|error| decode::refusal(error, |why| Status::bad_request(format!("error decoding YAML: {why}"))))?;
    let Value::Object(map) = &mut config else {
        return Err(Status::bad_request("error decoding YAML: the configuration is not an object"));
    };
    let text = |name: &str| map.get(name).and_then(Value::as_str).unwrap_or_default();
    let (version, kind) = (text("apiVersion").to_owned(), text("kind").to_owned());
    if kind.is_empty() || version.is_empty() {
        let what = if kind.is_empty() { "Kind" } else { "apiVersion" };
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): Object '{what}' is missing",
            names.kind
        )));
    }
    if version != names.api_version() {
        return Err(Status::bad_request(format!(
            "Incorrect version specified in apply patch. Specified patch version: {version}, expected: {}",
            names.api_version()
        )));
    }
    if kind != names.kind {
        return Err(Status::bad_request(format!(
            "invalid object type: {version}, Kind={kind}; expected: {}, Kind={}",
            names.api_version(),
            names.kind
        )));
    }
    if map.get("metadata").and_then(|metadata| metadata.get("managedFields")).is_some_and(|value| !value.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    if let Some(Value::Object(metadata)) = map.get_mut("metadata") {
        metadata.shift_remove("managedFields");
    }
    // Apply always rejects unknown fields; duplicate keys follow `fieldValidation`.
    let warnings = decode::field_warnings(&request.query, &findings, |why| {
        Status::bad_request(format!("error strict decoding YAML: error converting YAML to JSON: {why}"))
    })?;
    Ok((config, warnings))
}

/// Applies to the object, creating it if it does not exist.
async fn write(
    pipeline: &Pipeline,
    request: &Request,
    target: &Target,
    config: &Value,
) -> Result<(StatusCode, Written), Status> {
    let kind = &*target.kind;
    let write = Write::from_request(request, target, Tracking::Precomputed);
    let force = request.query.flag("force");
    let author = FieldManager::from_request(request, target).author(pipeline.storage().clock(), kind, Operation::Apply);
    let reset = managed_fields::reset_fields(kind, target.subresource);
    let run = |live: Option<&Value>, managers: Managers| -> Result<Applied, Status> {
        let typed = write.converter.typed().ok_or_else(Status::no_such_path)?;
        corten_api::apply::apply(typed, reset, managers, &author, live, config, force)
            .map_err(|problem| apply_error(problem, target, config))
    };
    let version = config["metadata"].get("resourceVersion").cloned();
    for _ in 0..ATTEMPTS {
        let change = |old: &Value| {
            let mut live = if kind.is_view() { kind.to_served(old.clone())? } else { old.clone() };
            let managers = managed_fields::take(&mut live);
            let Applied { mut object, managers } =
                run(Some(&live).filter(|live| !is_placeholder(live)), Managers::from_stored(managers))?;
            meta::set(meta::metadata(&mut object), "resourceVersion", version.clone());
            Ok((finish(request, target, object, managers)?, Warnings::new()))
        };
        match pipeline.update(&write, &change).await {
            Ok(written) => return Ok((StatusCode::OK, written)),
            Err(status) if status.code == 404 && target.subresource.is_none() => {}
            Err(status) => return Err(status),
        }
        check_create_on_update(pipeline, request, target, config)?;
        let Applied { mut object, managers } = run(None, Managers::default())?;
        // An exported manifest has a resourceVersion, which is a precondition only for an object that exists.
        meta::metadata(&mut object).shift_remove("resourceVersion");
        let object = finish(request, target, object, managers)?;
        match pipeline.create(&write, object).await {
            Ok(written) => return Ok((StatusCode::CREATED, written)),
            // Created concurrently: retry as an update.
            Err(status) if status.reason == "AlreadyExists" => {}
            Err(status) => return Err(status),
        }
    }
    Err(Status::modified(kind.names(), target.name()))
}

/// Validates the merged object, converts it to the storage version and sets its `managedFields`.
fn finish(request: &Request, target: &Target, object: Value, managers: Managers) -> Result<Value, Status> {
    let (object, _) = decode::conform_kind(&request.query, &*target.kind, object, StrictErrors::default())?;
    let mut object = target.kind.to_stored(object)?;
    managed_fields::put(&mut object, managers.encode());
    Ok(object)
}

fn apply_error(problem: ApplyError, target: &Target, config: &Value) -> Status {
    match problem {
        ApplyError::Conflicts(list) => conflicts(&list),
        ApplyError::Invalid(why) => decode::refusal(codec::DecodeError(why), |why| {
            let namespace = target.namespace();
            Status::bad_request(format!(
                "failed to create typed patch object ({namespace}/{}; {}, Kind={}): {why}",
                text(&config["metadata"]["name"]),
                text(&config["apiVersion"]),
                text(&config["kind"]),
            ))
        }),
    }
}

/// Rejects a negative replica count in a `Scale`.
pub(crate) fn check_replicas(scale: &Names, target: &Target, replicas: i64) -> Result<(), Status> {
    let mut errs = FieldErrors::default();
    if replicas < 0 {
        errs.invalid("spec.replicas", replicas, "must be greater than or equal to 0");
    }
    Status::check_fields(scale, target.name(), &errs)
}
