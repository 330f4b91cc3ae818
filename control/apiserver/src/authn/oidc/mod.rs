//! Authentication by the ID tokens of OpenID providers.
//!
//! Behaviour: `--authentication-config` and the `--oidc-*` flags of kube-apiserver v1.36, without distributed claims.

mod file;
mod issuer;
mod mapping;

use std::sync::Arc;

use corten_base::Clock;
use corten_oidc::{Claims, Registration, Remote};
use parking_lot::RwLock;

use crate::identity::Identity;
pub(crate) use issuer::Issuer;
pub use mapping::{ClaimMapping, PrefixedClaim};

/// A provider whose users the server accepts.
#[derive(Clone, Debug)]
pub struct OidcConfig {
    /// The issuer.
    pub issuer: Remote,
    /// The location of its discovery document, if that is not the usual one.
    pub discovery_url: Option<String>,
    /// A token must be for one of these.
    pub audiences: Vec<String>,
    /// The client of the dashboard and of `corten login`, if people sign in at this provider.
    pub registration: Option<Registration>,
    /// The accepted signature algorithms; empty for all.
    pub algorithms: Vec<String>,
    /// The rules that turn claims into a user.
    pub mapping: ClaimMapping,
}

/// An invalid configuration of providers.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct OidcConfigError(String);

/// The configured issuers. A token reaches only the one that it names, so no issuer delays another.
#[derive(Default)]
pub(crate) struct Issuers(RwLock<Vec<Arc<Issuer>>>);

impl Issuers {
    /// Replaces all issuers, or none.
    pub(crate) fn replace(&self, configs: Vec<OidcConfig>, clock: &Clock) -> Result<(), OidcConfigError> {
        let old = self.0.read().clone();
        let new = configs.into_iter().map(|config| Issuer::new(config, clock.clone(), &old).map(Arc::new));
        let new = new.collect::<Result<_, _>>()?;
        *self.0.write() = new;
        Ok(())
    }

    /// Returns the issuer that must verify a token.
    pub(crate) fn of_token(&self, token: &str) -> Option<Arc<Issuer>> {
        self.of_claims(&Claims::unverified(token)?)
    }

    /// Returns the issuer at which people sign in.
    pub(crate) fn interactive(&self) -> Option<Arc<Issuer>> {
        self.0.read().iter().find(|issuer| issuer.config.registration.is_some()).cloned()
    }

    /// Returns the user of claims that were verified earlier, under the current configuration.
    pub(crate) fn user(&self, claims: &Claims) -> Option<Identity> {
        self.of_claims(claims)?.user(claims)
    }

    /// The file and the flags may name one issuer, with different audiences.
    fn of_claims(&self, claims: &Claims) -> Option<Arc<Issuer>> {
        let all = self.0.read();
        let named = all.iter().filter(|issuer| issuer.is_named_in(claims));
        named.min_by_key(|issuer| issuer.audience_in(claims).is_none()).cloned()
    }
}
