//! Decides which side of a broken path gets no new pods. Pure.
//!
//! A path is broken if both ends report it, so neither a dead machine nor a false report counts against the others. Every
//! node then removes the same nodes until no broken path is left: the one with the most, and among equals the newest.
//! At least one node always remains.

use std::collections::{BTreeMap, BTreeSet};

use super::nodes::Nodes;

/// Bounds the size of a node's report.
pub(super) const MAX_REPORTED: usize = 64;

/// Returns the peers because of which this node is removed. It cannot reach those in `unreachable`.
pub(super) fn from(name: &str, unreachable: &[String], nodes: &Nodes) -> Vec<String> {
    let others = nodes.others.values().filter(|peer| peer.is_ready && !peer.unreachable_peers.is_empty());
    let mut reports: BTreeMap<&str, _> =
        others.map(|peer| (peer.name.as_str(), (peer.created, peer.unreachable_peers.as_slice()))).collect();
    reports.insert(name, (nodes.local.as_ref().and_then(|local| local.created), unreachable));
    let confirmed = |node: &str| -> BTreeSet<&str> {
        let agrees = |peer: &&str| reports.get(peer).is_some_and(|(_, list)| list.iter().any(|it| it == node));
        reports[node].1.iter().map(String::as_str).filter(agrees).collect()
    };
    let mut broken: BTreeMap<&str, _> = reports.keys().map(|node| (*node, confirmed(node))).collect();
    while !broken[name].is_empty() {
        // The length of a report decides while the confirmations are still arriving.
        let worst = broken
            .keys()
            .copied()
            .max_by_key(|node| (broken[node].len(), reports[node].1.len(), reports[node].0))
            .unwrap_or(name);
        if worst == name {
            break;
        }
        broken.remove(worst);
        broken.values_mut().for_each(|peers| _ = peers.remove(worst));
    }
    broken[name].iter().map(|peer| (*peer).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overlay::nodes::Peer;

    #[test]
    fn the_nodes_that_reach_each_other_stay_schedulable() {
        for (case, reports, expected) in [
            ("the first node is blocked", &["12", "0", "0"][..], "0"),
            ("before the last report", &["", "02", "1"], "1"),
            ("two nodes", &["1", "0"], "1"),
            ("one broken path", &["", "2", "1"], "2"),
            ("two dead machines", &["12", "", ""], ""),
            ("a blocked port everywhere", &["12", "02", "01"], "12"),
            ("two sites", &["234", "234", "01", "01", "01"], "01"),
        ] {
            let peer = |(index, list): (u8, &&str)| Peer {
                unreachable_peers: list.chars().map(String::from).collect(),
                ..Peer::for_tests(index)
            };
            let all: Vec<Peer> = (0..).zip(reports).map(peer).collect();
            let is_cut_off = |node: &&Peer| {
                let others = all.iter().filter(|it| it != node).map(|it| (it.name.clone(), it.clone())).collect();
                !from(&node.name, &node.unreachable_peers, &Nodes { local: None, others }).is_empty()
            };
            assert_eq!(
                all.iter().filter(is_cut_off).map(|it| it.name.as_str()).collect::<String>(),
                expected,
                "{case}"
            );
        }
    }
}
