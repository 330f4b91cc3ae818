//! Forwards a request to the extension API server of its APIService.

use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use futures::{FutureExt, StreamExt};
use http::StatusCode;
use http::header::LOCATION;
use http_body::Body as _;
use tokio::time::Instant;

use super::forward::{backend_headers, chunks, splice_upgraded, strip_response_headers};
use crate::aggregator::{ApiService, set_user};
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::timeout;
use crate::outbound;

/// Timeout of a request that is not long-running, as upstream. A client may ask for a shorter one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Both bodies are streamed. A long-running response has no timeout after its headers.
pub(crate) async fn forward(
    service: &ApiService,
    mut request: Request,
    is_long_running: bool,
) -> Result<Response, Status> {
    let _waiting = service.admit()?;
    let remote = &service.remote;
    let upgrade = request.upgrade.take();
    // Without this, an empty body of unknown length would be sent in chunked encoding.
    let body = request.take_incoming().filter(|body| !body.is_end_stream());
    let mut outgoing = http::Request::new(body.unwrap_or_else(|| outbound::body(Bytes::new())));
    *outgoing.method_mut() = request.method.clone();
    *outgoing.uri_mut() = request.uri.clone();
    *outgoing.headers_mut() = backend_headers(&request, "", request.uri.path(), "", upgrade.is_some());
    set_user(outgoing.headers_mut(), &request.user)?;
    let timeout = timeout::requested(&request.query).unwrap_or(REQUEST_TIMEOUT).min(REQUEST_TIMEOUT);
    let deadline = Instant::now() + timeout;
    let mut response = match tokio::time::timeout_at(deadline, remote.send(outgoing).boxed()).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => return Err(remote.unavailable(&format!("error trying to reach service: {error}"))),
        Err(_) => {
            let message = format!("Timeout: APIService {} did not respond within {timeout:?}", remote.name());
            return Err(Status::failure(504, "Timeout", message));
        }
    };
    let bad_gateway = |why: &str| Status::failure(502, "", format!("APIService {}: {why}", remote.name()));
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let unrequested = || bad_gateway("the backend switched protocols without an upgrade request");
        return Ok(splice_upgraded(upgrade.ok_or_else(unrequested)?, &request.extensions, &mut response));
    }
    // A client would follow a redirect with its credentials. An OpenAPI document redirects to its current hash.
    let own_document = format!("/openapi/v3/{}?", remote.path());
    if response.status().is_redirection()
        && response.headers().get_all(LOCATION).iter().any(|to| !to.as_bytes().starts_with(own_document.as_bytes()))
    {
        return Err(bad_gateway("the backend attempted to redirect this request, which is not permitted"));
    }
    let (mut parts, incoming) = response.into_parts();
    strip_response_headers(&mut parts.headers);
    let end = match is_long_running {
        true => remote.removed.clone().cancelled_owned().boxed(),
        false => tokio::time::sleep_until(deadline).boxed(),
    };
    Ok(Response::from_parts(parts, response::stream(chunks(incoming).take_until(end))))
}
