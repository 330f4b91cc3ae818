//! CertificateSigningRequest controller: auto-approves the requests of nodes, signs approved requests and deletes old
//! ones.
//!
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/> Invariant: handles
//! only the built-in signers backed by the cluster CA, and never issues a certificate that exceeds its signer's rules.

mod claims;
mod plan;
mod request;

use std::time::Duration;

use corten_api::Typed;
use corten_api::api::authorization::v1::SubjectAccessReview;
use corten_api::api::certificates::v1::CertificateSigningRequest;
use corten_api::api::core::v1::Node;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::CertificateOrder;
use crate::context::{Context, Error, ignore_not_found};
use plan::{Step, plan};

/// Delay before retrying an auto-approval that was not authorized.
const APPROVAL_RETRY: Duration = Duration::from_secs(60);

pub(crate) async fn run(cx: Context) {
    let requests = cx.informers.get::<CertificateSigningRequest>();
    cx.enqueue_if(&requests, |_| true);
    requests.synced().await;
    cx.run_workers(1, move |cx, key| sync(cx, requests.clone(), key)).await;
}

async fn sync(cx: Context, requests: Informer<CertificateSigningRequest>, key: Key) -> Result<Next, Error> {
    let Some(request) = requests.by_key(&key) else { return Ok(Next::Wait) };
    let api: Api<CertificateSigningRequest> = Api::all(cx.client.clone());
    let now = cx.config.clock.now();
    let written = match plan(&request, now) {
        Step::Wait(until) => return Ok(until.map_or(Next::Wait, Next::RequeueAfter)),
        Step::Delete => cx.delete_unchanged(&*request, DeleteParams::default()).await?.flatten(),
        Step::Approve { subresource, message, claim } => {
            if !is_authorized(&cx, &request, subresource).await? {
                tracing::debug!(request = key.name, subresource, "certificate signing request needs manual approval");
                return Ok(Next::RequeueAfter(APPROVAL_RETRY));
            }
            let condition = match conflict(&cx, claim).await {
                Some((reason, message)) => {
                    json!({"type": "Denied", "status": "True", "reason": reason, "message": message})
                }
                None => json!({"type": "Approved", "status": "True", "reason": "AutoApproved", "message": message}),
            };
            let patch = add_condition_patch(&request, condition);
            ignore_not_found(
                api.patch_subresource("approval", &key.name, &PatchParams::default(), &Patch::Merge(patch)).await,
            )?
        }
        Step::Fail(message) => mark_failed(&api, &request, "SignerValidationFailure", &message).await?,
        Step::Sign { usages, lifetime } => {
            let (serial, bytes) = (cx.config.random.bytes16(), request.spec.request.0.clone());
            match (cx.config.signer.0)(CertificateOrder { request: bytes, usages, lifetime, serial, now }) {
                Ok(certificate) => {
                    let mut patch = json!({"status": {"certificate": base64(&certificate)}});
                    patch["metadata"] = json!({"resourceVersion": request.resource_version()});
                    ignore_not_found(api.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await)?
                }
                Err(message) => mark_failed(&api, &request, "SigningFailure", &message).await?,
            }
        }
    };
    written.iter().for_each(|request| cx.record(request));
    Ok(Next::Wait)
}

async fn conflict(cx: &Context, claim: Option<claims::Claim>) -> Option<(&'static str, String)> {
    let (claim, nodes) = (claim?, cx.informers.get::<Node>());
    nodes.synced().await;
    let cluster = claims::Cluster {
        nodes: &nodes.list(),
        apiserver_addresses: &cx.config.apiserver_addresses,
        cidrs: &cx.config.cluster_cidrs,
    };
    claims::conflict(&claim, &cluster)
}

fn base64(text: &str) -> String {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.encode(text)
}

async fn mark_failed(
    api: &Api<CertificateSigningRequest>,
    request: &CertificateSigningRequest,
    reason: &str,
    message: &str,
) -> Result<Option<CertificateSigningRequest>, Error> {
    let condition = json!({"type": "Failed", "status": "True", "reason": reason, "message": message});
    let patch = Patch::Merge(add_condition_patch(request, condition));
    Ok(ignore_not_found(api.patch_status(&request.name_any(), &PatchParams::default(), &patch).await)?)
}

/// Returns a patch that appends a condition to the request.
fn add_condition_patch(request: &CertificateSigningRequest, condition: Value) -> Value {
    let existing = request.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    let mut all: Vec<Value> = existing.iter().map(|existing| json!(existing)).collect();
    all.push(condition);
    json!({"metadata": {"resourceVersion": request.resource_version()}, "status": {"conditions": all}})
}

/// Checks with a SubjectAccessReview whether the requester is allowed auto-approval.
async fn is_authorized(cx: &Context, request: &CertificateSigningRequest, subresource: &str) -> Result<bool, Error> {
    let spec = &request.spec;
    let review = json!({"metadata": {}, "spec": {
        "user": spec.username, "uid": spec.uid, "groups": spec.groups, "extra": spec.extra,
        "resourceAttributes": {
            "group": "certificates.k8s.io", "resource": "certificatesigningrequests", "verb": "create",
            "subresource": subresource, "version": "*",
        },
    }});
    let review = SubjectAccessReview::from_value(review)?;
    let api: Api<SubjectAccessReview> = Api::all(cx.client.clone());
    let response = api.create(&PostParams::default(), &review).await?;
    Ok(response.status.is_some_and(|status| status.allowed))
}
