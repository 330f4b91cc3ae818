//! Extensions: other protocols that are served under a path prefix of the TLS port, with the cluster's credentials.
//!
//! The server authenticates a request and streams both bodies unchanged. The request takes no flow control seat and has
//! no timeout or size limit, because a transfer may last for hours. The extension must authorize it and set its own
//! limits.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_api::api::core::v1::Node;
use corten_api::status::Status;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, CONNECTION, UPGRADE};
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use hyper::upgrade::Upgraded;

use super::Server;
use crate::audit;
use crate::authz::impersonate::impersonate;
use crate::authz::{Attributes, Authorizer, AuthzTarget, Resource};
use crate::http::request::{Incoming, NetworkBody};
use crate::http::response::{self, Body, Response};
use crate::identity::{AUTHENTICATED, Identity};

/// A handler of all requests under a path prefix.
pub trait Extension: Send + Sync {
    /// Handles a request. `caller` is `None` if it has no valid credentials.
    fn handle(&self, caller: Option<Caller>, request: http::Request<Incoming>) -> BoxFuture<'_, http::Response<Body>>;

    /// Whether the server refuses invalid credentials itself, with the reason.
    fn needs_credentials(&self) -> bool {
        false
    }

    /// Whether a browser may run the responses with the server's origin. No user may control their content.
    fn is_trusted(&self) -> bool {
        false
    }
}

/// The authenticated user of a request to an [`Extension`].
pub struct Caller {
    user: Identity,
    token: Option<String>,
    authorizer: Arc<Authorizer>,
}

impl Caller {
    /// Returns the user's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.user.name
    }

    /// Returns the user.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.user
    }

    /// Returns the bearer token that authenticates this user. A certificate or impersonation headers give none.
    #[must_use]
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Authorizes a verb on a resource, which need not be served. The error is the message of the denial.
    pub fn authorize(
        &self,
        verb: &str,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(), String> {
        let resource = Resource::new(group, resource, namespace, name);
        self.authorizer.check(&self.user, &Attributes::for_resource(verb, resource)).map_err(|status| status.message)
    }
}

impl Server {
    /// Serves `prefix`, such as `/v2`, and all paths below it with `extension`. In-process clients do not reach it.
    pub fn add_extension(&self, prefix: &'static str, extension: Arc<dyn Extension>) {
        self.extensions.write().push((prefix, extension));
    }

    /// Returns a user as an extension sees it, for a route that authorizes in the same way.
    #[must_use]
    pub fn caller(&self, user: Identity) -> Caller {
        Caller { user, token: None, authorizer: Arc::clone(&self.handlers.authorizer) }
    }

    /// Opens a connection with another protocol to a node's agent.
    pub async fn upgrade_to_node(&self, node: &Node, path: &str, protocol: &'static str) -> Result<Upgraded, Status> {
        let headers = [(CONNECTION, "Upgrade"), (UPGRADE, protocol)];
        let headers = HeaderMap::from_iter(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
        let response =
            crate::kubelet::send(&*self.handlers.dialer, node, http::Method::POST, path, &headers).boxed().await?;
        let refused = Status::internal(format!("the node responded to {protocol} with {}", response.status()));
        hyper::upgrade::on(response).await.map_err(|_| refused)
    }

    pub(super) fn extension(&self, path: &str) -> Option<Arc<dyn Extension>> {
        let matches = |prefix| path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        self.extensions.read().iter().find(|(prefix, _)| matches(*prefix)).map(|(_, found)| Arc::clone(found))
    }

    /// Passes a request to an extension. `token` is the one that authenticated `user`.
    pub(super) async fn extend(
        &self,
        extension: &dyn Extension,
        user: Result<Identity, Status>,
        token: Option<String>,
        request: http::Request<NetworkBody>,
    ) -> Response {
        if let Some(refusal) = user.as_ref().err().filter(|_| extension.needs_credentials()) {
            return response::status(refusal);
        }
        let (mut head, body) = request.into_parts();
        let authorizer = Arc::clone(&self.handlers.authorizer);
        let mut caller = None;
        if let Some(user) = user.ok().filter(|user| user.is_in(AUTHENTICATED)) {
            let verb = head.method.as_str().to_lowercase().into();
            let attributes = Attributes { verb, target: AuthzTarget::Path(head.uri.path()) };
            match impersonate(&authorizer, &user, &mut head.headers, &attributes) {
                Ok(None) => caller = Some(Caller { user, token, authorizer }),
                Ok(Some(user)) => {
                    audit::current().inspect(|trace| trace.record_impersonation(&user));
                    caller = Some(Caller { user, token: None, authorizer });
                }
                Err(status) => return response::status(&status),
            }
        }
        let request = http::Request::from_parts(head, body.map_err(Into::into).boxed_unsync());
        AssertUnwindSafe(extension.handle(caller, request)).catch_unwind().await.unwrap_or_else(|_| {
            tracing::error!("extension panicked");
            audit::current().inspect(|trace| trace.record_panic());
            response::status(&Status::internal("this request caused a panic"))
        })
    }
}

/// Turns the password of basic authentication into a bearer token, for clients that can only log in with a password.
pub(super) fn use_password_as_token(headers: &mut HeaderMap) {
    let bearer = || {
        let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        let pair = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let (_, password) = str::from_utf8(&pair).ok()?.split_once(':')?;
        HeaderValue::try_from(format!("Bearer {}", password.trim())).ok()
    };
    if let Some(bearer) = bearer() {
        headers.insert(AUTHORIZATION, bearer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_basic_password_becomes_a_token() {
        let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
        for (given, expected) in [
            (basic("ci:a.b:c\n"), Some("Bearer a.b:c")),
            (basic(":abc").replace("Basic", "basic"), Some("Bearer abc")),
            (basic("no password"), None),
            (basic("ci:a\nb"), None),
            (basic("ci:abc").replace("Basic", "Bearer"), None),
            ("Basic !".to_owned(), None),
        ] {
            let mut headers = HeaderMap::from_iter([(AUTHORIZATION, given.parse().unwrap())]);
            use_password_as_token(&mut headers);
            assert_eq!(headers[AUTHORIZATION], expected.unwrap_or(&given));
        }
    }
}
