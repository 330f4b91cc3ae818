//! Zone health and the resulting eviction rate limit.
//!
//! Behaviour: handleDisruption in pkg/controller/nodelifecycle of Kubernetes v1.36.

use std::collections::HashMap;
use std::time::Duration;

use corten_api::api::core::v1::Node;
use kube::ResourceExt;
use tokio::time::Instant;

use super::plan::condition;

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";
/// Interval between the evictions of two nodes.
const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// The interval in a large, partially disrupted zone.
const SECONDARY_EVICTION_INTERVAL: Duration = Duration::from_secs(100);
/// A zone with more nodes than this is large.
const LARGE_ZONE_THRESHOLD: usize = 50;
/// Percentage of unready nodes at which a zone is partially disrupted.
const UNHEALTHY_ZONE_PERCENT: usize = 55;

/// Whether the pods of an unready node may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EvictionPermit {
    Now,
    Later(Duration),
    /// Not until more nodes are ready.
    Never,
}

/// Zone and readiness of all nodes.
#[derive(Debug, Default)]
pub(super) struct Zones {
    nodes: HashMap<String, (String, bool)>,
    zones: HashMap<String, Zone>,
}

#[derive(Debug, Default)]
struct Zone {
    ready: usize,
    not_ready: usize,
    /// When the next node may be evicted, and the name of the last one.
    next: Option<(Instant, String)>,
}

/// Disruption state of a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ZoneState {
    Normal,
    PartialDisruption,
    FullDisruption,
}

impl Zone {
    fn state(&self) -> ZoneState {
        let all = self.ready + self.not_ready;
        match (self.ready, self.not_ready) {
            (0, not_ready) if not_ready > 0 => ZoneState::FullDisruption,
            (_, not_ready) if not_ready > 2 && not_ready * 100 >= all * UNHEALTHY_ZONE_PERCENT => {
                ZoneState::PartialDisruption
            }
            _ => ZoneState::Normal,
        }
    }

    /// Returns the interval between node evictions; `None` if evictions are stopped.
    fn eviction_interval(&self) -> Option<Duration> {
        match self.state() {
            ZoneState::Normal | ZoneState::FullDisruption => Some(EVICTION_INTERVAL),
            ZoneState::PartialDisruption if self.ready + self.not_ready > LARGE_ZONE_THRESHOLD => {
                Some(SECONDARY_EVICTION_INTERVAL)
            }
            ZoneState::PartialDisruption => None,
        }
    }
}

fn zone_of(node: &Node) -> String {
    let label = |key| node.labels().get(key).map(String::as_str).unwrap_or_default();
    format!("{}/{}", label(REGION), label(ZONE))
}

impl Zones {
    /// Records a node change. Returns the unready nodes if the eviction rates changed.
    pub(super) fn update(&mut self, old: Option<&Node>, new: Option<&Node>) -> Vec<String> {
        self.update_unless_silent(old, new, |_| false)
    }

    /// Like [`Self::update`], but a node that does not respond to probes counts as unready.
    pub(super) fn update_unless_silent(
        &mut self,
        old: Option<&Node>,
        new: Option<&Node>,
        is_silent: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let Some(name) = new.or(old).map(ResourceExt::name_any) else { return Vec::new() };
        let current = new.map(|node| (zone_of(node), condition(node, "Ready") == Some("True") && !is_silent(&name)));
        if self.nodes.get(&name) == current.as_ref() {
            return Vec::new();
        }
        let before = self.eviction_intervals();
        if let Some((zone, ready)) = self.nodes.remove(&name) {
            let zone = self.zones.entry(zone).or_default();
            *(if ready { &mut zone.ready } else { &mut zone.not_ready }) -= 1;
        }
        if let Some((zone, ready)) = current {
            let zone_entry = self.zones.entry(zone.clone()).or_default();
            *(if ready { &mut zone_entry.ready } else { &mut zone_entry.not_ready }) += 1;
            self.nodes.insert(name, (zone, ready));
        }
        self.zones.retain(|_, zone| zone.ready + zone.not_ready > 0);
        if self.eviction_intervals() == before {
            return Vec::new();
        }
        self.nodes.iter().filter(|(_, (_, ready))| !ready).map(|(name, _)| name.clone()).collect()
    }

