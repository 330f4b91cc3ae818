//! Subresources, and the router that picks their handler.

pub(super) mod binding;
mod connect_options;
mod eviction;
mod exec_user;
mod scale;
mod spdy_fallback;
mod streams;
mod token;

use std::sync::Arc;

use corten_api::status::Status;
use corten_api::well_known::TRANSFER_PROTOCOL;
use corten_kinds::Subresource;
use http::StatusCode;
use http::header::{ACCEPT, UPGRADE};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::verbs::{patch, update};
use super::{Handlers, proxy};
use crate::admission::{Admission, AdmissionOperation, AdmissionRequest, Origin};
use crate::authz::{Attributes, Resource};
use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::storage::Storage;

pub(super) async fn route(
    handlers: &Handlers,
    request: Request,
    target: &Target,
    verb: &str,
) -> Result<Response, Status> {
    let Some(subresource) = target.subresource else { return Err(Status::no_such_path()) };
    let pipeline = &*handlers.pipeline;
    let storage = pipeline.storage();
    match (subresource, verb) {
        (_, "get") if is_whole_object(subresource) => get(storage, &request, target).await,
        (_, "update") if is_whole_object(subresource) || subresource == Subresource::Finalize => {
            update::update(pipeline, &request, target).await
        }
        (_, "patch") if is_whole_object(subresource) => patch::patch(pipeline, &request, target).await,
        (Subresource::Scale, "get") => scale::get(storage, &request, target).await,
        (Subresource::Scale, "update" | "patch") => scale::write(pipeline, &request, target).await,
        (Subresource::Binding, "create") => {
            let (body, _) = decode::object(&request, &binding::BINDING)?;
            binding::bind(pipeline, &request, target, body).await
        }
        (Subresource::Eviction, "create") => eviction::evict(pipeline, &request, target).await,
        (Subresource::Token, "create") => token::create(pipeline, &handlers.authenticator, &request, target).await,
        (Subresource::Log, "get")
        | (Subresource::Exec | Subresource::Attach | Subresource::PortForward, "get" | "create")
        | (Subresource::Proxy, _) => connect(handlers, request, target, subresource).await,
        _ => Err(Status::method_not_allowed()),
    }
}

/// Relays a stream from a kubelet or a pod. The response body, or the upgraded connection, holds its share of the limit.
async fn connect(
    handlers: &Handlers,
    mut request: Request,
    target: &Target,
    subresource: Subresource,
) -> Result<Response, Status> {
    if matches!(subresource, Subresource::Exec | Subresource::Attach) {
        spdy_fallback::check(&request.headers)?;
    }
    if is_connection(subresource) {
        admit_connect(handlers.pipeline.admission(), &mut request, target).await?;
    }
    // A transfer reads and writes any of a node's files, which `nodes/proxy` alone must not allow.
    if request.headers.get_all(UPGRADE).iter().any(|protocol| protocol == TRANSFER_PROTOCOL) {
        let everything = Resource { group: "*", resource: "*", ..Resource::default() };
        handlers.authorizer.check(&request.user, &Attributes::for_resource("*", everything))?;
    }
    // Another user of a container, such as root, is only for those who could run the pod as that user.
    if subresource == Subresource::Exec && request.query.has("user") {
        let pods = Resource::new("", "pods", target.namespace(), "");
        handlers.authorizer.check(&request.user, &Attributes::for_resource("create", pods))?;
    }
    let share = Arc::new(handlers.memory.charge_stream(target.namespace())?);
    request.extensions.insert(Arc::clone(&share));
    let storage = handlers.pipeline.storage();
    let response = match subresource {
        Subresource::Log if request.query.flag("sockets") => {
            streams::inspect(storage, &*handlers.dialer, target, "sockets").await
        }
        Subresource::Log if request.query.flag("dataDirectories") => {
            streams::inspect(storage, &*handlers.dialer, target, "dataDirectories").await
        }
        Subresource::Log => streams::logs(storage, &*handlers.dialer, request, target).await,
        Subresource::Proxy => proxy::run(storage, &*handlers.dialer, request, target).await,
        _ => streams::stream(storage, &*handlers.dialer, request, target, subresource).await,
    };
    let hold = move |error| {
        let _share = &share;
        error
    };
    Ok(response?.map(|body| body.map_err(hold).boxed_unsync()))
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

async fn get(storage: &Storage, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    encode::object(storage.clock(), request, format, &*target.kind, &storage.read(target).await?, StatusCode::OK)
}

/// Admits a connection, whose options admission can change.
async fn admit_connect(admission: &Admission, request: &mut Request, target: &Target) -> Result<(), Status> {
    let (mut options, origin) = (connect_options::from_request(request, target), Origin::Client(&request.query));
    let connect = AdmissionRequest::new(AdmissionOperation::Connect, &request.user, origin, target, &request.warnings);
    if admission.admit(&connect, &mut options).await? {
        connect_options::apply(&options, request, target)?;
    }
    Ok(())
}

/// Admits a POST of `body` to a subresource of `parent`.
async fn admit_create(
    admission: &Admission,
    request: &Request,
    target: &Target,
    parent: Option<&Value>,
    body: &mut Value,
) -> Result<(), Status> {
    let is_legacy = request.path.trim_end_matches('/').ends_with("/bindings");
    let origin = if is_legacy { Origin::LegacyBinding(&request.query) } else { Origin::Client(&request.query) };
    let admission_request = AdmissionRequest {
        old: parent,
        dry_run: request.is_dry_run(),
        ..AdmissionRequest::new(AdmissionOperation::Create, &request.user, origin, target, &request.warnings)
    };
    admission.admit(&admission_request, body).await.map(drop)
}

/// The response to a successful binding or eviction.
fn success() -> Response {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    response::value(StatusCode::CREATED, &status)
}
