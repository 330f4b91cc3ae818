//! The scheduler's I/O-free core: consumes cluster events and produces decisions.

use std::collections::HashMap as StdHashMap;
use std::sync::Arc;

use corten_base::Timestamp;
use corten_client::Key;

use crate::cache::{Cache, DroppedNomination};
use crate::decisions::{Decisions, NodeResults, Record};
use crate::framework::ClusterEvent;
use crate::model::{NodeAttributes, PodInfo, SchedulingSpec, SpecInterner};
use crate::plugins::{ClaimPlan, claim_names, plan_claims};
use crate::preempt::{PreemptionError, select_candidate};
use crate::profile::{DEFAULT_SCHEDULER, Profile};
use crate::queue::{Entry, Queue};
use crate::schedule::{FitError, ScheduleResult, cycle, schedule};

/// The cache, the queue, and in-flight bindings and preemptions.
#[derive(Default)]
pub(crate) struct Core {
    pub(crate) cache: Cache,
    pub(crate) queue: Queue,
    interner: SpecInterner,
    profiles: Vec<Arc<Profile>>,
    pub(crate) decisions: Decisions,
    /// Index of the node at which the next search starts.
    pub(crate) start: usize,
    /// Pods that are being bound.
    binding: StdHashMap<Key, Entry>,
    /// Pods with a preemption in progress.
    preempting: StdHashMap<Key, Preemption>,
}

/// A preemption in progress.
struct Preemption {
    /// UID of the preemptor; another pod may reuse its name.
    uid: String,
    victims: Vec<Arc<PodInfo>>,
    /// Whether deletion of all victims has been requested.
    deletion_requested: bool,
}

impl Preemption {
    /// Whether the cache shows all victims as terminating or gone. Until then, no further victims may be selected.
    fn is_over(&self, cache: &Cache) -> bool {
        self.deletion_requested && !self.victims.iter().any(|victim| cache.is_active(victim))
    }
}

/// The outcome of a scheduling cycle.
pub(crate) enum Step {
    Bind(Placement),
    Reject(UnschedulablePod),
}

/// A pod and its selected node.
#[derive(Debug)]
pub(crate) struct Placement {
    pub(crate) pod: Arc<PodInfo>,
    pub(crate) scheduler: String,
    pub(crate) node: Arc<str>,
    pub(crate) claims: Vec<ClaimPlan>,
    /// Number of attempts, including this one.
    pub(crate) attempts: u32,
    pub(crate) first_attempt_at: Timestamp,
    pub(crate) attempt_at: Timestamp,
}

/// An unschedulable pod and the result of preemption.
#[derive(Debug)]
pub(crate) struct UnschedulablePod {
    pub(crate) pod: Arc<PodInfo>,
    pub(crate) scheduler: String,
    pub(crate) message: String,
    pub(crate) nomination: Nomination,
    /// Pods to preempt.
    pub(crate) victims: Vec<Arc<PodInfo>>,
    /// Lower-priority pods that lose their nomination to this pod.
    pub(crate) displaced: Vec<Arc<PodInfo>>,
}

/// The change to a pod's nominated node.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Nomination {
    Keep,
    Clear,
    Set(Arc<str>),
}

impl Core {
    pub(crate) fn new(profiles: Vec<Profile>, decisions: Decisions) -> Self {
        Self { profiles: profiles.into_iter().map(Arc::new).collect(), decisions, ..Self::default() }
    }

    /// The profile that serves a pod.
    fn profile(&self, spec: &SchedulingSpec) -> Option<&Arc<Profile>> {
        let name = if spec.scheduler.is_empty() { DEFAULT_SCHEDULER } else { spec.scheduler.as_str() };
        self.profiles.iter().find(|profile| profile.name == name)
    }

    /// Whether this scheduler is responsible for scheduling the pod.
    pub(crate) fn is_responsible_for(&self, pod: &PodInfo) -> bool {
        pod.node.is_empty() && !pod.deleting && pod.spec.as_ref().is_some_and(|spec| self.profile(spec).is_some())
    }

