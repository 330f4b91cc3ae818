//! The scheduling cycle: filters and scores nodes for one pod.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::cache::{Cache, PodChange};
use crate::framework::{Cycle, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodInfo};
use crate::plugins::{CycleState, PLUGINS, selected, weights};

/// Minimum number of feasible nodes to find. In smaller clusters, all nodes are evaluated.
const MIN_FEASIBLE_NODES: usize = 100;

/// Bit mask of the filter plugins to run, in the order of [`PLUGINS`].
type FilterMask = u32;

/// The selected node and how it was chosen.
pub(crate) struct ScheduleResult {
    pub(crate) slot: u32,
    /// Number of nodes evaluated.
    pub(crate) evaluated: usize,
    pub(crate) rejections: Vec<NodeRejection>,
    pub(crate) scores: Scores,
    pub(crate) state: CycleState,
}

/// The scores of the feasible nodes.
#[derive(Default)]
pub(crate) struct Scores {
    pub(crate) nodes: Vec<u32>,
    /// The weighted score of each node, in the same order.
    pub(crate) totals: Vec<i64>,
    /// The scores of each plugin that ran, by its index in [`PLUGINS`].
    pub(crate) by_plugin: Vec<(usize, Vec<i64>)>,
}

/// Why a pod fits no node.
#[derive(Default)]
pub(crate) struct FitError {
    pub(crate) nodes: usize,
    /// The plugin that rejected the pod in PreFilter, and its reason.
    pub(crate) pre_filter_rejection: Option<(usize, Rejection)>,
    pub(crate) rejections: Vec<NodeRejection>,
    /// Number of nodes excluded in PreFilter, and the plugin that excluded them.
    pub(crate) excluded: Option<(usize, usize)>,
    /// The preemption part of the message.
    pub(crate) preemption: String,
    pub(crate) state: CycleState,
    pub(crate) filters: FilterMask,
}

/// A filter's rejection of one node.
#[derive(Debug)]
pub(crate) struct NodeRejection {
    pub(crate) slot: u32,
    /// The plugin's index in [`PLUGINS`].
    pub(crate) plugin: usize,
    pub(crate) why: Rejection,
}

impl FitError {
    /// Returns the bit mask of the plugins that rejected the pod.
    pub(crate) fn rejecting_plugins(&self) -> u32 {
        if self.nodes == 0 {
            return u32::MAX;
        }
        let pre_filter = self.pre_filter_rejection.as_ref().map(|(plugin, _)| *plugin);
        let excluded = self.excluded.map(|(_, plugin)| plugin);
        let all = self.rejections.iter().map(|rejection| rejection.plugin).chain(pre_filter).chain(excluded);
        all.fold(0, |bits, plugin| bits | 1 << plugin)
    }
}

impl fmt::Display for FitError {
    /// As upstream words it: `0/3 nodes are available: 1 Insufficient cpu, 2 node(s) were unschedulable. ...`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        write!(f, "0/{} nodes are available:", self.nodes)?;
        if let Some((_, why)) = &self.pre_filter_rejection {
            write!(f, " {}.", why.reasons().collect::<Vec<_>>().join(", "))?;
        } else {
            let excluded = self
                .excluded
                .map(|(count, plugin)| format!("{count} node(s) didn't satisfy plugin(s) [{}]", PLUGINS[plugin].0));
            let texts = count_reasons(self.rejections.iter().map(|rejection| &rejection.why), excluded);
            if !texts.is_empty() {
                write!(f, " {}.", texts.join(", "))?;
            }
        }
        if self.preemption.is_empty() { Ok(()) } else { write!(f, " {}", self.preemption) }
    }
}

/// Returns each reason with its number of nodes, and `extra`, which has that form already.
pub(crate) fn count_reasons<'a>(rejections: impl Iterator<Item = &'a Rejection>, extra: Option<String>) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    rejections.flat_map(Rejection::reasons).for_each(|reason| *counts.entry(reason).or_default() += 1);
    let texts = counts.into_iter().map(|(reason, count)| format!("{count} {reason}"));
    let mut texts: Vec<String> = texts.chain(extra).collect();
    // Upstream sorts the formatted strings, including the counts.
    texts.sort_unstable();
    texts
}

