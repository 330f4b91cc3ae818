//! Connects requests to the audit log.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::status::Status;
use corten_base::Random;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderValue};

use super::Server;
use crate::audit::{self, AUDIT_ID, AuditConfig, AuditLog, Client, ObjectRef, RequestInfo, Trace};
use crate::authz::{Attributes, Authorizer, AuthzTarget};
use crate::http::request::{PeerAddress, Query, decode_path};
use crate::http::response::Response;
use crate::identity::Identity;

/// Longer values of client headers are cut, as upstream does with the user agent.
const MAX_HEADER_BYTES: usize = 1024;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to a server that has an audit log.
pub(super) struct Audited {
    id: HeaderValue,
    /// `None` if the policy excludes the request.
    trace: Option<Arc<Trace>>,
}

impl Audited {
    /// Runs the request's handler.
    pub(super) async fn run(self, handler: impl Future<Output = Response>) -> Response {
        let mut response = match self.trace {
            Some(trace) => trace.follow(handler).await,
            None => handler.await,
        };
        response.headers_mut().insert(AUDIT_ID, self.id);
        response
    }
}

impl Server {
    /// Opens the audit log, which records all later requests. A server has at most one.
    pub fn start_audit_log(&self, config: AuditConfig) -> io::Result<()> {
        let log = AuditLog::open(config, self.storage().clock().clone())?;
        self.handlers.audit.set(log).map_err(|_| io::Error::other("the audit log is already open"))
    }

    /// Waits briefly until the audit events so far are written.
    pub async fn flush_audit_log(&self) {
        if let Some(log) = self.handlers.audit.get()
            && tokio::time::timeout(FLUSH_TIMEOUT, log.flush()).await.is_err()
        {
            tracing::warn!("the audit log is not keeping up; its last events may be lost");
        }
    }

    /// Gives a request its audit ID, which extension API servers receive too, and starts its trace.
    pub(super) fn begin_audit<B>(
        &self,
        user: &Result<Identity, Status>,
        request: &mut http::Request<B>,
    ) -> Option<Audited> {
        let log = self.handlers.audit.get()?;
        let id = audit_id(request.headers(), self.storage().random())?;
        request.headers_mut().insert(AUDIT_ID, id.clone());
        let path = decode_path(request.uri().path());
        let attributes = Attributes::from_request(request.method(), &path, &Query::parse(request.uri().query()));
        let object = match &attributes.target {
            AuthzTarget::Path(_) => None,
            AuthzTarget::Resource(resource) => Some(ObjectRef {
                group: resource.group,
                version: api_version(&path),
                resource: resource.resource,
                subresource: resource.subresource,
                namespace: resource.namespace,
                name: &resource.name,
            }),
        };
        let info = RequestInfo { user: user.as_ref().ok(), verb: &attributes.verb, path: &path, object };
        let client = || Client {
            audit_id: text(&id),
            uri: request.uri().path_and_query().map(ToString::to_string).unwrap_or_default(),
            source_ips: source_ips(request.headers(), request.extensions().get::<PeerAddress>().map(|peer| peer.0)),
            user_agent: request.headers().get(USER_AGENT).map(text).unwrap_or_default(),
        };
        let trace = log.begin(&info, client);
        Some(Audited { id, trace })
    }
}

/// Annotates the current request with the authorizer's decision and its reason.
pub(super) fn annotate_authorization(
    authorizer: &Authorizer,
    user: &Identity,
    attributes: &Attributes<'_>,
    allowed: bool,
) {
    if audit::is_audited() {
        let decision = authorizer.explain(user, attributes);
        audit::annotate("authorization.k8s.io/decision", if allowed { "allow" } else { "forbid" });
        audit::annotate("authorization.k8s.io/reason", if decision.allowed == allowed { &decision.reason } else { "" });
    }
}

/// Returns the ID that the client chose, or a new one.
fn audit_id(headers: &HeaderMap, random: &Random) -> Option<HeaderValue> {
    let given = headers.get(AUDIT_ID).filter(|id| (1..=MAX_HEADER_BYTES).contains(&id.len()));
    given
        .cloned()
        .or_else(|| uuid::Builder::from_random_bytes(random.bytes16()).into_uuid().to_string().try_into().ok())
}

fn api_version(path: &str) -> &str {
    let mut parts = path.split('/').filter(|part| !part.is_empty());
    let groups = usize::from(parts.next() == Some("apis"));
    parts.nth(groups).unwrap_or_default()
}

fn text(value: &HeaderValue) -> String {
    let suffix = if value.len() > MAX_HEADER_BYTES { "...TRUNCATED" } else { "" };
    format!("{}{suffix}", String::from_utf8_lossy(&value.as_bytes()[..value.len().min(MAX_HEADER_BYTES)]))
}

/// Returns the addresses that the client claims, and last that of the connection.
fn source_ips(headers: &HeaderMap, peer: Option<IpAddr>) -> Vec<IpAddr> {
    let addresses = |name: &str| -> Vec<IpAddr> {
        let list = headers.get(name).map(text).unwrap_or_default();
        list.split(',').filter_map(|address| address.trim().parse().ok()).collect()
    };
    let mut all = addresses("x-forwarded-for");
    all.extend(addresses("x-real-ip").first().filter(|address| !all.contains(address)));
    all.extend(peer.map(|peer| peer.to_canonical()).filter(|peer| all.last() != Some(peer)));
    all
}
