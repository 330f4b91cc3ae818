//! Pure planning for a Deployment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::apps::v1::{Deployment, DeploymentSpec, DeploymentStatus, ReplicaSet, ReplicaSetSpec};
use corten_api::api::core::v1::{Pod, PodTemplateSpec};
use corten_api::meta::{LabelSelector, ObjectMeta};
use corten_base::Timestamp;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::status;
use crate::pods::{is_active, is_terminal};
use crate::{history, int_or_percent, owners};

pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
/// Maximum length of the revision history annotation.
const MAX_HISTORY_LENGTH: usize = 2000;
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
pub(super) const HASH: &str = "pod-template-hash";

/// Observed state of a Deployment.
pub(super) struct View {
    pub(super) deployment: Arc<Deployment>,
    /// The deployment's replica sets.
    pub(super) sets: Vec<Arc<ReplicaSet>>,
    /// The pods of these sets, and possibly others. Empty for a rolling update.
    pub(super) pods: Vec<Arc<Pod>>,
}

/// One operation of a plan.
#[derive(Debug)]
pub(super) enum Op {
    CreateSet(Box<ReplicaSet>),
    /// A strategic merge patch.
    PatchSet {
        name: String,
        patch: Value,
    },
    DeleteSet(Box<ObjectMeta>),
    /// Sets annotations on the Deployment.
    Annotate(BTreeMap<String, String>),
    Event(String),
    Status(Box<DeploymentStatus>),
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) ops: Vec<Op>,
    pub(super) requeue_after: Option<Duration>,
}

/// A Deployment with its new and old ReplicaSets.
pub(super) struct Rollout<'a> {
    pub(super) deployment: &'a Deployment,
    pub(super) spec: &'a DeploymentSpec,
    /// The set of the current template.
    pub(super) new: Option<&'a ReplicaSet>,
    /// The others, oldest first.
    pub(super) old: Vec<&'a ReplicaSet>,
    pub(super) replicas: i32,
    pub(super) surge: i32,
    pub(super) unavailable: i32,
}

impl Rollout<'_> {
    /// Returns `replicas` plus `maxSurge`.
    fn max_replicas(&self) -> i32 {
        self.replicas.saturating_add(self.surge)
    }
}

/// Sums a count over sets, saturating on overflow.
pub(super) fn sum(sets: &[&ReplicaSet], count: impl Fn(&ReplicaSet) -> i32) -> i32 {
    sets.iter().map(|set| count(set)).fold(0, i32::saturating_add)
}

pub(super) fn spec_replicas(set: &ReplicaSet) -> i32 {
    set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)
}

/// Returns a set's `status.replicas`.
pub(super) fn status_replicas(set: &ReplicaSet) -> i32 {
    set.status.as_ref().map_or(0, |status| status.replicas)
}

pub(super) fn available(set: &ReplicaSet) -> i32 {
    set.status.as_ref().and_then(|status| status.available_replicas).unwrap_or(0)
}

/// Whether a set reports available pods in a status that predates its latest spec.
fn has_stale_availability(set: &ReplicaSet) -> bool {
    available(set) > 0 && set.status.as_ref().and_then(|status| status.observed_generation) < set.metadata.generation
}

fn annotation<'a>(meta: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    meta.annotations.as_ref()?.get(name).map(String::as_str)
}