/// How many nodes must be found feasible before the search ends.
fn nodes_to_find(nodes: usize, percentage: Option<u32>) -> usize {
    if nodes < MIN_FEASIBLE_NODES {
        return nodes;
    }
    let percentage = match percentage.map(|percentage| percentage as usize) {
        Some(percentage) if percentage > 0 => percentage.min(100),
        // The default percentage decreases with cluster size.
        _ => 50_usize.saturating_sub(nodes / 125).max(5),
    };
    (nodes * percentage / 100).max(MIN_FEASIBLE_NODES)
}

/// Runs the filter plugins on one node.
pub(crate) fn filter(
    cycle: &Cycle<'_>,
    state: &CycleState,
    filters: FilterMask,
    node: &NodeInfo,
) -> Result<(), (usize, Rejection)> {
    selected(filters).try_for_each(|(index, plugin)| plugin.filter(cycle, state, node).map_err(|why| (index, why)))
}

/// Runs the filter plugins on one node, both with and without its nominated pods of equal or higher priority.
pub(crate) fn filter_with_nominated(
    cycle: &Cycle<'_>,
    state: &CycleState,
    filters: FilterMask,
    node: &NodeInfo,
) -> Result<(), (usize, Rejection)> {
    let takes_precedence = |pod: &&Arc<PodInfo>| pod.priority >= cycle.pod.priority && pod.key != cycle.pod.key;
    let mut nominated = cycle.cache.nominated.pods_on(node.attrs.hash).iter().filter(takes_precedence).peekable();
    if nominated.peek().is_some() {
        let (mut state, mut full) = (state.clone(), node.clone());
        for pod in nominated {
            simulate_pod(cycle, &mut state, filters, &mut full, pod, true);
        }
        filter(cycle, &state, filters, &full)?;
    }
    filter(cycle, state, filters, node)
}

/// Simulates adding a pod to the node or removing it.
pub(crate) fn simulate_pod(
    cycle: &Cycle<'_>,
    state: &mut CycleState,
    filters: FilterMask,
    node: &mut NodeInfo,
    pod: &Arc<PodInfo>,
    added: bool,
) {
    if added {
        node.add(Arc::clone(pod));
    } else {
        node.remove(pod);
    }
    for (_, plugin) in selected(filters) {
        plugin.add_or_remove_pod(cycle, state, PodChange { pod, node, added });
    }
}

/// Selects the best node. The search starts at `start` in the cache's node order and stops once enough feasible nodes
/// are found. `seed` breaks ties.
pub(crate) fn schedule(cycle: &Cycle<'_>, start: usize, seed: usize) -> Result<ScheduleResult, Box<FitError>> {
    let cache = cycle.cache;
    let mut fit_error = FitError { nodes: cache.len(), ..FitError::default() };
    if fit_error.nodes == 0 {
        return Err(Box::new(fit_error));
    }
    let only = match run_pre_filter(cycle, &mut fit_error.state, &mut fit_error.filters) {
        Ok(only) => only,
        Err(rejection) => {
            fit_error.pre_filter_rejection = Some(rejection);
            return Err(Box::new(fit_error));
        }
    };
    let (feasible, evaluated) = find_feasible_nodes(cycle, &mut fit_error, only, start);
    if feasible.is_empty() {
        return Err(Box::new(fit_error));
    }
    let FitError { rejections, mut state, .. } = fit_error;
    let scores = score(cycle, &mut state, feasible);
    let max_score = scores.totals.iter().copied().max().unwrap_or(0);
    let best =
        || scores.nodes.iter().zip(&scores.totals).filter(|(_, total)| **total == max_score).map(|(slot, _)| *slot);
    // There is at least one feasible node.
    let slot = best().nth(seed % best().count().max(1)).unwrap_or_default();
    Ok(ScheduleResult { slot, evaluated, rejections, scores, state })
}

/// The name hashes to which PreFilter restricted the nodes, and the plugin that did so.
type NodeSubset = Option<(Vec<u64>, usize)>;

