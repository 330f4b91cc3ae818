//! Passes a server's connection to the pod of a remote build.

use corten_build_api::PROTOCOL;
use http::header::UPGRADE;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;

use super::{HttpResponse, Node, switch_to, text};

pub(super) fn handle(node: &Node, uid: &str, mut request: Request<Incoming>) -> HttpResponse {
    if request.method() != Method::POST || request.headers().get(UPGRADE).is_none_or(|name| name != PROTOCOL) {
        return text(StatusCode::BAD_REQUEST, format!("expected POST with `Upgrade: {PROTOCOL}`"));
    }
    if node.lookup.connect_build(uid, hyper::upgrade::on(&mut request)) {
        switch_to(PROTOCOL)
    } else {
        text(StatusCode::NOT_FOUND, "no pod with this UID waits for a build")
    }
}
