//! ImageLocality: favours nodes that already have the pod's images.

use super::{CycleState, Plugin};
use crate::framework::{Cycle, MAX_NODE_SCORE};
use crate::model::NodeInfo;

const MEGABYTE: i64 = 1024 * 1024;
/// Total image size at or below which a node scores zero.
const MIN_THRESHOLD: i64 = 23 * MEGABYTE;
/// Image size per container at which the score saturates.
const MAX_CONTAINER_THRESHOLD: i64 = 1000 * MEGABYTE;

pub(crate) struct ImageLocality;

/// The pod's images that some node has, each with its size scaled by the share of nodes that have it. The scaling keeps
/// pods from piling up on the first node that pulled the image.
#[derive(Clone, Default)]
pub(crate) struct ImageState(Vec<(u64, i64)>);

impl Plugin for ImageLocality {
    fn pre_score(&self, cycle: &Cycle<'_>, state: &mut CycleState, _nodes: &[u32]) -> bool {
        let all = cycle.cache.len().max(1) as i64;
        let weight = |name: &u64| {
            let (size, nodes) = cycle.cache.images.get(*name)?;
            Some((*name, (size as f64 * (nodes as f64 / all as f64)) as i64))
        };
        state.images = ImageState(cycle.spec.images.iter().filter_map(weight).collect());
        !state.images.0.is_empty()
    }

    fn score(&self, cycle: &Cycle<'_>, state: &CycleState, node: &NodeInfo) -> i64 {
        let has = |image: u64| node.attrs.images.iter().any(|(name, _)| *name == image);
        let sum: i64 = state.images.0.iter().filter(|(image, _)| has(*image)).map(|(_, weight)| weight).sum();
        let max_threshold = MAX_CONTAINER_THRESHOLD * cycle.spec.images.len().max(1) as i64;
        MAX_NODE_SCORE * (sum.clamp(MIN_THRESHOLD, max_threshold) - MIN_THRESHOLD) / (max_threshold - MIN_THRESHOLD)
    }
}
