//! Tells a cluster's own nodes from those of its copies and of other clusters. Pure.

use std::cmp::Ordering;

use super::candidates::CUT_OFF;
use super::election::{Event, Signal};
use crate::Lineage;
use crate::routing::Mac;

/// Returns what a node's signal means to this one, or `None` if it is from another cluster. A node whose lineage is not
/// known counts as one of this cluster and epoch.
pub(super) fn classify(lineages: Option<(Lineage, Lineage)>, signal: Signal, sender: (u32, Mac)) -> Option<Event> {
    match lineages.map(|(own, other)| (own.cluster == other.cluster).then(|| other.epoch.cmp(&own.epoch))) {
        None | Some(Some(Ordering::Equal)) => Some(Event::Node(signal, sender)),
        Some(Some(Ordering::Less)) => Some(Event::Node(signal, (CUT_OFF, sender.1))),
        Some(Some(Ordering::Greater)) => Some(Event::Successor(sender.1)),
        Some(None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_epoch_of_the_same_cluster_is_a_successor() {
        let [own, other] = ["0123456789abcdef00", "f123456789abcdef00"];
        let event = |cluster, epoch| {
            classify(Lineage::new(own, 5).zip(Lineage::new(cluster, epoch)), Signal::Announce, (7, [2; 6]))
        };
        let node = |priority| Some(Event::Node(Signal::Announce, (priority, [2; 6])));
        assert_eq!([event(own, 5), event("", 6), event(own, 4)], [node(7), node(7), node(CUT_OFF)]);
        assert_eq!([event(own, 6), event(other, 6)], [Some(Event::Successor([2; 6])), None]);
    }
}