    fn all_zones_fully_disrupted(&self) -> bool {
        self.zones.values().all(|zone| zone.state() == ZoneState::FullDisruption)
    }

    fn eviction_intervals(&self) -> (bool, HashMap<String, Option<Duration>>) {
        (
            self.all_zones_fully_disrupted(),
            self.zones.iter().map(|(name, zone)| (name.clone(), zone.eviction_interval())).collect(),
        )
    }

    /// Whether the pods of an unready node may be evicted now. `Now` consumes the zone's rate limit.
    pub(super) fn try_evict(&mut self, node: &Node, now: Instant) -> EvictionPermit {
        if self.all_zones_fully_disrupted() {
            return EvictionPermit::Never;
        }
        let name = node.name_any();
        let Some(zone) = self.zones.get_mut(&zone_of(node)) else { return EvictionPermit::Never };
        let Some(interval) = zone.eviction_interval() else { return EvictionPermit::Later(Duration::from_secs(3600)) };
        match &zone.next {
            Some((_, last)) if *last == name => EvictionPermit::Now,
            Some((next, _)) if *next > now => EvictionPermit::Later(*next - now),
            _ => {
                zone.next = Some((now + interval, name));
                EvictionPermit::Now
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, zone: &str, ready: bool) -> Node {
        let ready = if ready { "True" } else { "False" };
        let object = json!({"metadata": {"name": name, "labels": {ZONE: zone}}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        serde_json::from_value(object).expect("a node")
    }

    /// Builds a zone of `all` nodes, of which `not_ready` are not ready.
    fn zones(all: usize, not_ready: usize) -> Zones {
        let mut zones = Zones::default();
        for number in 0..all {
            zones.update(None, Some(&node(&format!("n{number}"), "a", number >= not_ready)));
        }
        zones
    }

    fn permits(zones: &mut Zones, names: &[&str]) -> Vec<EvictionPermit> {
        let now = Instant::now();
        names.iter().map(|name| zones.try_evict(&node(name, "a", false), now)).collect()
    }

    #[test]
    fn evictions_are_rate_limited_and_stop_in_disrupted_zones() {
        let wait = |seconds| EvictionPermit::Later(Duration::from_secs(seconds));
        assert_eq!(permits(&mut zones(3, 1), &["n0"]), [EvictionPermit::Now]);
        assert_eq!(
            permits(&mut zones(10, 2), &["n0", "n1", "n0"]),
            [EvictionPermit::Now, wait(10), EvictionPermit::Now]
        );
        assert_eq!(permits(&mut zones(5, 3), &["n0"]), [wait(3600)], "60 % of a small zone");
        assert_eq!(permits(&mut zones(6, 3), &["n0"]), [EvictionPermit::Now], "50 %");
        assert_eq!(permits(&mut zones(3, 2), &["n0"]), [EvictionPermit::Now], "two unready nodes are not a disruption");
        assert_eq!(permits(&mut zones(100, 60), &["n0", "n1"]), [EvictionPermit::Now, wait(100)]);
        assert_eq!(permits(&mut zones(1, 1), &["n0"]), [EvictionPermit::Never], "no node is ready");
        let mut two = zones(2, 2);
        two.update(None, Some(&node("other", "b", true)));
        assert_eq!(permits(&mut two, &["n0"]), [EvictionPermit::Now], "another zone is healthy");
    }

    #[test]
    fn unready_nodes_are_returned_when_zone_health_changes() {
        let mut zones = zones(2, 1);
        assert_eq!(zones.update(Some(&node("n1", "a", true)), Some(&node("n1", "a", true))), Vec::<String>::new());
        let mut affected = zones.update(Some(&node("n1", "a", true)), Some(&node("n1", "a", false)));
        affected.sort();
        assert_eq!(affected, ["n0", "n1"]);
        assert_eq!(zones.update(Some(&node("n1", "a", false)), None), Vec::<String>::new());
        assert_eq!(zones.update(None, Some(&node("n2", "a", true))), ["n0"]);
        assert_eq!(zones.update(Some(&node("n0", "a", false)), Some(&node("n0", "b", false))), ["n0"]);
    }
}
