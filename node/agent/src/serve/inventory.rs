//! `/inventory`: all images and Docker containers of the node.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::{HttpResponse, Node, json_response, text, with_type};
use crate::ports::Image;

/// Lists the node's Docker containers as `GET /containers/json?all=1` does. The error is a message.
pub type ListDockerContainers = Arc<dyn Fn() -> BoxFuture<'static, Result<Vec<Value>, String>> + Send + Sync>;

/// Handles a request for `/inventory/NAME`.
pub(super) async fn handle(node: &Node, method: &Method, name: &str, query: Option<&str>) -> HttpResponse {
    if method != Method::GET {
        return failure(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", "the inventory is read-only");
    }
    if query.is_some_and(|query| !query.is_empty()) {
        return failure(StatusCode::BAD_REQUEST, "BadRequest", "the inventory takes no query parameters");
    }
    let items = match (name, &node.docker_containers) {
        ("images", _) => {
            let images = node.config.images.list().await.map_err(|error| error.message);
            images.map(|images| images.into_iter().map(image).collect())
        }
        ("containers", Some(list)) => list().await,
        ("containers", None) => return failure(StatusCode::NOT_FOUND, "NotFound", "this node has no Docker API"),
        _ => return failure(StatusCode::NOT_FOUND, "NotFound", "the inventory has images and containers"),
    };
    match items {
        Ok(items) => json_response(&json!({"items": items})),
        Err(why) => failure(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", &format!("cannot list {name}: {why}")),
    }
}

fn image(Image { id, tags, digests, size, .. }: Image) -> Value {
    let names = [tags, digests].concat();
    json!({"id": id, "names": names, "sizeBytes": size})
}

fn failure(code: StatusCode, reason: &'static str, message: &str) -> HttpResponse {
    let status = corten_api::status::Status::failure(code.as_u16(), reason, message);
    with_type(text(code, status.to_json().to_string()), "application/json")
}