/// Runs PreFilter and sets in `filters` the plugins whose Filter must run. Fails if a plugin rejects the pod.
pub(crate) fn run_pre_filter(
    cycle: &Cycle<'_>,
    state: &mut CycleState,
    filters: &mut FilterMask,
) -> Result<NodeSubset, (usize, Rejection)> {
    let mut only = None;
    for (number, (name, plugin, _)) in PLUGINS.iter().enumerate() {
        if !cycle.profile.is_enabled(name) {
            continue;
        }
        match plugin.pre_filter(cycle, state) {
            PreFilterResult::Skip => continue,
            PreFilterResult::Filter => {}
            PreFilterResult::FilterOnly(names) => only = Some((names, number)),
            PreFilterResult::Reject(why) => return Err((number, why)),
        }
        *filters |= 1 << number;
    }
    Ok(only)
}

/// Returns the feasible nodes and the number of nodes evaluated.
fn find_feasible_nodes(
    cycle: &Cycle<'_>,
    fit_error: &mut FitError,
    only: NodeSubset,
    start: usize,
) -> (Vec<u32>, usize) {
    let (cache, filters) = (cycle.cache, fit_error.filters);
    // Try the nominated node first.
    let nominated = cache.nominated.node_of(&cycle.pod.key).and_then(|node| cache.nodes.slot_of(node));
    if let Some(slot) = nominated.filter(|slot| cache.node(*slot).exists)
        && only.as_ref().is_none_or(|(names, _)| names.contains(&cache.node(slot).attrs.hash))
        && filter_with_nominated(cycle, &fit_error.state, filters, cache.node(slot)).is_ok()
    {
        return (vec![slot], 0);
    }
    let order = cache.nodes.order();
    let named: Vec<u32>;
    let candidates = match only {
        Some((names, plugin)) => {
            let slots = names.iter().filter_map(|name| cache.nodes.slot_of(*name));
            named = slots.filter(|slot| cache.node(*slot).exists).collect();
            fit_error.excluded = Some((order.len() - named.len(), plugin)).filter(|(count, _)| *count > 0);
            named.as_slice()
        }
        None => order,
    };
    let nodes_to_find = nodes_to_find(candidates.len(), cycle.profile.percentage_of_nodes);
    let (mut feasible, mut evaluated) = (Vec::with_capacity(nodes_to_find.min(candidates.len())), 0);
    let start = start % candidates.len().max(1);
    for slot in candidates[start..].iter().chain(&candidates[..start]) {
        if feasible.len() >= nodes_to_find {
            break;
        }
        evaluated += 1;
        match filter_with_nominated(cycle, &fit_error.state, filters, cache.node(*slot)) {
            Ok(()) => feasible.push(*slot),
            Err((plugin, why)) => fit_error.rejections.push(NodeRejection { slot: *slot, plugin, why }),
        }
    }
    (feasible, evaluated)
}

/// Returns the weighted scores of the nodes. Scoring is skipped for a single node.
fn score(cycle: &Cycle<'_>, state: &mut CycleState, nodes: Vec<u32>) -> Scores {
    let mut scores = Scores { totals: vec![0; nodes.len()], nodes, by_plugin: Vec::new() };
    if scores.nodes.len() == 1 {
        return scores;
    }
    for (number, ((_, plugin, _), weight)) in PLUGINS.iter().zip(weights(cycle.profile)).enumerate() {
        if weight == 0 || !plugin.pre_score(cycle, state, &scores.nodes) {
            continue;
        }
        let score_node = |slot: &u32| plugin.score(cycle, state, cycle.cache.node(*slot));
        let mut plugin_scores: Vec<i64> = scores.nodes.iter().map(score_node).collect();
        plugin.normalize(state, &scores.nodes, &mut plugin_scores);
        for (total, score) in scores.totals.iter_mut().zip(&mut plugin_scores) {
            *score *= weight;
            *total += *score;
        }
        scores.by_plugin.push((number, plugin_scores));
    }
    scores
}

/// Creates the scheduling cycle of a pod; `None` if it already has a node.
pub(crate) fn cycle<'a>(cache: &'a Cache, profile: &'a crate::profile::Profile, pod: &'a PodInfo) -> Option<Cycle<'a>> {
    Some(Cycle { cache, profile, pod, spec: pod.spec.as_deref()? })
}
