//! OpenID Connect client: discovery, token verification, and the authorization code and device flows.
//!
//! Architecture invariant: keys come only from the configured issuer, never from a URL in a token.

mod client;
mod code_flow;
mod device_flow;
mod provider;
mod token;

pub use client::{HttpClient, Remote};
pub use code_flow::{Attempt, Registration, SignedIn, describe_refusal};
pub use provider::{Provider, SignInOptions};
pub use token::{ALGORITHMS, Claims, Expected};

/// Why a user was not authenticated.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The credential is invalid.
    #[error("{0}")]
    Rejected(String),
    /// The provider cannot be reached, or its response is invalid.
    #[error("the identity provider is unavailable: {0}")]
    Unavailable(String),
}

fn reject<T>(why: &str) -> Result<T, Error> {
    Err(Error::Rejected(why.to_owned()))
}