pub(super) fn revision(set: &ReplicaSet) -> i64 {
    annotation(&set.metadata, REVISION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Plans the next step of a Deployment.
pub(super) fn plan(view: &View, now: Timestamp) -> Plan {
    let deployment = &*view.deployment;
    let mut plan = Plan::default();
    let Some(spec) = &deployment.spec else { return plan };
    let mut owned: Vec<&ReplicaSet> = view.sets.iter().map(|set| &**set).collect();
    owned.sort_by_key(|set| (set.metadata.creation_timestamp.as_ref().map(|time| time.0), set.name_any()));
    let new = find_new_set(&owned, &spec.template);
    let old: Vec<&ReplicaSet> =
        owned.iter().copied().filter(|set| new.is_none_or(|new| new.uid() != set.uid())).collect();
    let replicas = spec.replicas.unwrap_or(1);
    let (surge, unavailable) = resolve_fenceposts(spec, replicas);
    let rollout = Rollout { deployment, spec, new, old, replicas, surge, unavailable };
    let mut summary = PlanSummary::default();
    if deployment.metadata.deletion_timestamp.is_none() {
        if let Some(new) = new {
            sync_new_set(&rollout, new, &mut plan.ops);
        }
        // Recreate never scales proportionally, so with several active sets it would wait forever.
        let can_scale = !is_recreate(spec) || owned.iter().filter(|set| spec_replicas(set) > 0).count() <= 1;
        if spec.paused == Some(true) || (can_scale && is_scaling(&rollout)) {
            scale(&rollout, &mut plan.ops);
        } else {
            summary.rolling_out = true;
            if is_recreate(spec) {
                recreate(&rollout, view, &mut plan.ops);
            } else {
                rolling_update(&rollout, &mut plan.ops);
            }
        }
        summary.created = plan.ops.iter().find_map(|op| match op {
            Op::CreateSet(set) => Some(set.name_any()),
            _ => None,
        });
        if spec.paused == Some(true) || (summary.rolling_out && status::is_complete(&rollout)) {
            clean_up(&rollout, &mut plan.ops);
        }
    }
    let (status, requeue_after) = status::status(&rollout, &summary, now);
    plan.ops.extend(status.map(|status| Op::Status(Box::new(status))));
    plan.requeue_after = requeue_after;
    plan
}

/// The parts of a plan that affect the status.
#[derive(Debug, Default)]
pub(super) struct PlanSummary {
    /// The rollout is proceeding: it is neither paused nor waiting for scaling.
    pub(super) rolling_out: bool,
    /// Name of the set being created for the current template.
    pub(super) created: Option<String>,
}

pub(super) fn is_recreate(spec: &DeploymentSpec) -> bool {
    spec.strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) == Some("Recreate")
}

/// Resolves `maxSurge` (rounded up) and `maxUnavailable` (rounded down). They are never both 0.
fn resolve_fenceposts(spec: &DeploymentSpec, replicas: i32) -> (i32, i32) {
    let rolling = spec.strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let Some(rolling) = rolling else { return (0, 0) };
    let surge = int_or_percent::scale(replicas, rolling.max_surge.as_ref(), true);
    let unavailable = int_or_percent::scale(replicas, rolling.max_unavailable.as_ref(), false).min(replicas);
    if surge == 0 && unavailable == 0 { (0, 1) } else { (surge, unavailable) }
}

/// Returns the set that has this template.
fn find_new_set<'a>(sets: &[&'a ReplicaSet], template: &PodTemplateSpec) -> Option<&'a ReplicaSet> {
    let template_of = |set: &ReplicaSet| set.spec.as_ref().and_then(|spec| spec.template.clone()).map(without_hash);
    let expected = without_hash(template.clone());
    sets.iter().copied().find(|set| template_of(set).as_ref() == Some(&expected)).or_else(|| {
        let expected = history::normalized(&expected);
        sets.iter()
            .copied()
            .find(|set| template_of(set).is_some_and(|candidate| history::normalized(&candidate) == expected))
    })
}

fn without_hash(mut template: PodTemplateSpec) -> PodTemplateSpec {
    let meta = template.metadata.get_or_insert_default();
    meta.creation_timestamp = None;
    if let Some(labels) = &mut meta.labels {
        labels.remove(HASH);
    }
    if meta.labels.as_ref().is_some_and(BTreeMap::is_empty) {
        meta.labels = None;
    }
    template
}

/// Whether the desired replica count has changed, possibly during a rollout.
fn is_scaling(rollout: &Rollout<'_>) -> bool {
    active(rollout).any(|set| {
        annotation(&set.metadata, DESIRED_REPLICAS)
            .and_then(|text| text.parse::<i32>().ok())
            .is_some_and(|desired| desired != rollout.replicas)
    })
}

fn active<'a>(rollout: &'a Rollout<'_>) -> impl Iterator<Item = &'a ReplicaSet> {
    rollout.old.iter().copied().chain(rollout.new).filter(|set| spec_replicas(set) > 0)
}

/// Scales a set and records an event.
fn resize(rollout: &Rollout<'_>, set: &ReplicaSet, to: i32, ops: &mut Vec<Op>) {
    let from = spec_replicas(set);
    let annotations = json!({
        DESIRED_REPLICAS: rollout.replicas.to_string(), MAX_REPLICAS: rollout.max_replicas().to_string(),
    });
    let same = |name: &str| annotation(&set.metadata, name) == annotations[name].as_str();
    if from == to && same(DESIRED_REPLICAS) && same(MAX_REPLICAS) {
        return;
    }
    let patch = json!({"metadata": {"uid": set.uid(), "annotations": annotations}, "spec": {"replicas": to}});
    ops.push(Op::PatchSet { name: set.name_any(), patch });
    if from != to {
        let direction = if to > from { "up" } else { "down" };
        ops.push(Op::Event(format!("Scaled {direction} replica set {} from {from} to {to}", set.name_any())));
    }
}

