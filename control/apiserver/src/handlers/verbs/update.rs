//! The `update` verb.

use corten_api::field::{FieldErrors, Problem};
use corten_api::names::Names;
use corten_api::status::Status;
use corten_kinds::{AnyKind, Subresource};
use http::StatusCode;
use http::header::ACCEPT;
use serde_json::Value;

use crate::authz;
use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::meta;
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{Pipeline, Write, check_identity};

/// Replaces an object, or a subresource that is read and written as the whole object.
pub(crate) async fn update(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let mut object = decode::stored_object(request, &*target.kind)?;
    let replace = |old: &Value| {
        if target.subresource == Some(Subresource::Finalize) {
            return Ok((with_finalizers(old, &object), Vec::new()));
        }
        check_identity(target, &object)?;
        check_version(&*target.kind, &object)?;
        Ok((object.clone(), Vec::new()))
    };
    let manager = FieldManager::from_request(request, target);
    let write = Write::from_request(request, target, Tracking::Update(&manager));
    let (code, written) = match pipeline.update(&write, &replace).await {
        Ok(written) => (StatusCode::OK, written),
        Err(status) if status.code == 404 && target.subresource.is_none() && target.kind.creates_on_update() => {
            check_create_on_update(pipeline, request, target, &object)?;
            meta::metadata(&mut object).shift_remove("resourceVersion");
            (StatusCode::CREATED, pipeline.create(&write, object).await?)
        }
        Err(status) => return Err(status),
    };
    encode::object(pipeline.storage().clock(), request, format, &*target.kind, &written.object, code)
}

/// The `finalize` subresource changes `spec.finalizers` and nothing else.
fn with_finalizers(old: &Value, given: &Value) -> Value {
    let mut new = old.clone();
    new["spec"]["finalizers"] = given["spec"]["finalizers"].as_array().cloned().unwrap_or_default().into();
    if let Some(version) = given["metadata"].get("resourceVersion") {
        new["metadata"]["resourceVersion"] = version.clone();
    }
    new
}

/// Rejects an update without a resourceVersion, if the kind requires one.
fn check_version(kind: &dyn AnyKind, object: &Value) -> Result<(), Status> {
    let metadata = &object["metadata"];
    let has_version = metadata["resourceVersion"].as_str().is_some_and(|version| !version.is_empty() && version != "0");
    if kind.updates_unconditionally() || has_version {
        return Ok(());
    }
    let mut errs = FieldErrors::default();
    let why = Problem::Invalid("0".to_owned(), "must be specified for an update".to_owned());
    errs.push("metadata.resourceVersion", why);
    // As upstream, this error names the resource instead of the kind.
    let names = Names { kind: kind.names().plural, ..*kind.names() };
    Err(Status::invalid(&names, metadata["name"].as_str().unwrap_or_default(), &errs))
}

/// Checks whether an update or apply that found no object may create it.
pub(super) fn check_create_on_update(
    pipeline: &Pipeline,
    request: &Request,
    target: &Target,
    object: &Value,
) -> Result<(), Status> {
    check_identity(target, object)?;
    authz::authorize_verb(&pipeline.admission().authorizer, &request.user, "create", target)?;
    // A UID refers to one particular object, such as a Lease that has since been deleted.
    let Some(uid) = object["metadata"]["uid"].as_str().filter(|uid| !["", "0"].contains(uid)) else { return Ok(()) };
    let why = format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
    Err(Status::conflict(target.kind.names(), target.name(), &why))
}
