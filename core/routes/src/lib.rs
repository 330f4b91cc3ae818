//! The routing table that the ingress controller sends to the proxies.
//!
//! Architecture invariant: a proxy never ignores a part of a rule, which could be its access control. Unknown fields
//! are errors, and a change of a released format needs a new entry in [`FEED_VERSIONS`].

mod access;
mod compose;
mod feed;
pub mod path;
mod rule;
mod table;
mod template;
pub mod version_1;

pub use access::{Access, Authentication, BasicAuth, ForwardAuth, Throttle};
pub use compose::ComposeService;
pub use feed::{FEED_VERSIONS, FeedVersion};
pub use rule::{
    Action, AffinityCookie, Backend, Balancing, Condition, Cors, HeaderChanges, Limits, Match, Mirror, PathMatch,
    Protocol, Redirect, ResponseHeader, Retry, Rewrite, Route, Rule,
};
pub use table::{BackendTls, Certificate, IdentityProvider, Passwords, Settings, Site, Table, Update};
pub use template::{Template, Variable};

/// Where an ACME server requests the responses to HTTP-01 challenges.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Compiles a regular expression of a rule. Matching takes linear time and bounded memory.
pub fn regex(pattern: &str) -> Result<regex::Regex, String> {
    let built = regex::RegexBuilder::new(pattern).size_limit(256 << 10).dfa_size_limit(128 << 10).build();
    built.map_err(|error| error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned())
}

/// Whether a header determines the framing or the connection of a message, so that no route may set it.
#[must_use]
pub fn is_connection_header(name: &http::HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection" | "content-length" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade"
    )
}

/// Keeps a field that an earlier version lacks out of the JSON while it is unused.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
