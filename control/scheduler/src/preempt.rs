//! Preemption: evicts lower-priority pods so that an unschedulable pod fits.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/pod-priority-preemption/>

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::framework::{Cycle, Rejection};
use crate::model::PodInfo;
use crate::schedule::{Unfit, filter_with_nominated, move_pod};

/// Number of candidates to find: this percentage of the potential nodes, but at least the absolute minimum.
const TRIED_PERCENT: usize = 10;
const TRIED_LEAST: usize = 100;

/// A preemption candidate: a node and the victims to evict from it.
pub(crate) struct Room {
    pub(crate) slot: u32,
    /// The victims, most important first.
    pub(crate) victims: Vec<Arc<PodInfo>>,
    /// Number of victims whose eviction violates a PodDisruptionBudget.
    broken: usize,
}

/// Why preemption selected no candidate.
pub(crate) enum NoRoom {
    /// The pod is not eligible to preempt now; its nomination is kept.
    NotNow(&'static str),
    /// Preemption cannot help on any node; the nomination is cleared.
    NoWay(String),
}

impl std::fmt::Display for NoRoom {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NotNow(why) => f.write_str(why),
            Self::NoWay(why) => f.write_str(why),
        }
    }
}

/// Selects the preemption candidate with the lowest cost. `start` is the offset at which the search begins.
pub(crate) fn make_room(cycle: &Cycle<'_>, unfit: &Unfit, start: usize) -> Result<Room, NoRoom> {
    eligible(cycle, unfit)?;
    let candidates: Vec<u32> = unfit.rejections.iter().filter(|own| !own.why.final_).map(|own| own.slot).collect();
    let most = (candidates.len() * TRIED_PERCENT / 100).max(TRIED_LEAST);
    let mut rooms: Vec<Room> = Vec::new();
    let mut objections: Vec<Rejection> = Vec::new();
    let start = start % candidates.len().max(1);
    for slot in candidates.iter().skip(start).chain(candidates.iter().take(start)) {
        if rooms.len() >= most && rooms.iter().any(|room| room.broken == 0) {
            break;
        }
        match victims(cycle, unfit, *slot) {
            Ok(room) => rooms.push(room),
            Err(why) => objections.push(why),
        }
    }
    // Ties go to the first candidate; the start offset is already random.
    rooms.into_iter().min_by_key(harm).ok_or_else(|| {
        let hopeless = unfit.nodes - candidates.len();
        NoRoom::NoWay(explain(unfit.nodes, hopeless, &objections))
    })
}

/// Checks whether the pod is eligible to preempt others.
fn eligible(cycle: &Cycle<'_>, unfit: &Unfit) -> Result<(), NoRoom> {
    if cycle.wants.never_preempts {
        return Err(NoRoom::NotNow("not eligible due to preemptionPolicy=Never."));
    }
    let nominated = cycle.cache.nominated.node_of(&cycle.pod.key).and_then(|node| cycle.cache.slot_of(node));
    let Some(slot) = nominated else { return Ok(()) };
    // If the nominated node has become unresolvable, the pod may preempt on another node.
    if unfit.rejections.iter().any(|own| own.slot == slot && own.why.final_) {
        return Ok(());
    }
    let leaving = |pod: &Arc<PodInfo>| pod.deleting && pod.preempted && pod.priority < cycle.pod.priority;
    if cycle.cache.node(slot).pods.iter().any(leaving) {
        return Err(NoRoom::NotNow("not eligible due to a terminating pod on the nominated node."));
    }
    Ok(())
}

fn explain(nodes: usize, hopeless: usize, objections: &[Rejection]) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    if hopeless > 0 {
        counts.insert("Preemption is not helpful for scheduling", hopeless);
    }
    let reasons = objections.iter().flat_map(Rejection::reasons);
    reasons.for_each(|reason| *counts.entry(reason).or_default() += 1);
    let mut texts: Vec<String> = counts.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    texts.sort_unstable();
    format!("0/{nodes} nodes are available: {}.", texts.join(", "))
}

/// Sort key that puts more important pods first.
fn importance(pod: &PodInfo) -> impl Ord + use<> {
    (Reverse(pod.priority), pod.start(), pod.key.clone())
}

/// Selects the fewest and least important victims on a node, or returns why preemption does not help there.
fn victims(cycle: &Cycle<'_>, unfit: &Unfit, slot: u32) -> Result<Room, Rejection> {
    let asked = unfit.asked;
    let node = cycle.cache.node(slot);
    let mut lesser: Vec<Arc<PodInfo>> =
        node.pods.iter().filter(|pod| pod.priority < cycle.pod.priority).cloned().collect();
    if lesser.is_empty() {
        return Err(Rejection::for_now("No preemption victims found for incoming pod"));
    }
    let (mut state, mut node) = (unfit.state.clone(), node.clone());
    for pod in &lesser {
        move_pod(cycle, &mut state, asked, &mut node, pod, false);
    }
    filter_with_nominated(cycle, &state, asked, &node).map_err(|(_, why)| why)?;
    lesser.sort_by_cached_key(|pod| importance(pod));
    let pods: Vec<&PodInfo> = lesser.iter().map(AsRef::as_ref).collect();
    let breaks = cycle.cache.budgets.broken_by(&pods);
    let (mut victims, mut broken) = (Vec::new(), 0);
    // Reprieve pods whose eviction would violate a PDB first, then the others, each in order of importance.
    for protected in [true, false] {
        for (pod, _) in lesser.iter().zip(&breaks).filter(|(_, breaks)| **breaks == protected) {
            move_pod(cycle, &mut state, asked, &mut node, pod, true);
            if filter_with_nominated(cycle, &state, asked, &node).is_err() {
                move_pod(cycle, &mut state, asked, &mut node, pod, false);
                victims.push(Arc::clone(pod));
                broken += usize::from(protected);
            }
        }
    }
    victims.sort_by_cached_key(|pod| importance(pod));
    Ok(Room { slot, victims, broken })
}

/// Ranks a candidate by PDB violations, highest victim priority, sum of priorities, number of victims, and how long the
/// highest-priority victims have been running.
fn harm(room: &Room) -> impl Ord + use<> {
    let highest = room.victims.first().map_or(i32::MIN, |pod| pod.priority);
    let sum: i64 = room.victims.iter().map(|pod| i64::from(pod.priority) + i64::from(i32::MAX) + 1).sum();
    let longest = room.victims.iter().filter(|pod| pod.priority == highest).map(|pod| pod.start()).min();
    (room.broken, highest, sum, room.victims.len(), Reverse(longest))
}
