//! Mock API server for tests.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use http::{Method, Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use serde_json::Value;

/// Returns a client whose requests are served by `handler`, which maps method and URI to status code and body.
pub(crate) fn client(handler: impl Fn(&Method, &str) -> (u16, Value) + Send + Sync + 'static) -> Client {
    let handler = Arc::new(handler);
    let service = tower::service_fn(move |request: Request<Body>| {
        let (code, body) = handler(request.method(), &request.uri().to_string());
        let mut response = Response::new(Body::from(body.to_string().into_bytes()));
        *response.status_mut() = StatusCode::from_u16(code).expect("a code");
        ready(Ok::<_, Infallible>(response))
    });
    Client::new(service, "default")
}
