//! Pod status updates: the `PodScheduled` condition and the nominated node.

use corten_api::api::core::v1::Pod;
use corten_api::meta::Time;
use corten_base::Timestamp;
use corten_client::{Api, Key, reference};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::Writer;
use crate::core::{Core, Nomination};

const GATED: &str = "Scheduling is blocked due to non-empty scheduling gates";

/// A pending update of a pod's status.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StatusUpdate {
    /// Reason and message of the `PodScheduled` condition; `None` leaves it unchanged.
    condition: Option<(&'static str, String)>,
    nomination: Nomination,
}

impl StatusUpdate {
    /// Marks the pod as unschedulable.
    pub(super) fn unschedulable(message: String, nomination: Nomination) -> Self {
        Self { condition: Some(("Unschedulable", message)), nomination }
    }

    /// Clears the nomination of a pod that was displaced by a higher-priority one.
    pub(super) fn clear_nomination() -> Self {
        Self { condition: None, nomination: Nomination::Clear }
    }

    /// Merges this update over an earlier one, which supplies whatever this one leaves unchanged.
    pub(super) fn merged_over(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        let nomination = if self.nomination == Nomination::Keep { earlier.nomination } else { self.nomination };
        Self { condition: self.condition.or(earlier.condition), nomination }
    }

    /// Returns the status patch, or `None` if the status is already up to date.
    fn patch(&self, pod: &Pod, now: Timestamp) -> Option<Value> {
        let mut status = serde_json::Map::new();
        let current = pod.status.as_ref();
        if let Some((reason, message)) = &self.condition {
            let mut conditions = current.into_iter().flat_map(|status| status.conditions.iter().flatten());
            let old = conditions.find(|condition| condition.type_ == "PodScheduled" && condition.status == "False");
            let is_current =
                old.is_some_and(|old| old.reason.as_deref() == Some(reason) && old.message.as_ref() == Some(message));
            if !is_current {
                // A new reason or message is not a transition, so the time is kept.
                let since = old.and_then(|old| old.last_transition_time.clone()).unwrap_or(Time(now));
                let condition = json!({
                    "type": "PodScheduled", "status": "False", "reason": reason, "message": message,
                    "lastProbeTime": null, "lastTransitionTime": since,
                    "observedGeneration": pod.metadata.generation,
                });
                status.insert("conditions".to_owned(), json!([condition]));
            }
        }
        let nominated = current.and_then(|status| status.nominated_node_name.as_deref()).unwrap_or_default();
        match &self.nomination {
            Nomination::Set(node) if **node != *nominated => {
                status.insert("nominatedNodeName".to_owned(), json!(&**node));
            }
            Nomination::Clear if !nominated.is_empty() => {
                status.insert("nominatedNodeName".to_owned(), Value::Null);
            }
            _ => {}
        }
        let uid = pod.metadata.uid.as_ref();
        (!status.is_empty()).then(|| json!({"metadata": {"uid": uid}, "status": status}))
    }
}

impl Writer {
    /// Returns the current time, truncated to seconds as in the API.
    pub(super) fn now_seconds(&self) -> Time {
        let now = self.clock.now();
        Time(Timestamp::from_second(now.as_second()).unwrap_or(now))
    }

    /// Returns the status update for a pod with scheduling gates, if it needs one.
    pub(super) fn gated_status(&self, core: &Core, key: &Key) -> Option<StatusUpdate> {
        let pod = self.feed.pods.by_key(key)?;
        let gates = pod.spec.as_ref().and_then(|spec| spec.scheduling_gates.as_ref());
        if gates.is_none_or(Vec::is_empty) || !self.feed.pod(key).is_some_and(|pod| core.is_responsible_for(&pod)) {
            return None;
        }
        let update =
            StatusUpdate { condition: Some(("SchedulingGated", GATED.to_owned())), nomination: Nomination::Keep };
        update.patch(&pod, self.clock.now()).is_some().then_some(update)
    }

    /// Records a normal event, unless the pod was deleted.
    pub(super) fn record_normal(&self, key: &Key, scheduler: &str, reason: &str, message: String) {
        if let Some((pod, recorder)) = self.feed.pods.by_key(key).zip(self.recorders.get(scheduler)) {
            recorder.normal(&self.clock, reference(&*pod), reason, message);
        }
    }

    /// Records a `FailedScheduling` event, unless the pod was deleted.
    pub(super) fn record_failed_scheduling(&self, key: &Key, scheduler: &str, message: &str) {
        if let Some((pod, recorder)) = self.feed.pods.by_key(key).zip(self.recorders.get(scheduler)) {
            recorder.warning(&self.clock, reference(&*pod), "FailedScheduling", message);
        }
    }

    /// Patches a pod's status, if it has to change.
    pub(super) async fn update_status(&self, key: &Key, update: &StatusUpdate) {
        let Some(pod) = self.feed.pods.by_key(key) else { return };
        let Some(patch) = update.patch(&pod, self.now_seconds().0) else { return };
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &key.namespace);
        match api.patch_status(&pod.name_any(), &PatchParams::default(), &Patch::Strategic(patch)).await {
            // The pod was deleted or replaced by one with the same name.
            Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => {}
            Err(error) => {
                tracing::warn!(pod = %key, error = corten_base::chain(&error), "cannot update pod status");
            }
            Ok(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(status: Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "a", "uid": "u"}, "status": status})).expect("a pod")
    }

    #[test]
    fn only_what_differs_is_written() {
        let since = "2026-01-01T00:00:00Z";
        let now: Timestamp = "2026-01-02T00:00:00Z".parse().expect("a time");
        let old = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no", "lastTransitionTime": since});
        let current = pod(json!({"conditions": [old], "nominatedNodeName": "a"}));
        let update = |message: &str, nomination| StatusUpdate::unschedulable(message.to_owned(), nomination);
        assert_eq!(update("no", Nomination::Keep).patch(&current, now), None);
        assert_eq!(update("no", Nomination::Set("a".into())).patch(&current, now), None);
        let cleared = StatusUpdate::clear_nomination().patch(&current, now).expect("a patch");
        assert_eq!(cleared["status"], json!({"nominatedNodeName": null}));
        let patch = update("other", Nomination::Set("b".into())).patch(&current, now).expect("a patch");
        assert_eq!(patch["status"]["nominatedNodeName"], "b");
        let condition = &patch["status"]["conditions"][0];
        assert_eq!((&condition["message"], &condition["lastTransitionTime"]), (&json!("other"), &json!(since)));
    }

    #[test]
    fn later_update_overrides_earlier_one() {
        let earlier = StatusUpdate::unschedulable("first".to_owned(), Nomination::Set("a".into()));
        let later = StatusUpdate::unschedulable("second".to_owned(), Nomination::Keep);
        let both = later.merged_over(Some(earlier));
        assert_eq!(both, StatusUpdate::unschedulable("second".to_owned(), Nomination::Set("a".into())));
        let without = StatusUpdate::clear_nomination().merged_over(Some(both));
        assert_eq!(without.condition, Some(("Unschedulable", "second".to_owned())));
        assert_eq!(without.nomination, Nomination::Clear);
    }
}
