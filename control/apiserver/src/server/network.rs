//! The path of a request from the network up to its handler: authentication, browser checks and extensions.

use corten_api::status::Status;
use corten_base::ConnectionSlot;
use corten_revocation::Version;
use futures::FutureExt;

use super::Server;
use super::extension::use_password_as_token;
use super::listener::compressed;
use super::shared_store::Transport;
use crate::authn::{Peer, origin, strip_credentials, tokens};
use crate::handlers::sign_in::{self, SESSION_PATH};
use crate::http::browser::{self, Authentication, Protection};
use crate::http::negotiate::accepts_gzip;
use crate::http::request::{NetworkBody, PeerAddress};
use crate::http::response::{self, Response};
use crate::http::warnings;
use crate::identity::{AUTHENTICATED, IMPERSONATOR_KEY, Identity};
use crate::sessions::{self, Grant};

impl Server {
    /// Handles a request of a TLS connection.
    pub(super) async fn respond(
        &self,
        peer: &Peer,
        slot: &ConnectionSlot,
        mut request: http::Request<NetworkBody>,
    ) -> Response {
        let extension = self.extension(request.uri().path());
        let is_session_path = request.uri().path() == SESSION_PATH;
        if extension.is_some() && !is_session_path {
            use_password_as_token(request.headers_mut());
        }
        let session = sessions::token(request.headers());
        let caught_up = self.catch_up(&request, Transport::Network).await;
        let verified = self.revocations().version();
        let user = match caught_up {
            // A session takes precedence over a certificate that happens to be installed in the browser.
            Ok(()) => match &session {
                Some(token) => self.handlers.sessions.authenticate(token, request.headers()).boxed().await,
                None => self.authenticate(peer, &mut request).await,
            },
            Err(status) if extension.is_some() || is_session_path => return response::status(&status),
            Err(status) => Err(status),
        };
        self.observe_key_use(user.as_ref().ok(), slot.address(), &request);
        // With both a certificate and another token, the token need not be the user's.
        let token = extension.as_ref().and_then(|_| {
            session.clone().or_else(|| tokens(request.headers()).ok()?.pop().filter(|_| peer.has_no_certificate()))
        });
        strip_credentials(request.headers_mut());
        if let Ok(user) = &user {
            self.bind_connection(peer, user, verified);
        }
        let warning = self.credential_warning(peer, &user);
        let is_valid = user.as_ref().is_ok_and(|user| user.is_in(AUTHENTICATED));
        if is_valid {
            slot.mark_authenticated();
            request.body_mut().mark_authenticated();
        }
        request.extensions_mut().insert(PeerAddress(slot.address()));
        let mut protection = Ok(Protection::None);
        if browser::is_browser(request.headers()) && !extension.as_ref().is_some_and(|found| found.is_trusted()) {
            let (has_certificate, accepts_password) = (!peer.has_no_certificate(), extension.is_some());
            protection = browser::check(&request, Authentication { is_valid, has_certificate, accepts_password });
        }
        let applied = *protection.as_ref().unwrap_or(&Protection::Sandbox);
        let mut response = if protection.is_ok() && extension.is_none() && !is_session_path {
            let use_gzip = accepts_gzip(request.headers());
            let response = self.handle(user, request).await;
            if use_gzip { compressed(response) } else { response }
        } else {
            let audited = self.begin_audit(&user, &mut request);
            let response = async {
                let result = match (protection, extension) {
                    (Err(refusal), _) => Err(refusal),
                    (_, Some(extension)) if !is_session_path => {
                        Ok(self.extend(&*extension, user, token, request).await)
                    }
                    _ => sign_in::session(&self.handlers, session.as_deref(), request).await,
                };
                result.unwrap_or_else(|status| response::status(&status))
            }
            .boxed();
            match audited {
                Some(audited) => audited.run(response).await,
                None => response.await,
            }
        };
        applied.apply(response.headers_mut());
        warnings::attach(response, &Vec::from_iter(warning))
    }

    /// Makes a connection end with the revocation of its user, of the user behind a session, or of a token's origin.
    fn bind_connection(&self, peer: &Peer, user: &Identity, verified: Version) {
        let bind = |name: &str| self.revocations().bind(&peer.connection, name, verified);
        [Some(&*user.name), user.first_extra(IMPERSONATOR_KEY)].into_iter().flatten().for_each(bind);
        origin::names_of(user).for_each(|name| bind(&name));
    }

    /// Describes a credential that ends soon or has ended. During discovery, kubectl hides the message of a 401.
    fn credential_warning(&self, peer: &Peer, user: &Result<Identity, Status>) -> Option<String> {
        let authenticator = &self.handlers.authenticator;
        let warning = match user {
            Ok(user) => authenticator.token_warning(user),
            Err(status) => {
                (status.code == 401 && status.message != Status::unauthorized().message).then(|| status.message.clone())
            }
        };
        warning.or_else(|| peer.warning(authenticator.storage.clock().now()))
    }

    /// Authenticates a request without a session token. Only such a request can create a sign-in code.
    async fn authenticate(&self, peer: &Peer, request: &mut http::Request<NetworkBody>) -> Result<Identity, Status> {
        let authenticator = &self.handlers.authenticator;
        let (user, id_token) = match authenticator.authenticate(peer, request.headers()) {
            Err(refusal) => {
                let token = tokens(request.headers())?.pop().unwrap_or_default();
                let Some(oidc) = authenticator.oidc.of_token(&token) else { return Err(refusal) };
                // Only the holder of a genuine token learns why it is refused.
                let (user, credential) = oidc.accept(oidc.verify(&token).boxed().await.map_err(|_| refusal)?)?;
                (user, Some(credential))
            }
            Ok(user) => (user, None),
        };
        authenticator.check_revocation(&user)?;
        if request.uri().path() == sessions::CODE_PATH
            && let Some(credential) = id_token.or_else(|| authenticator.credential(peer, request.headers()))
            && let Some(grant) = Grant::new(credential, request.headers())
        {
            request.extensions_mut().insert(grant);
        }
        Ok(user)
    }
}
