//! Handlers of kinds that are not stored (`VirtualKind` in control/kinds).

pub(super) mod resource_metrics;
mod reviews;

use bytes::Bytes;
use corten_api::status::Status;
use corten_kinds::{KINDS, Subresource};
use http::StatusCode;
use http::header::ACCEPT;
use serde_json::{Value, json};

use super::Handlers;
use super::components;
use super::subresources::binding;
use crate::encoding::{decode, encode};
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::storage::filter::Filter;
use crate::write::Pipeline;

pub(super) async fn route(
    handlers: &Handlers,
    request: &Request,
    target: &Target,
    verb: &str,
) -> Result<Response, Status> {
    let names = target.kind.names();
    match (names.group, names.plural, verb) {
        ("", "bindings", "create") => bind(&handlers.pipeline, request, target).await,
        ("", "componentstatuses", "get") => component(handlers, request, target).await,
        ("", "componentstatuses", "list") => all_components(handlers, request, target).await,
        (resource_metrics::GROUP, _, _) => {
            resource_metrics::serve(handlers.pipeline.storage(), &*handlers.dialer, request, target, verb).await
        }
        ("authentication.k8s.io" | "authorization.k8s.io", _, "create") => review(handlers, request, target).await,
        _ => Err(Status::method_not_allowed()),
    }
}

/// Handles an authentication or authorization review: returns the request object with its status.
async fn review(handlers: &Handlers, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept_no_table(request.header(ACCEPT))?;
    let (object, warnings) = decode::object(request, target.kind.names())?;
    let (names, namespace) = (target.kind.names(), target.namespace.as_deref());
    let reviewed = reviews::review(handlers, &request.user, names, namespace, object).await?;
    let bytes = reviewed.to_string().into();
    request.warnings.extend(warnings);
    encode::object(handlers.pipeline.storage().clock(), request, format, &*target.kind, &bytes, StatusCode::CREATED)
}

/// The legacy `bindings` resource, where the Binding names the pod.
async fn bind(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    let (body, _) = decode::object(request, target.kind.names())?;
    let name = body["metadata"]["name"].as_str().unwrap_or_default();
    if name.is_empty() {
        return Err(Status::bad_request("name must be provided"));
    }
    let given = body["metadata"]["namespace"].as_str().unwrap_or_default();
    if !given.is_empty() && Some(given) != target.namespace.as_deref() {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    let bound = KINDS.iter().find(|kind| kind.subresources().contains(&Subresource::Binding));
    let pod = Target {
        kind: bound.ok_or_else(Status::no_such_path)?.clone(),
        name: Some(name.to_owned()),
        subresource: Some(Subresource::Binding),
        ..target.clone()
    };
    binding::bind(pipeline, request, &pod, body).await
}

async fn component(handlers: &Handlers, request: &Request, target: &Target) -> Result<Response, Status> {
    let storage = handlers.pipeline.storage();
    let format = negotiate::accept(request.header(ACCEPT))?;
    let name = target.name();
    let checked =
        handlers.health.components.check(storage.store()).await.into_iter().find(|checked| checked.name == name);
    let checked = checked.ok_or_else(|| Status::not_found(target.kind.names(), name))?;
    let bytes = component_status(&checked).to_string().into();
    encode::object(storage.clock(), request, format, &*target.kind, &bytes, StatusCode::OK)
}

async fn all_components(handlers: &Handlers, request: &Request, target: &Target) -> Result<Response, Status> {
    let storage = handlers.pipeline.storage();
    let format = negotiate::accept(request.header(ACCEPT))?;
    let filter = Filter::parse(&target.kind, &request.query)?;
    let checked = handlers.health.components.check(storage.store()).await;
    let all = checked.iter().map(|checked| Bytes::from(component_status(checked).to_string()));
    let items: Vec<Bytes> = all.filter(|item| filter.matches(item)).collect();
    encode::list(storage.clock(), None, request, format, target, &items, &json!({}))
}

fn component_status(checked: &components::CheckResult) -> Value {
    let condition = match &checked.failure {
        None => json!({"type": "Healthy", "status": "True", "message": "ok"}),
        Some(why) => json!({"type": "Healthy", "status": "False", "message": why, "error": why}),
    };
    json!({
        "apiVersion": "v1", "kind": "ComponentStatus", "metadata": {"name": checked.name},
        "conditions": [condition],
    })
}
