//! Mountable secrets: a service account with the annotation `kubernetes.io/enforce-mountable-secrets` limits its pods to
//! the Secrets that it lists.
//!
//! Behaviour and wording: plugin/pkg/admission/serviceaccount of Kubernetes v1.36.

use corten_api::json::{annotation, name, text};
use corten_api::scan;
use corten_api::status::Status;
use corten_kinds::Subresource;
use serde_json::Value;

use super::{Attempt, Plugin, is_pod, list};
use crate::storage;

const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

pub(super) struct MountableSecrets;

impl Plugin for MountableSecrets {
    fn validate(&self, write: &Attempt<'_>, pod: &Value) -> Result<(), Status> {
        let is_new = write.creates_object();
        if !is_pod(write.names()) || !(is_new || write.subresource == Some(Subresource::EphemeralContainers)) {
            return Ok(());
        }
        let spec = &pod["spec"];
        let key = storage::key("serviceaccounts", write.namespace, text(&spec["serviceAccountName"]));
        // Few accounts have the annotation, and the others need not be decoded.
        let entry = write.snapshot.get(&key).filter(|entry| scan::contains(&entry.value, ANNOTATION));
        let Some(account) = entry.map(storage::decode).transpose()? else { return Ok(()) };
        if !["1", "t", "T", "true", "True", "TRUE"].contains(&annotation(&account, ANNOTATION)) {
            return Ok(());
        }
        let problem = if is_new {
            in_volumes(spec, &account)
                .or_else(|| in_containers(list(spec, "initContainers"), "init container", &account))
                .or_else(|| in_containers(list(spec, "containers"), "container", &account))
                .or_else(|| in_pull_secrets(spec, &account))
        } else {
            in_containers(list(spec, "ephemeralContainers"), "ephemeral container", &account)
        };
        problem.map_or(Ok(()), |why| Err(write.forbidden(pod, &why)))
    }
}

fn in_volumes(spec: &Value, account: &Value) -> Option<String> {
    let mut sources = list(spec, "volumes").iter().filter_map(|volume| volume.get("secret"));
    sources.find_map(|source| unlisted("volume with", &source["secretName"], account))
}

fn in_containers(containers: &[Value], noun: &str, account: &Value) -> Option<String> {
    containers.iter().find_map(|container| {
        let subject = format!("{noun} {}", text(&container["name"]));
        let in_variable = |variable: &Value| {
            let user = format!("{subject} with envVar {} referencing", text(&variable["name"]));
            unlisted(&user, &variable["valueFrom"].get("secretKeyRef")?["name"], account)
        };
        let in_source = |source: &Value| {
            unlisted(&format!("{subject} with envFrom referencing"), &source.get("secretRef")?["name"], account)
        };
        let problem = list(container, "env").iter().find_map(in_variable);
        problem.or_else(|| list(container, "envFrom").iter().find_map(in_source))
    })
}

fn in_pull_secrets(spec: &Value, account: &Value) -> Option<String> {
    let mut secrets = list(spec, "imagePullSecrets").iter().enumerate();
    let (index, secret) = secrets.find(|(_, secret)| !list(account, "imagePullSecrets").contains(secret))?;
    Some(format!(
        "imagePullSecrets[{index}].name=\"{}\" is not allowed because service account {} does not reference that imagePullSecret",
        text(&secret["name"]),
        name(account)
    ))
}

/// Returns the error for a Secret that the account does not list. `user` describes what refers to the Secret.
fn unlisted(user: &str, secret: &Value, account: &Value) -> Option<String> {
    let is_listed = list(account, "secrets").iter().any(|listed| listed["name"] == *secret);
    (!is_listed).then(|| {
        format!(
            "{user} secret.secretName=\"{}\" is not allowed because service account {} does not reference that secret",
            text(secret),
            name(account)
        )
    })
}
