//! ServiceAccount: defaults a pod's service account and mounts its token.

use std::time::Duration;

use bytes::Bytes;
use corten_api::json::text;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_store::Store;
use serde_json::{Value, json};

use super::{Attempt, Plugin, append, is_pod, list, namespace_lifecycle};
use crate::authz::{MIRROR_ANNOTATION, References};
use crate::storage;

/// Mount path of the token, the CA certificate and the namespace file.
const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Lifetime of a projected token in seconds; slightly over an hour, as upstream.
const TOKEN_SECONDS: i64 = 3607;
const VOLUME_PREFIX: &str = "kube-api-access-";
const DEFAULT_ACCOUNT: &str = "default";
/// How long a pod waits for the controller to create the default account of a new namespace; about as long as upstream.
const DEFAULT_ACCOUNT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct ServiceAccount;

impl Plugin for ServiceAccount {
    fn mutates(&self, names: &Names) -> bool {
        is_pod(names)
    }

    fn admit(&self, write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
        if write.old.is_some() {
            Ok(())
        } else if is_mirror(pod) {
            validate_mirror_pod(write, pod)
        } else {
            apply_service_account(write, pod)
        }
    }
}

/// Returns the key of the default account if this creates a pod that needs it, and it is yet to be created.
pub(super) fn missing_default(write: &Attempt<'_>, pod: &Value) -> Option<Bytes> {
    if !(is_pod(write.names()) && write.creates_object() && account_name(pod) == DEFAULT_ACCOUNT) || is_mirror(pod) {
        return None;
    }
    let key = storage::key("serviceaccounts", write.namespace, DEFAULT_ACCOUNT);
    (write.snapshot.get(&key).is_none() && namespace_lifecycle::check_create(write, pod).is_ok()).then_some(key)
}

/// Returns once the account with this key exists, or at the timeout.
pub(super) async fn wait_for(store: &Store, key: Bytes) {
    let missing_at = || Some(store.snapshot()).filter(|it| it.get(&key).is_none()).map(|it| it.revision());
    let created = async {
        while let Some(revision) = missing_at() {
            storage::changed(store, key.clone(), revision).await;
        }
    };
    let _ = tokio::time::timeout(DEFAULT_ACCOUNT_TIMEOUT, created).await;
}

fn is_mirror(pod: &Value) -> bool {
    pod["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_some()
}

fn account_name(pod: &Value) -> &str {
    let names = ["serviceAccountName", "serviceAccount"].map(|field| pod["spec"][field].as_str());
    names.into_iter().flatten().find(|name| !name.is_empty()).unwrap_or(DEFAULT_ACCOUNT)
}

/// Mirror pods are not mutated, and may not reference service accounts, Secrets or projected tokens.
fn validate_mirror_pod(write: &Attempt<'_>, pod: &Value) -> Result<(), Status> {
    let used = References::named_by(pod);
    let mut sources = list(&pod["spec"], "volumes").iter().flat_map(|volume| list(&volume["projected"], "sources"));
    let why = if used.account.is_some() {
        "a mirror pod may not reference service accounts"
    } else if !used.secrets.is_empty() {
        "a mirror pod may not reference secrets"
    } else if sources.any(|source| source["serviceAccountToken"].is_object()) {
        "a mirror pod may not use ServiceAccountToken volume projections"
    } else {
        return Ok(());
    };
    Err(write.forbidden(pod, why))
}

/// Sets the pod's service account and image pull secrets, and mounts the token unless automounting is disabled.
fn apply_service_account(write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
    let namespace = write.namespace.unwrap_or_default();
    let name = account_name(pod).to_owned();
    let Some(account) = write.find("serviceaccounts", Some(namespace), &name)? else {
        let why = format!("error looking up service account {namespace}/{name}: serviceaccount \"{name}\" not found");
        return Err(write.forbidden(pod, &why));
    };
    let spec = &mut pod["spec"];
    spec["serviceAccountName"] = name.clone().into();
    spec["serviceAccount"] = name.into();
    if spec["imagePullSecrets"].as_array().is_none_or(Vec::is_empty) && account["imagePullSecrets"].is_array() {
        spec["imagePullSecrets"] = account["imagePullSecrets"].clone();
    }
    let automount = spec["automountServiceAccountToken"].as_bool();
    if !automount.or(account["automountServiceAccountToken"].as_bool()).unwrap_or(true) {
        return Ok(());
    }
    let mounted = |container: &Value| {
        container["volumeMounts"].as_array().into_iter().flatten().any(|mount| mount["mountPath"] == TOKEN_PATH)
    };
    let lists = ["initContainers", "containers"];
    let needed = lists.iter().any(|list| spec[*list].as_array().into_iter().flatten().any(|c| !mounted(c)));
    if !needed {
        return Ok(());
    }
    // The copy of a pod has the volume already, and so does a pod to which a webhook has added containers.
    let mut volumes = list(&pod["spec"], "volumes").iter().map(|volume| text(&volume["name"]));
    let existing = volumes.find(|name| name.starts_with(VOLUME_PREFIX)).map(str::to_owned);
    let volume = existing.clone().unwrap_or_else(|| format!("{VOLUME_PREFIX}{}", suffix(&pod["metadata"]["uid"])));
    let spec = &mut pod["spec"];
    for list in lists {
        for container in spec[list].as_array_mut().into_iter().flatten().filter(|c| c.is_object() && !mounted(c)) {
            let mount = json!({"name": volume, "readOnly": true, "mountPath": TOKEN_PATH});
            append(container, "volumeMounts", mount);
        }
    }
    if existing.is_some() {
        return Ok(());
    }
    let source = json!({
        "name": volume,
        "projected": {"defaultMode": 0o644, "sources": [
            {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [
                {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
            ]}},
        ]},
    });
    append(spec, "volumes", source);
    Ok(())
}

/// Returns the first five alphanumeric characters of the pod UID.
fn suffix(uid: &Value) -> String {
    uid.as_str().unwrap_or_default().chars().filter(char::is_ascii_alphanumeric).take(5).collect()
}
