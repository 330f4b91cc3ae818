//! Documents and operations of control plane components, served under `/corten/v1/NAME`.
//!
//! They are authorized like any other non-resource path.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use corten_admin_api::Route;
use corten_api::status::Status;
use futures::future::{BoxFuture, FutureExt};
use http::Method;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::identity::Identity;

/// An authorized request under `/corten/v1/NAME`.
pub struct RouteRequest {
    /// The method.
    pub method: Method,
    /// The path segments after the name.
    pub path: Vec<String>,
    /// The query string, still percent-encoded and without `?`; empty if there is none.
    pub query: String,
    /// The body.
    pub body: Bytes,
    /// The user.
    pub user: Identity,
    /// The address from which the request came; `None` for in-process clients.
    pub peer: Option<std::net::IpAddr>,
}

impl RouteRequest {
    /// Returns a successful response with a JSON document.
    #[must_use]
    pub fn respond(&self, document: &Value) -> Response {
        response::plain(document)
    }

    /// Decodes the body.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Status> {
        serde_json::from_slice(&self.body).map_err(|error| Status::bad_request(error.to_string()))
    }

    /// Returns the name of the node that has sent the request. Any other user is refused with this message.
    pub fn node(&self, refusal: &str) -> Result<&str, Status> {
        let name = self.user.name.strip_prefix("system:node:").filter(|_| self.user.is_in("system:nodes"));
        name.ok_or_else(|| Status::failure(403, "Forbidden", refusal))
    }
}

type Handler = Arc<dyn Fn(RouteRequest) -> BoxFuture<'static, Result<Response, Status>> + Send + Sync>;

/// The handlers by route.
#[derive(Default)]
pub(crate) struct Documents(Mutex<HashMap<Route, Handler>>);

impl Documents {
    /// Registers a handler, replacing an earlier one.
    pub(crate) fn add_route(&self, route: Route, handler: Handler) {
        self.0.lock().insert(route, handler);
    }

    /// Registers a read-only source, which returns the document for the given path segments if there is one.
    pub(crate) fn add(&self, route: Route, source: impl Fn(&[&str]) -> Option<Value> + Send + Sync + 'static) {
        let serve = move |request: RouteRequest| {
            if request.method != Method::GET && request.method != Method::HEAD {
                return Err(Status::method_not_allowed());
            }
            let document = source(&request.path.iter().map(String::as_str).collect::<Vec<_>>());
            Ok(request.respond(&document.ok_or_else(Status::no_such_path)?))
        };
        self.add_route(route, Arc::new(move |request| std::future::ready(serve(request)).boxed()));
    }

    /// Serves `/corten/v1/NAME/PATH`.
    pub(crate) async fn serve(&self, request: &Request, route: Route, path: &[&str]) -> Result<Response, Status> {
        let handler = self.0.lock().get(&route).cloned().ok_or_else(Status::no_such_path)?;
        let (method, body, user) = (request.method.clone(), request.body.clone(), request.user.clone());
        let path = path.iter().map(ToString::to_string).collect();
        let query = request.uri.query().unwrap_or_default().to_owned();
        handler(RouteRequest { method, path, query, body, user, peer: request.peer }).await
    }
}
