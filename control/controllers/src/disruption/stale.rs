//! Resets stale `DisruptionTarget` conditions on pods that were not deleted after all.

use std::time::Duration;

use corten_api::api::core::v1::{Pod, PodCondition};
use corten_base::Timestamp;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::context::{Context, Error, ignore_not_found};
use crate::pods::is_active;

/// Time after which the condition is stale.
const STALE_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the `DisruptionTarget` condition of an active pod. One set by the kubelet is ignored, because termination
/// can take arbitrarily long.
pub(super) fn disruption_condition(pod: &Pod) -> Option<&PodCondition> {
    let conditions = pod.status.as_ref().filter(|_| is_active(pod))?.conditions.as_deref()?;
    let found = conditions.iter().find(|condition| condition.type_ == "DisruptionTarget" && condition.status == "True");
    found.filter(|condition| condition.reason.as_deref() != Some("TerminationByKubelet"))
}

pub(super) async fn sync(cx: Context, pods: Informer<Pod>, key: Key) -> Result<Next, Error> {
    let Some(pod) = pods.by_key(&key) else { return Ok(Next::Wait) };
    let Some(target) = disruption_condition(&pod) else { return Ok(Next::Wait) };
    let now = cx.config.clock.now();
    let since = target.last_transition_time.as_ref().map_or(now, |time| time.0);
    let remaining = STALE_TIMEOUT.saturating_sub(Duration::try_from(now.duration_since(since)).unwrap_or_default());
    if !remaining.is_zero() {
        return Ok(Next::RequeueAfter(remaining));
    }
    let at = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let condition = json!({"type": "DisruptionTarget", "status": "False", "lastTransitionTime": at});
    let metadata = json!({"uid": pod.uid(), "resourceVersion": pod.resource_version()});
    let patch = Patch::Strategic(json!({"metadata": metadata, "status": {"conditions": [condition]}}));
    ignore_not_found(cx.api(&*pod).patch_status(&key.name, &PatchParams::default(), &patch).await)?;
    Ok(Next::Wait)
}