/// Scales the sets to the desired replica count without advancing the rollout.
fn scale(rollout: &Rollout<'_>, ops: &mut Vec<Op>) {
    let sets: Vec<&ReplicaSet> = active(rollout).collect();
    let latest = rollout.new.or_else(|| rollout.old.last().copied());
    if sets.len() <= 1 {
        if let Some(set) = sets.first().copied().or(latest) {
            resize(rollout, set, rollout.replicas, ops);
        }
        return;
    }
    if let Some(new) = rollout.new.filter(|new| is_saturated(rollout, new)) {
        resize(rollout, new, rollout.replicas, ops);
        rollout.old.iter().for_each(|set| resize(rollout, set, 0, ops));
        return;
    }
    if !is_recreate(rollout.spec) {
        scale_proportionally(rollout, sets, ops);
    }
}

/// Whether a set has all of the Deployment's replicas available and an up-to-date desired-replicas annotation.
fn is_saturated(rollout: &Rollout<'_>, set: &ReplicaSet) -> bool {
    let annotated = int_annotation(&set.metadata, DESIRED_REPLICAS) == Some(rollout.replicas);
    annotated && spec_replicas(set) == rollout.replicas && available(set) == rollout.replicas
}

fn int_annotation(meta: &ObjectMeta, name: &str) -> Option<i32> {
    annotation(meta, name).and_then(|text| text.parse().ok())
}

/// Scales the sets proportionally during a rollout; the largest gets the remainder.
fn scale_proportionally(rollout: &Rollout<'_>, mut sets: Vec<&ReplicaSet>, ops: &mut Vec<Op>) {
    let total = sum(&sets, spec_replicas);
    let allowed = if rollout.replicas > 0 { rollout.max_replicas() } else { 0 };
    let change = allowed.saturating_sub(total);
    let created = |set: &ReplicaSet| set.metadata.creation_timestamp.as_ref().map(|time| time.0);
    if change > 0 {
        sets.sort_by_key(|set| std::cmp::Reverse((spec_replicas(set), created(set))));
    } else {
        sets.sort_by_key(|set| (std::cmp::Reverse(spec_replicas(set)), created(set)));
    }
    let mut remaining = change;
    let mut sizes: Vec<i32> = sets
        .iter()
        .map(|set| {
            let share = proportional_change(rollout, set, allowed);
            let share = if change > 0 { share.min(remaining) } else { share.max(remaining) };
            let share = if change == 0 { 0 } else { share };
            remaining -= share;
            spec_replicas(set).saturating_add(share)
        })
        .collect();
    for (index, size) in sizes.iter_mut().enumerate() {
        *size = size.saturating_add(if index == 0 { remaining } else { 0 }).max(0);
    }
    keep_available_pods(rollout, &sets, &mut sizes);
    sets.iter().zip(sizes).for_each(|(set, size)| resize(rollout, set, size, ops));
}

/// Adjusts proportional `sizes` to remove unavailable pods instead of available ones that `maxUnavailable` requires.
/// Upstream ignores availability here.
fn keep_available_pods(rollout: &Rollout<'_>, sets: &[&ReplicaSet], sizes: &mut [i32]) {
    let available: Vec<i32> = sets.iter().map(|set| available(set).min(spec_replicas(set))).collect();
    let kept = sizes.iter().zip(&available).map(|(size, available)| *size.min(available)).fold(0, i32::saturating_add);
    let mut missing = (rollout.replicas - rollout.unavailable).saturating_sub(kept).max(0);
    for to in 0..sizes.len() {
        for from in 0..sizes.len() {
            let moved = missing.min(available[to] - sizes[to]).min(sizes[from] - available[from]).max(0);
            sizes[to] += moved;
            sizes[from] -= moved;
            missing -= moved;
        }
    }
}

