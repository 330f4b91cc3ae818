//! Rules: which requests match, who may send them, and what happens to them.

use std::sync::Arc;
use std::time::Duration;

use corten_oidc::Remote;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// One rule of a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rule {
    /// The requests that it applies to.
    pub matches: Match,
    /// The options of the object that it comes from.
    pub route: Arc<Route>,
    /// Whether requests without TLS are redirected to HTTPS, before anything else.
    pub requires_tls: bool,
    /// The action for allowed requests.
    pub action: Action,
}

/// Selects requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Match {
    /// The path.
    pub path: PathMatch,
    /// The method; `None` for any.
    pub method: Option<String>,
    /// Headers, all of which must match.
    pub headers: Vec<Condition>,
    /// Query parameters, all of which must match.
    pub query: Vec<Condition>,
}

/// Selects paths, which are in [`crate::path::strict`] form.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PathMatch {
    /// The whole path.
    Exact(String),
    /// Its first segments, without a final slash.
    Prefix(String),
    /// A regular expression.
    Regex(String),
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::Prefix(String::new())
    }
}

/// A required header or query parameter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Condition {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: String,
    /// Whether the value is a regular expression.
    pub is_regex: bool,
}

/// The options that the rules of an Ingress, or the matches of an HTTPRoute rule, have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Route {
    /// `KIND/NAMESPACE/NAME`, for logs and metrics.
    pub name: String,
    /// Access control.
    pub access: Access,
    /// Which other origins may send them from a browser.
    pub cors: Option<Cors>,
    /// Timeouts and the body limit.
    pub limits: Limits,
    /// The path that the backend sees.
    pub rewrite_path: Option<Rewrite>,
    /// The host that the backend sees.
    pub rewrite_host: Option<String>,
    /// Changes to requests.
    pub request_headers: HeaderChanges,
    /// Changes to responses.
    pub response_headers: HeaderChanges,
    /// Whether requests are left out of the access log.
    pub is_unlogged: bool,
}

/// Access control. A request must pass every part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Access {
    /// The allowed clients; empty for all.
    pub allow: Vec<IpNet>,
    /// The denied clients.
    pub deny: Vec<IpNet>,
    /// Authentication by an OpenID provider.
    pub authentication: Option<Authentication>,
    /// Authorization by a service.
    pub forward: Option<ForwardAuth>,
}

/// Requires a bearer token or a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Authentication {
    /// A key of [`crate::Table::providers`].
    pub provider: String,
    /// Whether browsers sign in and get a session.
    pub has_sessions: bool,
    /// Required claims, each with its accepted values.
    pub claims: Vec<(String, Vec<String>)>,
}

/// Asks a service about every request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ForwardAuth {
    /// The service.
    pub service: Remote,
    /// Where a client goes after a 401. It may contain [`Self::VARIABLES`].
    pub sign_in_url: Option<String>,
    /// The headers of the service's response that the backend receives, in lower case.
    pub response_headers: Vec<String>,
}

impl ForwardAuth {
    /// The variables of a sign-in URL.
    pub const VARIABLES: [&str; 5] = ["$scheme", "$host", "$http_host", "$request_uri", "$escaped_request_uri"];
}

/// Cross-origin resource sharing. Lists other than `origins` are header values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cors {
    /// Origins, whose host may begin with a wildcard, or `*`.
    pub origins: Vec<String>,
    /// Allowed methods.
    pub methods: String,
    /// Allowed request headers.
    pub headers: String,
    /// Response headers that scripts may read.
    pub expose: String,
    /// Whether requests may carry cookies.
    pub credentials: bool,
    /// Seconds for which a preflight response is valid.
    pub max_age: u32,
}

/// Timeouts and the body limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Time to connect to one endpoint.
    pub connect: Duration,
    /// Time for which neither the request nor the response advances.
    pub idle: Duration,
    /// Time for the whole exchange with the backend.
    pub total: Option<Duration>,
    /// Size of a request body; `None` for the protocol's default.
    pub body_bytes: Option<u64>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { connect: Duration::from_secs(5), idle: Duration::from_mins(1), total: None, body_bytes: None }
    }
}

/// A new path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rewrite {
    /// Replaces the whole path.
    Full(String),
    /// Replaces the matched prefix.
    Prefix(String),
    /// Replaces the whole path. `$1` to `$9` are the groups of the matched regular expression.
    Template(String),
}

/// Changes to headers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderChanges {
    /// Headers to replace.
    pub set: Vec<(String, String)>,
    /// Headers to append.
    pub add: Vec<(String, String)>,
    /// Headers to remove.
    pub remove: Vec<String>,
}

/// The action for a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// The route is invalid. The rule keeps its requests from reaching a less specific one.
    #[default]
    Refuse,
    /// It goes to one of these backends, by weight.
    Forward(Vec<Backend>),
    /// It is redirected to a URL that is derived from its own.
    Redirect(Redirect),
    /// It is redirected to a fixed location, with this status.
    RedirectTo(u16, String),
}

/// A redirect. Parts that are `None` stay as in the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Redirect {
    /// The status code.
    pub status: u16,
    /// The scheme. It also sets the default port.
    pub scheme: Option<String>,
    /// The host.
    pub host: Option<String>,
    /// The port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<Rewrite>,
}

/// A port of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backend {
    /// A key of [`crate::Table::endpoints`]; `None` if the reference is invalid, which fails its share of requests.
    pub service: Option<String>,
    /// Its share of requests.
    pub weight: u32,
    /// Its protocol.
    pub protocol: Protocol,
    /// Changes to requests, after the route's.
    pub request_headers: HeaderChanges,
    /// Changes to responses, before the route's.
    pub response_headers: HeaderChanges,
}

/// The protocol of a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Protocol {
    /// HTTP/2 instead of HTTP/1.1.
    pub http2: bool,
    /// TLS, without verification of the certificate.
    pub tls: bool,
}
