//! Subresources, and the router that picks their handler.

pub(super) mod binding;
mod eviction;
mod scale;
mod streams;
mod token;

use corten_api::names::Names;
use corten_api::status::Status;
use corten_kinds::Subresource;
use http::StatusCode;
use http::header::ACCEPT;
use serde_json::{Value, json};

use super::verbs::{patch, update};
use super::{Handlers, proxy};
use crate::admission::{Admission, AdmissionOperation, AdmissionRequest};
use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::http::warnings::{self, Warnings};
use crate::storage::Storage;

pub(super) async fn route(
    handlers: &Handlers,
    request: Request,
    target: &Target,
    verb: &str,
) -> Result<Response, Status> {
    let Some(subresource) = target.subresource else { return Err(Status::no_such_path()) };
    let (pipeline, authorizer, dialer) = (&handlers.pipeline, &*handlers.authorizer, &*handlers.dialer);
    let storage = pipeline.storage();
    match (subresource, verb) {
        (_, "get") if is_whole_object(subresource) => get(storage, &request, target),
        (_, "update") if is_whole_object(subresource) || subresource == Subresource::Finalize => {
            update::update(pipeline, authorizer, &request, target).await
        }
        (_, "patch") if is_whole_object(subresource) => patch::patch(pipeline, authorizer, &request, target).await,
        (Subresource::Scale, "get") => scale::get(storage, &request, target),
        (Subresource::Scale, "update" | "patch") => scale::write(pipeline, authorizer, &request, target).await,
        (Subresource::Binding, "create") => {
            let (body, _) = decode::object(&request, &binding::BINDING)?;
            binding::bind(pipeline, &request, target, body).await
        }
        (Subresource::Eviction, "create") => eviction::evict(pipeline, &request, target).await,
        (Subresource::Token, "create") => {
            token::create(pipeline, &handlers.authenticator.tokens, &request, target).await
        }
        (Subresource::Log, "get") => streams::logs(storage, dialer, request, target).await,
        (Subresource::Exec | Subresource::Attach | Subresource::PortForward, "get" | "create") => {
            let warnings = admit_connect(pipeline.admission(), &request, target).await?;
            Ok(warnings::attach(streams::stream(storage, dialer, request, target, subresource).await?, &warnings))
        }
        (Subresource::Proxy, _) => {
            let warnings = admit_connect(pipeline.admission(), &request, target).await?;
            Ok(warnings::attach(proxy::run(storage, dialer, request, target).await?, &warnings))
        }
        _ => Err(Status::method_not_allowed()),
    }
}

/// Whether a subresource connects the client to a backend.
pub(super) fn is_connection(subresource: Subresource) -> bool {
    matches!(subresource, Subresource::Attach | Subresource::Exec | Subresource::PortForward | Subresource::Proxy)
}

/// Whether a subresource's requests and responses carry the whole parent object.
fn is_whole_object(subresource: Subresource) -> bool {
    matches!(
        subresource,
        Subresource::Status | Subresource::EphemeralContainers | Subresource::Resize | Subresource::Approval
    )
}

fn get(storage: &Storage, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    encode::object(
        storage.clock(),
        request,
        format,
        target.kind,
        &storage.get_bytes(target)?,
        StatusCode::OK,
        &Vec::new(),
    )
}

async fn admit_connect(admission: &Admission, request: &Request, target: &Target) -> Result<Warnings, Status> {
    let warnings = corten_kinds::Warnings::default();
    admission
        .admit(&AdmissionRequest::new(AdmissionOperation::Connect, &request.user, target, &warnings), None)
        .await?;
    Ok(warnings.take())
}

/// Admits a POST of `body` to a subresource of `parent`.
async fn admit_create(
    admission: &Admission,
    request: &Request,
    target: &Target,
    parent: Option<&Value>,
    body: &mut Value,
) -> Result<Warnings, Status> {
    let warnings = corten_kinds::Warnings::default();
    let admission_request = AdmissionRequest {
        old: parent,
        dry_run: request.is_dry_run(),
        ..AdmissionRequest::new(AdmissionOperation::Create, &request.user, target, &warnings)
    };
    admission.admit(&admission_request, Some(body)).await?;
    Ok(warnings.take())
}

/// The response to a successful binding or eviction.
fn success() -> Response {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    response::value(StatusCode::CREATED, &status)
}

/// The names of a kind that exists only as the body of a subresource.
const fn names(group: &'static str, version: &'static str, kind: &'static str) -> Names {
    Names { group, version, kind, plural: "", singular: "", short: &[], categories: &[] }
}
