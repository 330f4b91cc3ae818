//! The in-process transport: the API as a `tower` service, without TLS or authentication.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use corten_api::status::Status;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;
use http::header::{CONTENT_TYPE, USER_AGENT};
use http_body_util::{BodyExt, Full};
use serde_json::Value;

use super::Server;
use super::shared_store::Transport;
use crate::authn::Credential;
use crate::http::response::Body;
use crate::identity::Identity;
use crate::sessions::{self, Grant};

/// A server's API as one user sees it. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    pub(super) server: Arc<Server>,
    pub(super) user: Identity,
}

impl<B> tower::Service<http::Request<B>> for Service
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let Self { server, user } = self.clone();
        // The control socket acts as the administrator. Any other user here has no credential to bind a session to.
        if request.uri().path() == sessions::CODE_PATH
            && user == Identity::admin()
            && let generation = server.handlers.authenticator.revocation(&user.name).map(|record| record.generation)
            && let Some(grant) = Grant::new(Credential::ControlSocket { generation }, request.headers())
        {
            request.extensions_mut().insert(grant);
        }
        async move {
            let user = server.catch_up(&request, Transport::InProcess).await.map(|()| user);
            Ok(server.handle(user, request).await)
        }
        .boxed()
    }
}

impl Server {
    /// Sends a request as a user, through flow control, authorization, admission and the audit log.
    pub(super) async fn send_as(
        &self,
        user: &Identity,
        manager: &str,
        method: Method,
        uri: &str,
        body: &Value,
    ) -> Result<Value, Status> {
        let media = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = http::Request::builder().method(method).uri(uri);
        let request = request.header(CONTENT_TYPE, media).header(USER_AGENT, manager);
        let request = request.body(Full::new(Bytes::from(body.to_string()))).map_err(Status::internal)?;
        let (head, body) = self.handle(Ok(user.clone()), request).await.into_parts();
        let Ok(body) = body.collect().await;
        let body = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
        if head.status.is_success() { Ok(body) } else { Err(status_from_json(&body)) }
    }
}

pub(super) fn status_from_json(status: &Value) -> Status {
    const REASONS: [&str; 10] = [
        "AlreadyExists",
        "BadRequest",
        "Conflict",
        "Forbidden",
        "InternalError",
        "Invalid",
        "NotFound",
        "ServiceUnavailable",
        "Timeout",
        "TooManyRequests",
    ];
    Status {
        code: status["code"].as_u64().and_then(|code| code.try_into().ok()).unwrap_or(500),
        reason: REASONS.into_iter().find(|reason| status["reason"] == *reason).unwrap_or_default(),
        message: status["message"].as_str().unwrap_or("the response is not a Status").to_owned(),
        details: status.get("details").cloned(),
    }
}
