//! Pure planning for a StatefulSet.
//!
//! Invariants: no two pods share an ordinal; an ordered set creates, deletes and updates one pod at a time, and
//! proceeds only when all of its predecessors are available.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::IntOrString;
use corten_api::api::apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetStatus};
use corten_api::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec};
use corten_base::Timestamp;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::identity;
use super::retention::{RetentionPolicy, is_stale};
use super::status;
use crate::history;
use crate::int_or_percent;
use crate::pods::{available_in, is_crash_looping, is_running_and_ready, is_terminal, phase};

/// Maximum pods created per reconcile.
const BURST: usize = 500;

/// A revision of the template.
#[derive(Debug)]
pub(super) struct Revision {
    pub(super) name: String,
    pub(super) template: PodTemplateSpec,
}

/// Observed state of a StatefulSet.
pub(super) struct View<'a> {
    pub(super) set: &'a StatefulSet,
    pub(super) spec: &'a StatefulSetSpec,
    /// The set's pods by ordinal.
    pub(super) pods: BTreeMap<i32, Arc<Pod>>,
    /// The claims of its pods by name.
    pub(super) claims: BTreeMap<String, Arc<PersistentVolumeClaim>>,
    /// The revision of the last completed rollout.
    pub(super) current: Revision,
    /// The revision being rolled out.
    pub(super) update: Revision,
    /// Remaining backoff of failed pods, by UID.
    pub(super) backoff: BTreeMap<String, Duration>,
    pub(super) collisions: i32,
}

/// Why a pod is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeletionReason {
    /// It failed and is replaced.
    Failed,
    /// It succeeded and is replaced.
    Ended,
    /// Its ordinal is outside the set's range.
    Scaled,
    /// It has the wrong revision.
    Outdated,
}

/// Changes to make for a StatefulSet, in execution order.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Owner reference patches, by PVC name.
    pub(super) claim_patches: Vec<(String, Value)>,
    /// Patches that add missing identity labels, by pod name.
    pub(super) label_patches: Vec<(String, Value)>,
    /// PVCs to create, each with the name of its pod.
    pub(super) claims: Vec<(String, PersistentVolumeClaim)>,
    pub(super) create: Vec<Pod>,
    pub(super) delete: Vec<(Arc<Pod>, DeletionReason)>,
    pub(super) status: StatefulSetStatus,
    pub(super) requeue_after: Option<Duration>,
}

pub(super) fn is_rolling(spec: &StatefulSetSpec) -> bool {
    spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
}

/// Returns the name of a pod's revision.
pub(super) fn revision_of(pod: &Pod) -> Option<&String> {
    pod.metadata.labels.as_ref()?.get(history::REVISION_HASH_LABEL)
}

/// Plans the next step of a StatefulSet.
pub(super) fn plan(view: &View<'_>, now: Timestamp) -> Plan {
    let (status, requeue_after) = status::status(view, now);
    let start = view.spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0).max(0);
    let end = start.saturating_add(view.spec.replicas.unwrap_or(1).max(0));
    let ordered = view.spec.pod_management_policy.as_deref() != Some("Parallel");
    let plan = Plan { status, requeue_after, ..Plan::default() };
    let mut planner = Planner { view, now, start, end, ordered, deleted: BTreeSet::new(), plan };
    if view.set.metadata.deletion_timestamp.is_none() {
        planner.apply_retention_policy();
        if planner.scale_up() && planner.scale_down() {
            planner.rolling_update();
        }
    }
    planner.plan
}

struct Planner<'a> {
    view: &'a View<'a>,
    now: Timestamp,
    /// The first ordinal, and the one after the last.
    start: i32,
    end: i32,
    ordered: bool,
    /// Ordinals of the pods that this plan deletes.
    deleted: BTreeSet<i32>,
    plan: Plan,
}

