//! Restrictions on TokenRequests: the token must be bound to a pod on the node, for an audience that the pod uses.

use corten_api::status::Status;
use serde_json::Value;

use super::super::list;
use super::NodeRequest;
use crate::authz::{Attributes, References, Resource};

/// RBAC verb that lets a node request tokens for an audience that the pod does not use.
const AUDIENCE_VERB: &str = "request-serviceaccounts-token-audience";

pub(super) fn check(request: &NodeRequest<'_>) -> Result<(), Status> {
    let reference = &request.new["spec"]["boundObjectRef"];
    let version = reference["apiVersion"].as_str().unwrap_or_default();
    let is_bound = reference["kind"] == "Pod" && ["", "v1"].contains(&version);
    request.require(is_bound, "node requested token not bound to a pod")?;
    let uid = reference["uid"].as_str().unwrap_or_default();
    request.require(!uid.is_empty(), "node requested token with a pod binding without a uid")?;
    // The TokenRequest handler checks the pod's UID and service account when it binds the token.
    let name = reference["name"].as_str().unwrap_or_default();
    let pod = request.write.find("pods", request.write.namespace, name)?;
    let here = |pod: &Value| pod["spec"]["nodeName"] == *request.node && pod["metadata"]["uid"] == uid;
    match pod.filter(here) {
        Some(pod) => check_audience(request, &pod),
        None => request.deny("node requested token bound to a pod scheduled on a different node"),
    }
}

fn check_audience(request: &NodeRequest<'_>, pod: &Value) -> Result<(), Status> {
    let audience = match list(&request.new["spec"], "audiences") {
        [] => "",
        [one] => one.as_str().unwrap_or_default(),
        _ => return request.deny("node may only request 0 or 1 audiences"),
    };
    if uses_audience(request, pod, audience)? {
        return Ok(());
    }
    let (namespace, name) = (request.write.namespace.unwrap_or_default(), request.write.name);
    let attributes = Attributes::for_resource(AUDIENCE_VERB, Resource::new("", audience, namespace, name));
    let allowed = request.write.admission.authorizer.allows(request.write.user, &attributes);
    let why = format!(
        "audience {audience:?} not found in pod spec volume, {} is not authorized to request tokens for this audience",
        request.write.user.name
    );
    request.require(allowed, why)
}

/// Returns whether a pod uses an audience, in a projected token or through the CSI driver of one of its volumes.
fn uses_audience(request: &NodeRequest<'_>, pod: &Value, audience: &str) -> Result<bool, Status> {
    let has_audience = |token: &Value| token["audience"].as_str().unwrap_or_default() == audience;
    let volumes = list(&pod["spec"], "volumes");
    let sources = volumes.iter().flat_map(|volume| list(&volume["projected"], "sources"));
    if sources.map(|source| &source["serviceAccountToken"]).any(|token| token.is_object() && has_audience(token)) {
        return Ok(true);
    }
    let mut drivers: Vec<String> =
        volumes.iter().filter_map(|volume| volume["csi"]["driver"].as_str().map(str::to_owned)).collect();
    for claim in References::authorized_by(pod).claims {
        let claim = request.write.find("persistentvolumeclaims", request.write.namespace, &claim)?.unwrap_or_default();
        let Some(volume) = claim["spec"]["volumeName"].as_str() else { continue };
        let volume = request.write.find("persistentvolumes", None, volume)?.unwrap_or_default();
        drivers.extend(volume["spec"]["csi"]["driver"].as_str().map(str::to_owned));
    }
    for driver in drivers {
        let driver = request.write.find("csidrivers", None, &driver)?.unwrap_or_default();
        if list(&driver["spec"], "tokenRequests").iter().any(has_audience) {
            return Ok(true);
        }
    }
    Ok(false)
}
