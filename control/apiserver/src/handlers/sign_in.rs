//! The routes of dashboard sign-in.

use corten_api::status::Status;
use corten_oidc::Attempt;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Handlers;
use crate::http::browser;
use crate::http::request::{NetworkBody, Request, read_with_timeout};
use crate::http::response::{self, Response};
use crate::sessions::{Grant, Issued, Sessions};

/// The path at which a session begins and ends. It needs no permission.
pub(crate) const SESSION_PATH: &str = "/ui/session";
const MAX_BODY_BYTES: usize = 8 << 10;

/// The body of `POST /ui/session`.
#[derive(Deserialize)]
#[serde(untagged)]
enum SignIn {
    /// The provider's code. The page has kept the attempt, and has compared its state.
    FromProvider { code: String, attempt: Attempt },
    /// The code of a link.
    Link { code: String },
    /// Begins a sign-in at the provider, which checks `redirect` against the client's registration.
    ToProvider { redirect: String },
}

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

/// `GET`, `POST` and `DELETE /ui/session`. `token` is the request's session token.
pub(crate) async fn session(
    handlers: &Handlers,
    token: Option<&str>,
    request: http::Request<NetworkBody>,
) -> Result<Response, Status> {
    if browser::is_cross_origin(&request) {
        return Err(browser::cross_origin_error());
    }
    if request.uri().query().is_some_and(|query| !query.is_empty()) {
        return Err(Status::bad_request(format!("{SESSION_PATH} takes no query parameters")));
    }
    match *request.method() {
        Method::GET => {
            let options = handlers.authenticator.oidc.interactive().and_then(|issuer| issuer.sign_in_options());
            Ok(uncached(&options.map_or_else(|| json!({"issuer": null}), |options| json!(options))))
        }
        Method::POST => {
            let body =
                read_with_timeout(Limited::new(request.into_body(), MAX_BODY_BYTES).boxed_unsync(), |_| Ok(())).await?;
            let step = serde_json::from_slice(&body)
                .map_err(|_| Status::bad_request(r#"the body must be JSON of the form {"code":"CODE"}"#))?;
            Ok(uncached(&sign_in(handlers, step).await?))
        }
        Method::DELETE => {
            if let Some(token) = token {
                handlers.sessions.end(token).await?;
            }
            Ok(response::empty(StatusCode::NO_CONTENT))
        }
        _ => Err(Status::method_not_allowed()),
    }
}

async fn sign_in(Handlers { sessions, authenticator, .. }: &Handlers, step: SignIn) -> Result<Value, Status> {
    let oidc =
        || authenticator.oidc.interactive().ok_or_else(|| Status::bad_request("this server has no --oidc-issuer-url"));
    let (code, refresh_token) = match step {
        SignIn::Link { code } => (code, None),
        SignIn::ToProvider { redirect } => {
            let attempt = Attempt::new(authenticator.storage.random(), redirect);
            return Ok(json!({"url": oidc()?.authorization_url(&attempt).await?, "attempt": attempt}));
        }
        SignIn::FromProvider { code, attempt } => {
            let (credential, refresh_token) = oidc()?.redeem(&attempt, &code).await?;
            let grant = Grant::new(credential, &HeaderMap::new()).ok_or_else(Status::unauthorized)?;
            (sessions.create_code(&grant).await?.secret, refresh_token)
        }
    };
    let Issued { secret, expires, user } = sessions.redeem(&code, refresh_token.as_deref()).await?;
    Ok(json!({"token": secret, "expires": expires, "user": user}))
}

fn uncached(document: &Value) -> Response {
    let mut response = response::plain(document);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
