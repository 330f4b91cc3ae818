//! The heartbeat age and clock offset of each node. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_base::Timestamp;
use corten_store::Event;
use serde::Deserialize;
use tokio::time::Instant;

/// Two heartbeats this far apart must agree on an offset. A server that catches up receives old ones in a burst.
const MIN_SPACING: Duration = Duration::from_secs(5);
const MAX_JITTER_SECONDS: u64 = 3;
/// The time within which every server has a revision.
const SETTLE_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Heartbeats {
    nodes: BTreeMap<String, Heartbeat>,
    sample: Option<(Instant, u64)>,
    settled_revision: u64,
}

struct Heartbeat {
    arrival: Instant,
    offset: i64,
    is_confirmed: bool,
}

#[derive(Deserialize)]
struct Lease {
    spec: LeaseSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LeaseSpec {
    renew_time: Timestamp,
}

impl Heartbeats {
    /// Starts over with these nodes, whose silence counts from now.
    pub(super) fn expect<'a>(&mut self, nodes: impl Iterator<Item = &'a str>, arrival: Instant) {
        self.nodes =
            nodes.map(|node| (node.to_owned(), Heartbeat { arrival, offset: 0, is_confirmed: false })).collect();
    }

    /// Takes a change of a node's Lease.
    pub(super) fn record(&mut self, node: &str, event: &Event, now: Timestamp, arrival: Instant) {
        if self.sample.is_none_or(|(time, _)| arrival >= time + SETTLE_TIME) {
            self.settled_revision = self.sample.replace((arrival, event.revision)).map_or(0, |(_, revision)| revision);
        }
        match event.entry.as_ref().and_then(|entry| serde_json::from_slice::<Lease>(&entry.value).ok()) {
            Some(lease) => self.renew(node, lease.spec.renew_time.duration_since(now).as_secs(), arrival),
            None => drop(self.nodes.remove(node)),
        }
    }

    fn renew(&mut self, node: &str, offset: i64, arrival: Instant) {
        let agrees = |last: &Heartbeat| {
            last.offset.abs_diff(offset) <= MAX_JITTER_SECONDS
                && (last.is_confirmed || arrival >= last.arrival + MIN_SPACING)
        };
        let is_confirmed = self.nodes.get(node).is_some_and(agrees);
        self.nodes.insert(node.to_owned(), Heartbeat { arrival, offset, is_confirmed });
    }

    /// Returns a revision that every working server has by now.
    pub(super) fn settled_revision(&self) -> u64 {
        self.settled_revision
    }

    pub(super) fn silences(&self, now: Instant) -> BTreeMap<String, u64> {
        self.nodes.iter().map(|(node, last)| (node.clone(), (now - last.arrival).as_secs())).collect()
    }

    /// Returns the offsets from the median, because the wrong clock may be this server's.
    pub(super) fn clock_offsets(&self) -> BTreeMap<String, i64> {
        let confirmed = || self.nodes.iter().filter(|(_, last)| last.is_confirmed);
        let mut offsets: Vec<i64> = confirmed().map(|(_, last)| last.offset).collect();
        offsets.sort_unstable();
        let middle = [offsets.len().saturating_sub(1) / 2, offsets.len() / 2].map(|index| offsets.get(index));
        let median = middle.into_iter().flatten().min_by_key(|offset| offset.abs()).unwrap_or(&0);
        confirmed().map(|(node, last)| (node.clone(), last.offset - median)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_that_differs_from_most_is_wrong() {
        let start = Instant::now();
        let mut heartbeats = Heartbeats::default();
        for second in [0, 10] {
            for (node, offset) in [("own", 0), ("b", -90), ("c", -90)] {
                heartbeats.renew(node, offset, start + Duration::from_secs(second));
            }
            heartbeats.renew("replayed", -500, start);
        }
        assert_eq!(heartbeats.clock_offsets(), [("own".into(), 90), ("b".into(), 0), ("c".into(), 0)].into());
    }
}