    /// Updates a pod; `None` if it was deleted or has terminated.
    pub(crate) fn set_pod(&mut self, key: &Key, pod: Option<PodInfo>, now: Timestamp) {
        let Some(mut pod) = pod else { return self.remove_pod(key, now) };
        // Changes are coalesced, so the only sign of a deletion may be another pod with the same name.
        if self.cache.contradicts(&pod) || self.queue.get(key).is_some_and(|queued| queued.pod.uid != pod.uid) {
            self.remove_pod(key, now);
        }
        self.interner.intern(&mut pod);
        let pod = Arc::new(pod);
        if !pod.node.is_empty() {
            self.set_assigned(&pod, now);
            return;
        }
        if self.cache.is_assumed(&pod) {
            return;
        }
        if !self.is_responsible_for(&pod) {
            self.queue.remove(key);
            let dropped = self.cache.nominated.remove(key);
            self.dropped_nomination(dropped, "", now);
            return;
        }
        // Adopt a nomination from the status only for a new pod, such as after a restart. Afterwards the cache is more
        // current than the status.
        if !pod.nominated.is_empty() && self.queue.get(key).is_none() {
            let dropped = self.cache.nominated.set(&pod, &pod.nominated);
            self.dropped_nomination(dropped, "", now);
        }
        self.cache.nominated.update(&pod);
        self.queue.set(&pod, now);
    }

    fn remove_pod(&mut self, key: &Key, now: Timestamp) {
        self.queue.remove(key);
        self.binding.remove(key);
        self.preempting.remove(key);
        let dropped = self.cache.nominated.remove(key);
        self.dropped_nomination(dropped, "", now);
        if let Some(removed) = self.cache.remove_pod(key) {
            self.notify(&ClusterEvent::PodRemoved(&removed), now);
            self.end_preemptions(now);
        }
    }

    fn set_assigned(&mut self, pod: &Arc<PodInfo>, now: Timestamp) {
        self.queue.remove(&pod.key);
        self.binding.remove(&pod.key);
        self.preempting.remove(&pod.key);
        let dropped = self.cache.nominated.remove(&pod.key);
        let old = self.cache.set_pod(Arc::clone(pod));
        self.dropped_nomination(dropped, &pod.node, now);
        let Some(old) = old else {
            self.notify(&ClusterEvent::PodAdded(pod), now);
            return;
        };
        if old.labels != pod.labels {
            self.notify(&ClusterEvent::PodAdded(pod), now);
        }
        if old.labels != pod.labels || !old.requests.fit_in(&pod.requests) {
            self.notify(&ClusterEvent::PodRemoved(&old), now);
        }
        if pod.deleting && !old.deleting {
            self.end_preemptions(now);
        }
    }

    /// Removes finished preemptions. A pod that has lost its nomination is retried immediately; one that still has it
    /// is requeued when its victims are gone.
    fn end_preemptions(&mut self, now: Timestamp) {
        let cache = &self.cache;
        for (key, _) in self.preempting.extract_if(|_, preemption| preemption.is_over(cache)) {
            if cache.nominated.node_of(&key).is_none() {
                self.queue.retry(&key, now);
            }
        }
    }

    /// Treats a dropped nomination as the pod leaving that node, unless the pod is now assigned to it
    /// (`assigned_node`).
    fn dropped_nomination(&mut self, dropped: Option<DroppedNomination>, assigned_node: &str, now: Timestamp) {
        let Some((pod, node)) = dropped.filter(|(_, node)| **node != *assigned_node) else { return };
        let removed = PodInfo { node: node.to_string(), ..PodInfo::clone(&pod) };
        self.notify(&ClusterEvent::PodRemoved(&removed), now);
    }

    /// Updates a node; `None` if it was deleted.
    pub(crate) fn set_node(&mut self, name: &str, node: Option<NodeAttributes>, now: Timestamp) {
        let Some(new) = node else {
            if let Some(old) = self.cache.remove_node(name) {
                self.notify(&ClusterEvent::NodeDeleted(&old), now);
            }
            return;
        };
        let old = self.cache.set_node(new);
        let Some(slot) = self.cache.nodes.slot(name) else { return };
        let new = Arc::clone(&self.cache.node(slot).attrs);
        match old {
            None => self.notify(&ClusterEvent::NodeAdded(&new), now),
            Some(old) if old.filters_same_as(&new) => {}
            Some(old) => self.notify(&ClusterEvent::NodeUpdated { old: &old, new: &new }, now),
        }
    }

