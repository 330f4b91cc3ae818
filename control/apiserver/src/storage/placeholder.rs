//! The APIService of the built-in resource metrics, which gives way to that of metrics-server.
//!
//! Scripts wait for this object, so it exists. An installer does not expect it, so a create or an apply replaces it.
//! Helm refuses to install an object that exists without its release's annotations, so Helm does not see it.

use corten_kinds::AnyKind;
use http::header::USER_AGENT;
use serde_json::Value;

use crate::http::request::Request;

/// Marks the APIServices that the API server registers: `onstart` for built-in groups, `true` for custom ones.
pub(crate) const MANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";

/// Whether an object has the kind and name of the placeholder.
pub(crate) fn has_its_name(object: &Value) -> bool {
    object["kind"] == "APIService"
        && object["apiVersion"] == "apiregistration.k8s.io/v1"
        && object["metadata"]["name"] == "v1beta1.metrics.k8s.io"
}

pub(crate) fn is_placeholder(object: &Value) -> bool {
    has_its_name(object)
        && object["metadata"]["labels"][MANAGED_LABEL] == "onstart"
        && object["spec"]["service"].is_null()
}

/// Like [`is_placeholder`], for a stored object.
pub(crate) fn is_stored_placeholder(object: &[u8]) -> bool {
    serde_json::from_slice(object).is_ok_and(|object| is_placeholder(&object))
}

/// Whether a read of `kind` must omit the placeholder.
pub(crate) fn is_hidden(kind: &dyn AnyKind, request: &Request) -> bool {
    kind.names().group == "apiregistration.k8s.io"
        && request.header(USER_AGENT).is_some_and(|agent| agent.starts_with("Helm/"))
}
