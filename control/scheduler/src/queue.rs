//! The scheduling queue.
//!
//! - `active`: ready to schedule, highest priority first.
//! - `backoff`: requeued by an event and backing off; popped early if `active` is empty.
//! - `error_backoff`: backing off after an error, such as a failed binding; never popped early.
//! - `unschedulable`: waiting for an event that is relevant to a plugin that rejected them.
//! - Gated pods are in none of these.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap as StdHashMap};
use std::sync::Arc;
use std::time::Duration;

use corten_base::Timestamp;
use corten_client::{Key, shrink_if_sparse};

use crate::cache::Cache;
use crate::framework::ClusterEvent;
use crate::model::{HashMap, PodInfo};
use crate::plugins::{PLUGINS, selected};

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// An unschedulable pod is retried after this time regardless of events, in case a hint was missed.
const UNSCHEDULABLE_TIMEOUT: Duration = Duration::from_secs(300);

/// A pod that is queued or being scheduled.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) pod: Arc<PodInfo>,
    /// Number of scheduling attempts.
    pub(crate) attempts: u32,
    pub(crate) first_attempt_at: Option<Timestamp>,
    failed_at: Timestamp,
    /// Bit mask of the plugins that rejected the pod.
    rejecting_plugins: u32,
    state: QueueState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueueState {
    Active(Timestamp),
    Backoff(Timestamp),
    ErrorBackoff(Timestamp),
    Unschedulable(Timestamp),
    Gated,
}

/// The scheduling queue.
#[derive(Default)]
pub(crate) struct Queue {
    ids: StdHashMap<Key, u64>,
    entries: HashMap<u64, Entry>,
    last_id: u64,
    active: BTreeSet<(Reverse<i32>, Timestamp, u64)>,
    backoff: BTreeSet<(Timestamp, u64)>,
    error_backoff: BTreeSet<(Timestamp, u64)>,
    unschedulable: BTreeSet<(Timestamp, u64)>,
    /// Number of unschedulable pods that each plugin rejected.
    rejections: [usize; 32],
}

impl Entry {
    fn backoff_ends(&self) -> Timestamp {
        let doublings = self.attempts.saturating_sub(1).min(16);
        self.failed_at + (INITIAL_BACKOFF * (1 << doublings)).min(MAX_BACKOFF)
    }
}

impl Queue {
    /// Adds or updates a pod.
    pub(crate) fn set(&mut self, pod: &Arc<PodInfo>, now: Timestamp) {
        let gated = pod.spec.as_ref().is_some_and(|spec| spec.gated);
        let fresh = Entry {
            pod: Arc::clone(pod),
            attempts: 0,
            first_attempt_at: None,
            failed_at: now,
            rejecting_plugins: 0,
            state: if gated { QueueState::Gated } else { QueueState::Active(now) },
        };
        match self.remove(&pod.key) {
            Some(old) if old.pod.uid == pod.uid => {
                let state = match old.state {
                    QueueState::Gated if gated => QueueState::Gated,
                    // A changed spec may make the pod schedulable.
                    QueueState::Gated | QueueState::Unschedulable(_) if !old.pod.schedules_same_as(pod) => {
                        QueueState::Active(now)
                    }
                    state => state,
                };
                self.put(Entry { pod: Arc::clone(pod), state, ..old });
            }
            _ => self.put(fresh),
        }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(self.ids.get(key)?)
    }

    /// Whether the pod is unschedulable and waiting for an event.
    #[cfg(test)]
    pub(crate) fn is_unschedulable(&self, key: &Key) -> bool {
        self.get(key).is_some_and(|entry| matches!(entry.state, QueueState::Unschedulable(_)))
    }

    /// Removes and returns the next pod to schedule.
    pub(crate) fn pop(&mut self) -> Option<Entry> {
        let number = self.active.first().map(|(_, _, number)| *number);
        let number = number.or_else(|| self.backoff.first().map(|(_, number)| *number))?;
        let mut entry = self.remove_number(number)?;
        entry.attempts += 1;
        Some(entry)
    }

    /// Requeues an unschedulable pod, with the plugins that rejected it.
    pub(crate) fn add_unschedulable(&mut self, mut entry: Entry, rejecting_plugins: u32, now: Timestamp) {
        entry.rejecting_plugins = rejecting_plugins;
        entry.failed_at = now;
        entry.state = QueueState::Unschedulable(now);
        self.put(entry);
    }

    /// Requeues a pod after an error.
    pub(crate) fn add_after_error(&mut self, mut entry: Entry, now: Timestamp) {
        entry.failed_at = now;
        entry.state = QueueState::ErrorBackoff(entry.backoff_ends());
        self.put(entry);
    }

    /// Retries an unschedulable or backing-off pod after an error backoff, without waiting for an event. Used when
    /// preemption failed and may fail again. Pods in other states are unchanged.
    pub(crate) fn postpone(&mut self, key: &Key, now: Timestamp) {
        if let Some(entry) = self.remove(key) {
            match entry.state {
                QueueState::Unschedulable(_) | QueueState::Backoff(_) => self.add_after_error(entry, now),
                QueueState::Active(_) | QueueState::ErrorBackoff(_) | QueueState::Gated => self.put(entry),
            }
        }
    }