    /// Requeues the unschedulable pods that an event may help. The cache must already reflect the event.
    pub(crate) fn notify(&mut self, event: &ClusterEvent<'_>, now: Timestamp) {
        self.queue.on_event(event, &self.cache, now);
    }

    /// Runs a scheduling cycle for the next pod. `seed` breaks ties.
    pub(crate) fn next(&mut self, now: Timestamp, seed: usize) -> Option<Step> {
        self.queue.tick(now);
        let mut entry = self.queue.pop()?;
        entry.first_attempt_at.get_or_insert(now);
        self.cache.nodes.refresh_order();
        let pod = Arc::clone(&entry.pod);
        let profile = Arc::clone(self.profile(pod.spec.as_deref()?)?);
        let decided = cycle(&self.cache, &profile, &pod).map(|cycle| schedule(&cycle, self.start, seed))?;
        match decided {
            Ok(scheduled) => Some(self.scheduled(entry, &profile, scheduled, now)),
            Err(fit_error) => Some(self.fit_error(entry, &profile, *fit_error, now, seed)),
        }
    }

    fn scheduled(&mut self, entry: Entry, profile: &Profile, chosen: ScheduleResult, now: Timestamp) -> Step {
        let pod = Arc::clone(&entry.pod);
        let ScheduleResult { slot, evaluated, rejections, scores, state } = chosen;
        self.start = (self.start + evaluated) % self.cache.len().max(1);
        let node = Arc::clone(&self.cache.node(slot).attrs.name);
        let plan = cycle(&self.cache, profile, &pod).map(|cycle| plan_claims(&cycle, &state, self.cache.node(slot)));
        let claims = plan.and_then(Result::ok).unwrap_or_default();
        // Release the tallies shared with the cache, so that it can update them without copying.
        drop(state);
        let message = if claims.is_empty() {
            String::new()
        } else {
            format!("Waiting for volumes to be bound to claims: {}.", claim_names(&claims))
        };
        self.decisions.record(Record {
            node: Some(Arc::clone(&node)),
            message,
            evaluated_nodes: evaluated.max(1),
            results: NodeResults::from_scores(&self.cache, slot, &scores, rejections),
            ..self.decision(&entry, now)
        });
        for claim in &claims {
            if let ClaimPlan::Bind { claim, volume, .. } = claim {
                self.cache.storage.assume_volume(volume, claim.clone());
            }
        }
        let dropped = self.cache.nominated.remove(&pod.key);
        let assumed = Arc::new(PodInfo { node: node.to_string(), spec: None, ..PodInfo::clone(&pod) });
        self.cache.assume(Arc::clone(&assumed));
        self.notify(&ClusterEvent::PodAdded(&assumed), now);
        self.dropped_nomination(dropped, &node, now);
        let (attempts, first_attempt_at) = (entry.attempts, entry.first_attempt_at.unwrap_or(now));
        self.binding.insert(pod.key.clone(), entry);
        Step::Bind(Placement {
            pod,
            scheduler: profile.name.clone(),
            node,
            claims,
            attempts,
            first_attempt_at,
            attempt_at: now,
        })
    }