/// Returns the change in a set's size that keeps its proportion of the maximum replica count.
fn proportional_change(rollout: &Rollout<'_>, set: &ReplicaSet, allowed: i32) -> i32 {
    let size = spec_replicas(set);
    if rollout.replicas == 0 {
        return -size;
    }
    let status = rollout.deployment.status.as_ref().and_then(|status| status.replicas);
    let before = int_annotation(&set.metadata, MAX_REPLICAS).or(status).filter(|&before| before > 0);
    let Some(before) = before else { return 0 };
    // Rounded to the nearest.
    let (size, allowed, before) = (i64::from(size), i64::from(allowed), i64::from(before));
    let scaled = (2 * size * allowed + before).div_euclid(2 * before);
    i32::try_from(scaled - size).unwrap_or(0)
}

/// Plans the Recreate strategy: all old pods terminate before new ones are created.
fn recreate(rollout: &Rollout<'_>, view: &View, ops: &mut Vec<Op>) {
    let mut running = rollout.old.iter().filter(|set| spec_replicas(set) > 0).peekable();
    if running.peek().is_some() {
        return running.for_each(|set| resize(rollout, set, 0, ops));
    }
    if rollout.old.iter().any(|set| status_replicas(set) > 0) {
        return;
    }
    let is_old = |pod: &Pod| rollout.old.iter().any(|set| owners::is_controlled_by(&pod.metadata, &set.metadata));
    if view.pods.iter().any(|pod| is_old(pod) && (is_active(pod) || !is_terminal(pod))) {
        return;
    }
    match rollout.new {
        None => create(rollout, rollout.replicas, ops),
        Some(new) => resize(rollout, new, rollout.replicas, ops),
    }
}

/// Plans one step of a rolling update.
fn rolling_update(rollout: &Rollout<'_>, ops: &mut Vec<Op>) {
    let all: Vec<&ReplicaSet> = rollout.old.iter().copied().chain(rollout.new).collect();
    let total = sum(&all, spec_replicas);
    let Some(new) = rollout.new else {
        return create(rollout, rollout.max_replicas().saturating_sub(total).clamp(0, rollout.replicas), ops);
    };
    let size = spec_replicas(new);
    if size > rollout.replicas {
        return resize(rollout, new, rollout.replicas, ops);
    }
    let headroom = rollout.max_replicas().saturating_sub(total);
    if size < rollout.replicas && headroom > 0 {
        return resize(rollout, new, size + headroom.min(rollout.replicas - size), ops);
    }
    resize(rollout, new, size, ops);
    // The status of a set that was just scaled down still counts terminating pods; do not scale down further based on
    // it.
    if all.iter().any(|set| has_stale_availability(set)) {
        return;
    }
    let available = |set: &ReplicaSet| available(set).min(spec_replicas(set));
    let min_available = rollout.replicas - rollout.unavailable;
    let missing = size - available(new);
    let mut removable = total.saturating_sub(min_available).saturating_sub(missing);
    // Remove unavailable old pods first.
    let mut sizes: BTreeMap<String, i32> = rollout.old.iter().map(|set| (set.name_any(), spec_replicas(set))).collect();
    for set in &rollout.old {
        let unhealthy = (spec_replicas(set) - available(set)).clamp(0, removable.max(0));
        removable -= unhealthy;
        sizes.entry(set.name_any()).and_modify(|size| *size -= unhealthy);
    }
    // Then available ones, as long as enough remain.
    let mut spare = sum(&all, available).saturating_sub(min_available).min(removable).max(0);
    for set in &rollout.old {
        let remaining = sizes.get(&set.name_any()).copied().unwrap_or(0);
        let down = remaining.min(spare);
        spare -= down;
        if remaining - down != spec_replicas(set) {
            resize(rollout, set, remaining - down, ops);
        }
    }
}

/// Plans the creation of the set for the current template.
fn create(rollout: &Rollout<'_>, size: i32, ops: &mut Vec<Op>) {
    let deployment = rollout.deployment;
    let collisions = deployment.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0);
    let hash = history::hash(&rollout.spec.template, collisions);
    let number = rollout.old.iter().map(|set| revision(set)).max().unwrap_or(0).saturating_add(1);
    let mut template = rollout.spec.template.clone();
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(HASH.to_owned(), hash.clone());
    let labels = labels.clone();
    let mut selector: LabelSelector = rollout.spec.selector.clone();
    selector.match_labels.get_or_insert_default().insert(HASH.to_owned(), hash.clone());
    let mut annotations = inherited_annotations(deployment);
    annotations.insert(REVISION.to_owned(), number.to_string());
    annotations.insert(DESIRED_REPLICAS.to_owned(), rollout.replicas.to_string());
    annotations.insert(MAX_REPLICAS.to_owned(), rollout.max_replicas().to_string());
    let name = format!("{}-{hash}", deployment.name_any());
    let set = ReplicaSet {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            namespace: deployment.namespace(),
            labels: Some(labels),
            annotations: Some(annotations),
            owner_references: Some(vec![owners::reference(deployment)]),
            ..ObjectMeta::default()
        },
        spec: Some(ReplicaSetSpec {
            replicas: Some(size),
            min_ready_seconds: rollout.spec.min_ready_seconds,
            selector,
            template: Some(template),
        }),
        status: None,
    };
    ops.push(Op::CreateSet(Box::new(set)));
    if size > 0 {
        ops.push(Op::Event(format!("Scaled up replica set {name} from 0 to {size}")));
    }
    annotate(rollout, number, ops);
}

