//! The routes of dashboard sign-in.

use bytes::Bytes;
use corten_api::status::Status;
use http::header::CACHE_CONTROL;
use http::{HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::browser;
use crate::http::request::{Request, read_with_timeout};
use crate::http::response::{self, Response};
use crate::sessions::{Grant, Issued, Sessions};

/// The path at which a session begins and ends. It needs no permission.
pub(crate) const SESSION_PATH: &str = "/ui/session";
const MAX_BODY_BYTES: usize = 1024;

/// `POST /corten/v1/dashboard`: creates a code for the caller.
pub(super) async fn create_code(sessions: &Sessions, request: &Request) -> Result<Response, Status> {
    if request.method != Method::POST {
        return Err(Status::method_not_allowed());
    }
    // kubectl adds a timeout, which the server has applied.
    let mut parameters = request.uri.query().unwrap_or_default().split('&');
    if let Some(unknown) = parameters.find(|pair| !pair.is_empty() && !pair.starts_with("timeout=")) {
        return Err(Status::bad_request(format!("unknown query parameter {unknown:?}")));
    }
    let grant = request.extensions.get::<Grant>().ok_or_else(|| {
        let message = "a sign-in link needs a client certificate or a token; a dashboard session cannot create one";
        Status::failure(403, "Forbidden", message)
    })?;
    let Issued { secret, expires, user } = sessions.create_code(grant).await?;
    Ok(uncached(&json!({"code": secret, "expires": expires, "user": user})))
}

/// `POST` and `DELETE /ui/session`. `token` is the request's session token.
pub(crate) async fn session(
    sessions: &Sessions,
    token: Option<&str>,
    request: http::Request<hyper::body::Incoming>,
) -> Result<Response, Status> {
    #[derive(Deserialize)]
    struct SignIn {
        code: String,
    }

    if browser::is_cross_origin(&request) {
        return Err(browser::cross_origin_error());
    }
    if request.uri().query().is_some_and(|query| !query.is_empty()) {
        return Err(Status::bad_request(format!("{SESSION_PATH} takes no query parameters")));
    }
    match *request.method() {
        Method::POST => {
            let body = read_with_timeout(Limited::new(request.into_body(), MAX_BODY_BYTES).boxed_unsync()).await?;
            let SignIn { code } = serde_json::from_slice(&body)
                .map_err(|_| Status::bad_request(r#"the body must be JSON of the form {"code":"CODE"}"#))?;
            let Issued { secret, expires, user } = sessions.redeem(&code).await?;
            Ok(uncached(&json!({"token": secret, "expires": expires, "user": user})))
        }
        Method::DELETE => {
            if let Some(token) = token {
                sessions.end(token).await?;
            }
            let mut response = Response::new(response::full(Bytes::new()));
            *response.status_mut() = StatusCode::NO_CONTENT;
            Ok(response)
        }
        _ => Err(Status::method_not_allowed()),
    }
}

fn uncached(document: &Value) -> Response {
    let mut response = response::plain(document);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