    fn fit_error(&mut self, entry: Entry, profile: &Profile, mut unfit: FitError, now: Timestamp, seed: usize) -> Step {
        let pod = Arc::clone(&entry.pod);
        let is_preempting = self.is_preempting(&pod);
        let candidate = match cycle(&self.cache, profile, &pod) {
            Some(_) if unfit.nodes > 0 && is_preempting => {
                Err(PreemptionError::NotEligible("waiting for the preemption for this pod to be finished"))
            }
            Some(cycle) if unfit.nodes > 0 => select_candidate(&cycle, &unfit, seed),
            _ => Err(PreemptionError::NotEligible("")),
        };
        let (mut nomination, mut victims, mut displaced) = (Nomination::Keep, Vec::new(), Vec::new());
        match candidate {
            Ok(candidate) => {
                let attrs = Arc::clone(&self.cache.node(candidate.slot).attrs);
                let nominated = self.cache.nominated.pods_on(attrs.hash).iter();
                displaced =
                    nominated.filter(|other| other.priority < pod.priority && other.key != pod.key).cloned().collect();
                for other in &displaced {
                    let dropped = self.cache.nominated.remove(&other.key);
                    self.dropped_nomination(dropped, "", now);
                    self.queue.retry(&other.key, now);
                }
                let dropped = self.cache.nominated.set(&pod, &attrs.name);
                self.dropped_nomination(dropped, "", now);
                nomination = Nomination::Set(Arc::clone(&attrs.name));
                victims = candidate.victims;
                if !victims.is_empty() {
                    let preemption =
                        Preemption { uid: pod.uid.clone(), victims: victims.clone(), deletion_requested: false };
                    self.preempting.insert(pod.key.clone(), preemption);
                }
            }
            Err(why) => {
                if matches!(why, PreemptionError::NoCandidate(_)) && self.cache.nominated.node_of(&pod.key).is_some() {
                    let dropped = self.cache.nominated.remove(&pod.key);
                    self.dropped_nomination(dropped, "", now);
                    nomination = Nomination::Clear;
                }
                unfit.preemption = format!("no new claims to deallocate, preemption: {why}");
            }
        }
        let message = unfit.to_string();
        let rejecting_plugins = unfit.rejecting_plugins();
        self.decisions.record(Record {
            message: message.clone(),
            preempts: victims.iter().map(|victim| victim.key.clone()).collect(),
            evaluated_nodes: unfit.rejections.len(),
            results: NodeResults::from_rejections(&self.cache, unfit.rejections),
            ..self.decision(&entry, now)
        });
        self.queue.add_unschedulable(entry, rejecting_plugins, now);
        Step::Reject(UnschedulablePod { pod, scheduler: profile.name.clone(), message, nomination, victims, displaced })
    }

    /// Returns a decision record with only the pod and attempt filled in.
    fn decision(&self, entry: &Entry, now: Timestamp) -> Record {
        Record {
            key: entry.pod.key.clone(),
            uid: entry.pod.uid.clone(),
            time: now,
            attempt: entry.attempts,
            cluster_nodes: self.cache.len(),
            ..Record::default()
        }
    }

    /// Whether the pod has preempted victims that are not yet seen terminating.
    fn is_preempting(&self, pod: &PodInfo) -> bool {
        self.preempting.get(&pod.key).is_some_and(|preemption| preemption.uid == pod.uid)
    }

    /// Records the result of deleting a pod's victims. Unless `all` deletions succeeded, the pod is retried after a
    /// backoff.
    pub(crate) fn finish_eviction(&mut self, pod: &PodInfo, all: bool, now: Timestamp) {
        let Some(preemption) = self.preempting.get_mut(&pod.key).filter(|preemption| preemption.uid == pod.uid) else {
            return;
        };
        preemption.deletion_requested = true;
        if all {
            self.end_preemptions(now);
        } else {
            self.preempting.remove(&pod.key);
            self.queue.postpone(&pod.key, now);
        }
    }

    /// Records the result of a binding. On failure, `pod` is the latest state from the API, if the pod still exists.
    pub(crate) fn finish_binding(
        &mut self,
        placement: &Placement,
        succeeded: bool,
        pod: Option<PodInfo>,
        now: Timestamp,
    ) {
        for claim in &placement.claims {
            if let ClaimPlan::Bind { volume, .. } = claim {
                self.cache.storage.forget_volume(volume);
            }
        }
        let key = &placement.pod.key;
        // A successor with the same name may be binding by now.
        let is_own = self.binding.get(key).is_some_and(|entry| entry.pod.uid == placement.pod.uid);
        let entry = is_own.then(|| self.binding.remove(key)).flatten();
        if succeeded {
            return;
        }
        self.cache.forget(&placement.pod);
        let freed = PodInfo { node: placement.node.to_string(), ..PodInfo::clone(&placement.pod) };
        self.notify(&ClusterEvent::PodRemoved(&freed), now);
        if let Some(mut entry) = entry
            && let Some(pod) = pod.filter(|pod| pod.uid == entry.pod.uid && self.is_responsible_for(pod))
        {
            entry.pod = Arc::new(pod);
            self.queue.add_after_error(entry, now);
        }
    }
}
