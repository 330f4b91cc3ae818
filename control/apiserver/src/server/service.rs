//! The in-process transport: the API as a `tower` service, without TLS or authentication.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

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
            && let Some(grant) = Grant::new(Credential::ControlSocket, request.headers())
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