    /// Requeues a pod if it is unschedulable.
    pub(crate) fn retry(&mut self, key: &Key, now: Timestamp) {
        if let Some(entry) = self.remove(key) {
            let state = match entry.state {
                QueueState::Unschedulable(_) => requeue_state(&entry, now),
                state => state,
            };
            self.put(Entry { state, ..entry });
        }
    }

    /// Requeues the unschedulable pods that the event may make schedulable.
    pub(crate) fn on_event(&mut self, event: &ClusterEvent<'_>, cache: &Cache, now: Timestamp) {
        if self.unschedulable.is_empty() {
            return;
        }
        let new_node = matches!(event, ClusterEvent::NodeAdded(_));
        let mut relevant = 0_u32;
        for (number, (_, plugin, _)) in PLUGINS.iter().enumerate() {
            if self.rejections[number] > 0 && (new_node || plugin.is_relevant(event)) {
                relevant |= 1 << number;
            }
        }
        if relevant == 0 {
            return;
        }
        let should_requeue = |number: &u64| {
            let Some(entry) = self.entries.get(number) else { return false };
            // The pod was rejected because there were no nodes: any new node is worth a retry.
            if entry.rejecting_plugins == u32::MAX {
                return new_node;
            }
            selected(entry.rejecting_plugins & relevant)
                .any(|(_, plugin)| plugin.is_relevant(event) && plugin.should_requeue(&entry.pod, event, cache))
        };
        let numbers: Vec<u64> = self.unschedulable.iter().map(|(_, number)| *number).filter(should_requeue).collect();
        self.requeue(&numbers, now);
    }

    fn requeue(&mut self, numbers: &[u64], now: Timestamp) {
        for number in numbers {
            if let Some(entry) = self.remove_number(*number) {
                let state = requeue_state(&entry, now);
                self.put(Entry { state, ..entry });
            }
        }
    }

    /// Requeues pods whose backoff or unschedulable timeout has expired.
    pub(crate) fn tick(&mut self, now: Timestamp) {
        while let Some((_, number)) = self.error_backoff.first().filter(|(ends, _)| *ends <= now).copied() {
            self.activate(number, now);
        }
        while let Some((_, number)) = self.backoff.first().filter(|(ends, _)| *ends <= now).copied() {
            self.activate(number, now);
        }
        let expired = |(since, _): &&(Timestamp, u64)| *since + UNSCHEDULABLE_TIMEOUT <= now;
        let numbers: Vec<u64> = self.unschedulable.iter().take_while(expired).map(|(_, number)| *number).collect();
        self.requeue(&numbers, now);
    }

    /// Returns the next time at which `tick` has work.
    pub(crate) fn next_tick(&self) -> Option<Timestamp> {
        let unschedulable = self.unschedulable.first().map(|(since, _)| *since + UNSCHEDULABLE_TIMEOUT);
        let error_backoff = self.error_backoff.first().map(|(ends, _)| *ends);
        let backoff = self.backoff.first().map(|(ends, _)| *ends);
        [unschedulable, error_backoff, backoff].into_iter().flatten().min()
    }

    fn activate(&mut self, number: u64, now: Timestamp) {
        if let Some(entry) = self.remove_number(number) {
            self.put(Entry { state: QueueState::Active(now), ..entry });
        }
    }

    /// Removes a pod.
    pub(crate) fn remove(&mut self, key: &Key) -> Option<Entry> {
        self.remove_number(*self.ids.get(key)?)
    }

    fn remove_number(&mut self, number: u64) -> Option<Entry> {
        let entry = self.entries.remove(&number)?;
        self.ids.remove(&entry.pod.key);
        shrink_if_sparse(&mut self.ids);
        shrink_if_sparse(&mut self.entries);
        match entry.state {
            QueueState::Active(since) => self.active.remove(&(Reverse(entry.pod.priority), since, number)),
            QueueState::Backoff(ends) => self.backoff.remove(&(ends, number)),
            QueueState::ErrorBackoff(ends) => self.error_backoff.remove(&(ends, number)),
            QueueState::Unschedulable(since) => {
                self.count(entry.rejecting_plugins, false);
                self.unschedulable.remove(&(since, number))
            }
            QueueState::Gated => true,
        };
        Some(entry)
    }

    fn put(&mut self, entry: Entry) {
        self.remove(&entry.pod.key);
        self.last_id += 1;
        let number = self.last_id;
        match entry.state {
            QueueState::Active(since) => self.active.insert((Reverse(entry.pod.priority), since, number)),
            QueueState::Backoff(ends) => self.backoff.insert((ends, number)),
            QueueState::ErrorBackoff(ends) => self.error_backoff.insert((ends, number)),
            QueueState::Unschedulable(since) => {
                self.count(entry.rejecting_plugins, true);
                self.unschedulable.insert((since, number))
            }
            QueueState::Gated => true,
        };
        self.ids.insert(entry.pod.key.clone(), number);
        self.entries.insert(number, entry);
    }

    fn count(&mut self, rejecting_plugins: u32, added: bool) {
        for (plugin, count) in self.rejections.iter_mut().enumerate() {
            if rejecting_plugins & (1 << plugin) != 0 {
                *count = if added { *count + 1 } else { count.saturating_sub(1) };
            }
        }
    }
}

/// Returns the state for a requeued pod: active, unless its backoff has not expired.
fn requeue_state(entry: &Entry, now: Timestamp) -> QueueState {
    let ends = entry.backoff_ends();
    if ends > now { QueueState::Backoff(ends) } else { QueueState::Active(now) }
}
