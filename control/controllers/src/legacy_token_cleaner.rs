//! Invalidates unused legacy (non-expiring) ServiceAccount tokens, and deletes them a year later.
//!
//! Applies only to auto-generated Secrets, which their ServiceAccount lists. The API server records a token's last use
//! on its Secret.
//!
//! Behaviour: pkg/controller/serviceaccount/legacy_serviceaccount_token_cleaner.go of Kubernetes v1.36. Invariant: a
//! token is never deleted if it was used, created or invalidated within a year, or if a pod mounts it.

use std::time::Duration;

use corten_api::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccount};
use corten_base::Timestamp;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::json;

use crate::context::{Context, Error, ignore_not_found};

const TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT: &str = "kubernetes.io/service-account.name";
const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// The ConfigMap that records when usage tracking started.
const TRACKING: (&str, &str) = ("kube-system", "kube-apiserver-legacy-service-account-token-tracking");
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

pub(crate) async fn run(cx: Context) {
    let accounts = cx.informers.get::<ServiceAccount>();
    let secrets = cx.informers.filtered::<Secret>(&format!("type={TYPE}"));
    tokio::join!(accounts.synced(), secrets.synced());
    cx.queue.add(Key::default());
    cx.run_workers(1, move |cx, _| sync(cx, accounts.clone(), secrets.clone())).await;
}

#[derive(Debug, PartialEq)]
enum Step {
    Keep,
    Invalidate,
    Delete,
}

/// Formats a date as the labels do, `2026-01-31`, for comparison.
fn day(time: Timestamp) -> String {
    time.to_string().chars().take(10).collect()
}

fn is_day(text: &str) -> bool {
    format!("{text}T00:00:00Z").parse::<Timestamp>().is_ok()
}

/// Plans the cleanup of a Secret, assuming that no pod mounts it. Activity since `year_ago` counts as recent.
fn plan(secret: &Secret, account: Option<&ServiceAccount>, year_ago: Timestamp) -> Step {
    let (name, cutoff) = (secret.name_any(), day(year_ago));
    let listed = account.iter().flat_map(|account| account.secrets.iter().flatten());
    let is_auto_generated = listed.into_iter().any(|reference| reference.name.as_ref() == Some(&name));
    let is_recent = secret.creation_timestamp().is_none_or(|created| created.0 >= year_ago);
    if !is_auto_generated || is_recent || secret.metadata.deletion_timestamp.is_some() {
        return Step::Keep;
    }
    let label = |name: &str| secret.labels().get(name).map(String::as_str);
    if label(LAST_USED).is_some_and(|used| !is_day(used) || used >= cutoff.as_str()) {
        return Step::Keep;
    }
    match label(INVALID_SINCE).filter(|since| is_day(since)) {
        None => Step::Invalidate,
        Some(since) if since >= cutoff.as_str() => Step::Keep,
        Some(_) => Step::Delete,
    }
}

fn mounts(pod: &Pod, secret: &str) -> bool {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .into_iter()
        .any(|volume| volume.secret.as_ref().and_then(|source| source.secret_name.as_deref()) == Some(secret))
}

async fn sync(cx: Context, accounts: Informer<ServiceAccount>, secrets: Informer<Secret>) -> Result<Next, Error> {
    let requeue = Ok(Next::RequeueAfter(DAY));
    let now = cx.config.clock.now();
    let Ok(year_ago) = now.checked_sub(YEAR) else { return requeue };
    if secrets.list().is_empty() {
        return requeue;
    }
    let tracking = Api::<ConfigMap>::namespaced(cx.client.clone(), TRACKING.0).get_opt(TRACKING.1).await?;
    let since = tracking.and_then(|map| map.data?.remove("since")).filter(|since| is_day(since));
    if since.is_none_or(|since| since > day(year_ago)) {
        return requeue;
    }
    for secret in secrets.list() {
        let (namespace, name) = (secret.namespace().unwrap_or_default(), secret.name_any());
        let account = secret.annotations().get(ACCOUNT).and_then(|account| accounts.get(&namespace, account));
        let step = plan(&secret, account.as_deref(), year_ago);
        if step == Step::Keep {
            continue;
        }
        let pods = Api::<Pod>::namespaced(cx.client.clone(), &namespace).list(&ListParams::default()).await?;
        if pods.iter().any(|pod| mounts(pod, &name)) {
            continue;
        }
        if step == Step::Delete {
            cx.delete_unchanged(&*secret, DeleteParams::default()).await?;
        } else {
            let labels = json!({INVALID_SINCE: day(now)});
            let patch = json!({"metadata": {"uid": secret.uid(), "resourceVersion": secret.resource_version(), "labels": labels}});
            ignore_not_found(cx.api(&*secret).patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await)?;
        }
    }
    requeue
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_invalidated_then_deleted_a_year_later() {
        let account = json!({"metadata": {"name": "a"}, "secrets": [{"name": "made"}]});
        let account: ServiceAccount = serde_json::from_value(account).expect("an account");
        let year_ago = "2026-01-01T12:00:00Z".parse().expect("a time");
        let old = "2020-01-01T00:00:00Z";
        for (name, created, labels, step) in [
            ("made", old, json!({}), Step::Invalidate),
            ("made", old, json!({LAST_USED: "2025-12-31"}), Step::Invalidate),
            ("made", old, json!({LAST_USED: "2026-01-01"}), Step::Keep),
            ("made", old, json!({LAST_USED: "soon"}), Step::Keep),
            ("made", "2026-01-02T00:00:00Z", json!({}), Step::Keep),
            ("by-hand", old, json!({}), Step::Keep),
            ("made", old, json!({INVALID_SINCE: "2026-05-05"}), Step::Keep),
            ("made", old, json!({INVALID_SINCE: "2025-12-31"}), Step::Delete),
            ("made", old, json!({INVALID_SINCE: "?"}), Step::Invalidate),
            ("made", old, json!({INVALID_SINCE: "2025-12-31", LAST_USED: "2026-02-01"}), Step::Keep),
        ] {
            let secret = json!({"metadata": {"name": name, "creationTimestamp": created, "labels": labels}});
            let secret: Secret = serde_json::from_value(secret).expect("a secret");
            assert_eq!(plan(&secret, Some(&account), year_ago), step, "{secret:?}");
            assert_eq!(plan(&secret, None, year_ago), Step::Keep);
        }
    }
}