impl Planner<'_> {
    /// Sets the owner references of the PVCs according to the retention policy.
    fn apply_retention_policy(&mut self) {
        let policy = RetentionPolicy::from_set(self.view.set);
        for (&ordinal, pod) in &self.view.pods {
            let condemned = !(self.start..self.end).contains(&ordinal);
            for name in identity::claim_names(self.view.set, ordinal) {
                let claim = self.view.claims.get(&name);
                let patch = claim.and_then(|claim| policy.owner_patch(self.view.set, pod, claim, condemned));
                self.plan.claim_patches.extend(patch.map(|patch| (name, patch)));
            }
        }
    }

    /// Creates missing pods and replaces terminal ones, in ascending order. Returns whether planning continues.
    fn scale_up(&mut self) -> bool {
        for ordinal in self.start..self.end {
            let available = self.plan_replica(ordinal);
            if (self.ordered && !available) || self.plan.create.len() >= BURST {
                return false;
            }
        }
        true
    }

    /// Plans one replica. Returns whether it exists and is available.
    fn plan_replica(&mut self, ordinal: i32) -> bool {
        let Some(pod) = self.view.pods.get(&ordinal) else {
            self.create(ordinal);
            return false;
        };
        let terminating = pod.metadata.deletion_timestamp.is_some();
        if is_terminal(pod) {
            let backoff =
                pod.uid().and_then(|uid| self.view.backoff.get(&uid).copied()).filter(|remaining| !remaining.is_zero());
            match backoff {
                _ if terminating => {}
                Some(remaining) => self.requeue_within(remaining),
                None => self.delete(
                    ordinal,
                    pod,
                    if phase(pod) == "Failed" { DeletionReason::Failed } else { DeletionReason::Ended },
                ),
            }
            return false;
        }
        if phase(pod) == "Pending" && !terminating {
            self.create_missing_claims(ordinal, &pod.name_any());
        }
        if terminating {
            return false;
        }
        if self.is_stuck(pod, ordinal) {
            self.delete(ordinal, pod, DeletionReason::Outdated);
            return false;
        }
        if !self.is_available(pod) {
            return false;
        }
        let missing = identity::missing_labels(&pod.metadata, ordinal);
        if !missing.is_empty() {
            let patch = json!({"metadata": {"uid": pod.uid(), "labels": missing}});
            self.plan.label_patches.push((pod.name_any(), patch));
        }
        true
    }

    fn create(&mut self, ordinal: i32) {
        let revision = if self.stays_current(ordinal) { &self.view.current } else { &self.view.update };
        let pod = identity::pod(self.view.set, &revision.template, &revision.name, ordinal);
        let name = pod.name_any();
        // Do not start a pod on PVCs that are about to be deleted. Their deletion triggers a reconcile.
        let mut existing = identity::claim_names(self.view.set, ordinal).filter_map(|name| self.view.claims.get(&name));
        if existing.any(|claim| is_stale(claim, &name)) {
            return;
        }
        self.create_missing_claims(ordinal, &name);
        self.plan.create.push(pod);
    }

    fn create_missing_claims(&mut self, ordinal: i32, pod: &str) {
        let policy = RetentionPolicy::from_set(self.view.set);
        for mut claim in identity::claims(self.view.set, ordinal) {
            if !self.view.claims.contains_key(&claim.name_any()) {
                policy.add_initial_owner(self.view.set, &mut claim);
                self.plan.claims.push((pod.to_owned(), claim));
            }
        }
    }

    fn delete(&mut self, ordinal: i32, pod: &Arc<Pod>, reason: DeletionReason) {
        self.deleted.insert(ordinal);
        self.plan.delete.push((Arc::clone(pod), reason));
    }

    fn requeue_within(&mut self, after: Duration) {
        self.plan.requeue_after = Some(self.plan.requeue_after.map_or(after, |before| before.min(after)));
    }

    fn is_available(&self, pod: &Pod) -> bool {
        let min_ready = self.view.spec.min_ready_seconds.unwrap_or(0);
        is_running_and_ready(pod) && available_in(pod, min_ready, self.now) == Some(0)
    }

    /// Whether a pod with this ordinal is created from the current revision rather than the update revision.
    fn stays_current(&self, ordinal: i32) -> bool {
        if !is_rolling(self.view.spec) {
            return false;
        }
        let rolling = self.view.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let before = self.view.set.status.as_ref().and_then(|status| status.current_replicas).unwrap_or(0);
        let partition = rolling.map_or(before, |rolling| rolling.partition.unwrap_or(0));
        ordinal < self.start.saturating_add(partition)
    }

    /// Whether a pod is stuck: it is not ready and has the wrong revision. An ordered set would wait for it forever, as
    /// upstream does until the pod is deleted manually.
    fn is_stuck(&self, pod: &Pod, ordinal: i32) -> bool {
        let Some(revision) = revision_of(pod).filter(|_| is_rolling(self.view.spec)) else { return false };
        let (current, update) = (&self.view.current.name, &self.view.update.name);
        let desired = if self.stays_current(ordinal) { current } else { update };
        let abandoned = revision != current && revision != update;
        revision != desired
            && !is_running_and_ready(pod)
            && (abandoned || phase(pod) == "Pending" || is_crash_looping(pod))
    }

    /// Deletes the pods outside the ordinal range, in descending order. Returns whether planning continues.
    fn scale_down(&mut self) -> bool {
        let view = self.view;
        let inside = self.start..self.end;
        let condemned: Vec<(i32, &Arc<Pod>)> = view
            .pods
            .iter()
            .filter(|(ordinal, _)| !inside.contains(ordinal))
            .map(|(&ordinal, pod)| (ordinal, pod))
            .collect();
        let is_healthy = |pod: &Pod| self.is_available(pod) && pod.metadata.deletion_timestamp.is_none();
        let first_unhealthy = condemned.iter().find(|(_, pod)| !is_healthy(pod)).map(|(ordinal, _)| *ordinal);
        for &(ordinal, pod) in condemned.iter().rev() {
            let terminating = pod.metadata.deletion_timestamp.is_some();
            // An ordered set waits for each deletion to finish, and deletes an unhealthy pod only if no condemned pod
            // with a lower ordinal is unhealthy.
            if self.ordered && (terminating || (!self.is_available(pod) && first_unhealthy != Some(ordinal))) {
                return false;
            }
            if !terminating {
                self.delete(ordinal, pod, DeletionReason::Scaled);
                if self.ordered {
                    return false;
                }
            }
        }
        true
    }

    /// Deletes outdated pods in descending order, within `maxUnavailable`. They are recreated from the update revision.
    fn rolling_update(&mut self) {
        if !is_rolling(self.view.spec) {
            return;
        }
        let rolling = self.view.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let partition = rolling.and_then(|rolling| rolling.partition).unwrap_or(0).max(0);
        let one = IntOrString::Int(1);
        let max_unavailable = rolling.and_then(|rolling| rolling.max_unavailable.as_ref()).unwrap_or(&one);
        let max_unavailable = int_or_percent::scale(self.end - self.start, Some(max_unavailable), false).max(1);
        let live_pod = |ordinal: &i32| {
            let pod = self.view.pods.get(ordinal).filter(|_| !self.deleted.contains(ordinal))?;
            pod.metadata.deletion_timestamp.is_none().then_some(pod)
        };
        let missing =
            (self.start..self.end).filter(|ordinal| !live_pod(ordinal).is_some_and(|pod| self.is_available(pod)));
        let mut budget = max_unavailable - i32::try_from(missing.count()).unwrap_or(i32::MAX);
        let is_being_replaced = |ordinal: &i32| {
            live_pod(ordinal)
                .is_none_or(|pod| revision_of(pod) == Some(&self.view.update.name) && !self.is_available(pod))
        };
        let replacing = (self.start..self.end).filter(is_being_replaced).count();
        let limit = usize::try_from(max_unavailable).unwrap_or(0).saturating_sub(replacing);
        let mut outdated = Vec::new();
        for ordinal in (self.start.saturating_add(partition)..self.end).rev() {
            let Some(pod) = live_pod(&ordinal) else { continue };
            if revision_of(pod) == Some(&self.view.update.name) {
                continue;
            }
            // Deleting an unavailable pod costs no availability. It still waits for its turn, because the pods of a
            // cluster may all be unready only while one of them is being replaced.
            let available = self.is_available(pod);
            if outdated.len() < limit && (!available || budget > 0) {
                budget -= i32::from(available);
                outdated.push((ordinal, pod));
            }
        }
        outdated.into_iter().for_each(|(ordinal, pod)| self.delete(ordinal, pod, DeletionReason::Outdated));
    }
}
