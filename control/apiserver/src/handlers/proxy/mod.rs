//! The `proxy` subresource of pods, services and nodes. `aggregated` forwards requests for remote APIServices.
//!
//! Behaviour: <https://kubernetes.io/docs/tasks/access-application-cluster/access-cluster-services/>
//!
//! Invariant: requests are never proxied to loopback or link-local addresses, and client credentials are not forwarded.

pub(crate) mod aggregated;
mod backend;
mod forward;
mod links;

use corten_api::status::Status;
use http::Method;

use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::kubelet::NodeDialer;
use crate::storage::Storage;
pub(super) use forward::splice_upgraded;

pub(crate) async fn run(
    storage: &Storage,
    dialer: &dyn NodeDialer,
    request: Request,
    target: &Target,
) -> Result<Response, Status> {
    let (prefix, suffix) = split_path(&request, target);
    // Routing used the decoded path, so an escaped slash would make the end of the prefix ambiguous.
    if prefix.to_ascii_lowercase().contains("%2f") {
        return Err(Status::no_such_path());
    }
    let wants_upgrade = request.upgrade.is_some();
    // Relative links need a base URL with a trailing slash.
    if suffix.is_empty() && [Method::GET, Method::HEAD].contains(&request.method) && !wants_upgrade {
        let query = request.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        return response::redirect(&format!("{prefix}/{query}"));
    }
    let (prefix, suffix) = (prefix.to_owned(), if suffix.is_empty() { "/".to_owned() } else { suffix.to_owned() });
    let backend = backend::find(storage, target)?;
    forward::forward(dialer, request, &backend, &prefix, &suffix).await
}

/// Splits the raw path of a request into the part up to `/proxy` and the part for the backend.
pub(super) fn split_path<'a>(request: &'a Request, target: &Target) -> (&'a str, &'a str) {
    split(request.uri.path(), prefix_segments(target))
}

/// Returns the number of path segments up to `/proxy`: group and version, namespace, plural, name, and `proxy` itself.
fn prefix_segments(target: &Target) -> usize {
    let version = if target.kind.names().group.is_empty() { 2 } else { 3 };
    version + if target.namespace.is_some() { 2 } else { 0 } + 3
}

/// Splits a raw path after its first `parts` non-empty segments.
fn split(path: &str, parts: usize) -> (&str, &str) {
    let (mut seen, mut end) = (0, 0);
    for part in path.split('/') {
        if seen == parts {
            break;
        }
        seen += usize::from(!part.is_empty());
        end += part.len() + 1;
    }
    // There is one slash fewer than segments, the first of which is empty.
    path.split_at_checked(end.saturating_sub(1)).unwrap_or((path, ""))
}

#[cfg(test)]
mod tests {
    #[test]
    fn split_preserves_the_backend_path() {
        for (path, parts, prefix, suffix) in [
            ("/api/v1/namespaces/n/pods/p/proxy", 7, "/api/v1/namespaces/n/pods/p/proxy", ""),
            ("/api/v1/namespaces/n/pods/p/proxy/", 7, "/api/v1/namespaces/n/pods/p/proxy", "/"),
            ("/api/v1/namespaces/n/pods/p/proxy/a%2Fb//c", 7, "/api/v1/namespaces/n/pods/p/proxy", "/a%2Fb//c"),
            (
                "/api/v1/namespaces/n/services/proxy/proxy/x/proxy",
                7,
                "/api/v1/namespaces/n/services/proxy/proxy",
                "/x/proxy",
            ),
            ("/api/v1/namespaces/proxy/pods/p/proxy/x", 7, "/api/v1/namespaces/proxy/pods/p/proxy", "/x"),
            ("//api/v1//nodes/proxy/proxy/x", 5, "//api/v1//nodes/proxy/proxy", "/x"),
        ] {
            assert_eq!(super::split(path, parts), (prefix, suffix), "{path}");
        }
    }
}