/// Returns the annotations that a set inherits from its Deployment.
fn inherited_annotations(deployment: &Deployment) -> BTreeMap<String, String> {
    let excluded = [
        LAST_APPLIED,
        REVISION,
        REVISION_HISTORY,
        DESIRED_REPLICAS,
        MAX_REPLICAS,
        crate::config_rollout::HASHES,
        "deprecated.deployment.rollback.to",
    ];
    let all = deployment.metadata.annotations.iter().flatten();
    all.filter(|(name, _)| !excluded.contains(&name.as_str()))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Syncs the new set's annotations and `minReadySeconds`. After a rollback it gets the highest revision.
fn sync_new_set(rollout: &Rollout<'_>, new: &ReplicaSet, ops: &mut Vec<Op>) {
    let newest = rollout.old.iter().map(|set| revision(set)).max().unwrap_or(0);
    let current = revision(new);
    let number = if current > newest { current } else { newest.saturating_add(1) };
    let mut annotations = inherited_annotations(rollout.deployment);
    annotations.retain(|name, value| annotation(&new.metadata, name) != Some(value.as_str()));
    if number != current {
        annotations.insert(REVISION.to_owned(), number.to_string());
        if current > 0 {
            annotations.insert(REVISION_HISTORY.to_owned(), extended_history(new, current));
        }
    }
    let min_ready = rollout.spec.min_ready_seconds;
    let spec_differs = new.spec.as_ref().and_then(|spec| spec.min_ready_seconds) != min_ready;
    if !annotations.is_empty() || spec_differs {
        let mut patch = json!({"metadata": {"uid": new.uid(), "annotations": annotations}});
        if spec_differs {
            patch["spec"] = json!({"minReadySeconds": min_ready});
        }
        ops.push(Op::PatchSet { name: new.name_any(), patch });
    }
    annotate(rollout, number, ops);
}

/// Returns a set's revision history with `revision` appended, dropping the oldest entries if it is too long.
fn extended_history(set: &ReplicaSet, revision: i64) -> String {
    let existing = annotation(&set.metadata, REVISION_HISTORY).unwrap_or_default();
    let mut all: Vec<String> = existing.split(',').filter(|text| !text.is_empty()).map(str::to_owned).collect();
    all.push(revision.to_string());
    while all.len() > 1 && all.iter().map(|text| text.len() + 1).sum::<usize>() > MAX_HISTORY_LENGTH {
        all.remove(0);
    }
    all.join(",")
}

fn annotate(rollout: &Rollout<'_>, number: i64, ops: &mut Vec<Op>) {
    if annotation(&rollout.deployment.metadata, REVISION) != Some(number.to_string().as_str()) {
        ops.push(Op::Annotate(BTreeMap::from([(REVISION.to_owned(), number.to_string())])));
    }
}

/// Deletes the empty old sets that exceed `revisionHistoryLimit`.
fn clean_up(rollout: &Rollout<'_>, ops: &mut Vec<Op>) {
    let Some(limit) = rollout.spec.revision_history_limit else { return };
    let mut alive: Vec<&&ReplicaSet> =
        rollout.old.iter().filter(|set| set.metadata.deletion_timestamp.is_none()).collect();
    alive.sort_by_key(|set| revision(set));
    let surplus = alive.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
    let is_idle = |set: &&&ReplicaSet| {
        let observed = set.status.as_ref().and_then(|status| status.observed_generation);
        spec_replicas(set) == 0 && status_replicas(set) == 0 && observed >= set.metadata.generation
    };
    let expired = alive.into_iter().take(surplus).filter(is_idle);
    ops.extend(expired.map(|set| Op::DeleteSet(Box::new(set.metadata.clone()))));
}
