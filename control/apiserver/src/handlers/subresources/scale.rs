//! The `scale` subresource.

use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Clock;
use corten_kinds::AnyKind;
use http::StatusCode;
use http::header::ACCEPT;
use serde_json::Value;

use crate::encoding::{decode, encode};
use crate::handlers::verbs::apply::{apply_scale, check_replicas};
use crate::handlers::verbs::patch::Patch;
use crate::http::negotiate::{self, ResponseFormat};
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::http::warnings::Warnings;
use crate::meta;
use crate::storage::Storage;
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{Pipeline, Write, check_identity};

static SCALE: Names = Names::new("autoscaling", "v1", "Scale", "");

pub(super) async fn get(storage: &Storage, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let bytes = storage.read(target).await?;
    if let Some(kind) = target.kind.custom()
        && let Some(path) = kind.missing_replicas(&serde_json::from_slice(&bytes).map_err(Status::internal)?)
    {
        return Err(Status::internal(format!("the spec replicas field {path:?} does not exist")));
    }
    scale_response(storage.clock(), request, format, &*target.kind, &bytes)
}

/// Responds with the Scale of a stored object, in the negotiated format.
fn scale_response(
    clock: &Clock,
    request: &Request,
    format: ResponseFormat,
    kind: &dyn AnyKind,
    bytes: &[u8],
) -> Result<Response, Status> {
    let object: Value = serde_json::from_slice(bytes).map_err(Status::internal)?;
    let scale = kind.scale(&object).ok_or_else(Status::no_such_path)?.to_string().into();
    encode::object(clock, request, format, &corten_kinds::SCALE, &scale, StatusCode::OK)
}

/// Handles update, patch and apply.
pub(super) async fn write(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let kind = &*target.kind;
    if request.is_apply() {
        let bytes = apply_scale(pipeline, request, target, &SCALE).await?;
        return scale_response(pipeline.storage().clock(), request, format, kind, &bytes);
    }
    let writer = FieldManager::from_request(request, target);
    let given = if request.method == http::Method::PUT { Some(decode::object(request, &SCALE)?.0) } else { None };
    let patch = if given.is_none() { Some(Patch::read(request, kind)?) } else { None };
    let change = |old: &Value| {
        let current = kind.scale(old).ok_or_else(Status::no_such_path)?;
        let desired = match (&given, &patch) {
            (Some(scale), _) => scale.clone(),
            (None, Some(patch)) => patch.apply_to(request, &SCALE, &current)?,
            (None, None) => current,
        };
        check_identity(target, &desired)?;
        let replicas = desired["spec"]["replicas"].as_i64().unwrap_or(0);
        check_replicas(&SCALE, target, replicas)?;
        let mut new = old.clone();
        kind.set_scale(&mut new, replicas);
        if let Some(uid) = desired["metadata"].get("uid") {
            new["metadata"]["uid"] = uid.clone();
        }
        match desired["metadata"].get("resourceVersion").filter(|version| version.is_string()) {
            Some(version) => new["metadata"]["resourceVersion"] = version.clone(),
            None => drop(meta::metadata(&mut new).shift_remove("resourceVersion")),
        }
        Ok((new, Warnings::new()))
    };
    let write = Write::from_request(request, target, Tracking::Update(&writer));
    let bytes = pipeline.update(&write, &change).await?.object;
    scale_response(pipeline.storage().clock(), request, format, kind, &bytes)
}
