//! Deletion of preemption victims.

use corten_api::api::core::v1::Pod;
use corten_client::Api;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use serde_json::json;

use super::Writer;
use crate::model::PodInfo;

impl Writer {
    /// Deletes the victims. Returns whether all of them are terminating or gone.
    pub(super) async fn evict(&self, pod: &PodInfo, scheduler: &str, victims: &[std::sync::Arc<PodInfo>]) -> bool {
        let each = victims.iter().map(|victim| self.evict_one(pod, scheduler, victim));
        let mut all = true;
        for result in futures::future::join_all(each).await {
            if let Err(error) = result {
                tracing::warn!(pod = %pod.key, error = corten_base::chain(&error), "cannot delete preemption victim");
                all = false;
            }
        }
        all
    }

    async fn evict_one(&self, pod: &PodInfo, scheduler: &str, victim: &PodInfo) -> Result<(), kube::Error> {
        if victim.deleting {
            return Ok(());
        }
        let key = &victim.key;
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &key.namespace);
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
            "message": format!("{scheduler}: preempting to accommodate a higher priority pod"),
            "lastProbeTime": null, "lastTransitionTime": self.now_seconds(),
        });
        let patch = Patch::Strategic(json!({"metadata": {"uid": victim.uid}, "status": {"conditions": [condition]}}));
        let marked = api.patch_status(&key.name, &PatchParams::default(), &patch).await;
        if is_gone(&api, victim, marked).await? {
            return Ok(());
        }
        let preconditions = Preconditions { uid: Some(victim.uid.clone()), resource_version: None };
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        let deleted = api.delete(&key.name, &params).await;
        if is_gone(&api, victim, deleted).await? {
            return Ok(());
        }
        let message = format!("Preempted by pod {} on node {}", pod.uid, victim.node);
        self.record_normal(key, scheduler, "Preempted", message);
        Ok(())
    }
}

/// Whether a write failed because the victim was deleted or replaced by a pod with the same name. A conflict alone does
/// not prove that: it may come from a concurrent update.
async fn is_gone<T>(api: &Api<Pod>, victim: &PodInfo, result: Result<T, kube::Error>) -> Result<bool, kube::Error> {
    let Err(error) = result else { return Ok(false) };
    let code = if let kube::Error::Api(status) = &error { status.code } else { 0 };
    match code {
        404 => Ok(true),
        409 => {
            let found = api.get_opt(&victim.key.name).await?;
            if is_same_pod(found.as_ref(), victim) { Err(error) } else { Ok(true) }
        }
        _ => Err(error),
    }
}

/// Whether the pod found under the victim's name has the victim's UID.
fn is_same_pod(found: Option<&Pod>, victim: &PodInfo) -> bool {
    found.is_some_and(|pod| pod.metadata.uid.as_deref() == Some(victim.uid.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_means_gone_only_if_the_victim_is_not_there() {
        let victim = PodInfo { uid: "first".to_owned(), ..PodInfo::default() };
        let found = |uid: &str| -> Pod {
            serde_json::from_value(json!({"metadata": {"name": "one", "uid": uid}})).expect("a pod")
        };
        assert!(is_same_pod(Some(&found("first")), &victim));
        assert!(!is_same_pod(Some(&found("second")), &victim));
        assert!(!is_same_pod(None, &victim));
    }
}
