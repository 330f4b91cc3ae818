//! Decides which peers to probe, and which are unreachable. Pure.
//!
//! A node monitors its next few peers in the order of their gateway addresses, so the cost does not depend on the size
//! of the cluster. When one of them stops responding, it alerts all others, and each probes that peer itself.
//!
//! Verdicts count probes and not time, so a process that gets no CPU suspects nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Bound;
use std::time::Duration;

use tokio::time::Instant;

use super::UnreachableNode;
use crate::family::single;
use crate::overlay::nodes::Peer;
use crate::overlay::plan::ipv4_gateway;

/// The number of working peers that a node monitors.
const MONITORED: usize = 3;
const INTERVAL: Duration = Duration::from_millis(500);
/// The interval while a probe is unanswered.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Unanswered probes in a row after which the other nodes are alerted.
const ALERT_AFTER: u32 = 4;
/// Unanswered probes in a row after which a peer is unreachable.
const UNREACHABLE_AFTER: u32 = 7;
/// Responses after which a peer that has failed is used again.
const RECOVERED_AFTER: u32 = 3;
/// Alerts are repeated for nodes that have lost one, or have restarted since.
const ALERT_INTERVAL: Duration = Duration::from_secs(5);
/// Unreachable peers take turns if there are more.
const MAX_UNREACHABLE_PROBES: usize = 8;
/// The number of peers that one alert can name.
pub(super) const MAX_ALERT: usize = 64;

/// The state of the peers, by gateway address.
#[derive(Default)]
pub(super) struct Detector {
    local: Option<Ipv4Addr>,
    peers: BTreeMap<Ipv4Addr, Peer>,
    /// The monitored peers, and those that have not responded since an alert.
    probed: BTreeMap<Ipv4Addr, Probes>,
    monitored: BTreeSet<Ipv4Addr>,
    /// The unreachable peer that was probed last.
    turn: Option<Ipv4Addr>,
    alerted_at: Option<Instant>,
}

#[derive(Default)]
struct Probes {
    unanswered: u32,
    /// When the first unanswered probe was sent.
    silent_since: Option<Instant>,
    has_ever_responded: bool,
    /// Since when it is unreachable, and the responses that it still needs.
    failure: Option<(Instant, u32)>,
}

/// The packets to send.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) echo: Vec<Ipv4Addr>,
    /// Peers to probe with TCP too, because some hosts ignore echo requests.
    pub(super) connect: Vec<Ipv4Addr>,
    /// The peers to name in an alert to [`Detector::reachable`].
    pub(super) alert: Vec<Ipv4Addr>,
}

impl Detector {
    pub(super) fn set_peers(&mut self, local: Ipv4Addr, peers: &[Peer]) {
        let peers: BTreeMap<_, _> = peers.iter().map(|peer| (ipv4_gateway(peer.range), peer.clone())).collect();
        // A node that has moved, or that replaces another, starts without a verdict.
        let identity = |peer: &Peer| (peer.name.clone(), peer.address);
        self.probed.retain(|gateway, _| peers.get(gateway).map(identity) == self.peers.get(gateway).map(identity));
        (self.local, self.peers) = (Some(local), peers);
    }

    pub(super) fn receive_response(&mut self, from: Ipv4Addr) {
        let Some(probes) = self.probed.get_mut(&from).filter(|probes| probes.unanswered > 0) else { return };
        probes.unanswered = 0;
        probes.silent_since = None;
        probes.has_ever_responded = true;
        probes.failure = probes.failure.map(|(since, needed)| (since, needed - 1)).filter(|(_, needed)| *needed > 0);
    }

    /// An alert is only a reason to probe, so a false one costs one packet.
    pub(super) fn receive_alert(&mut self, from: Ipv4Addr, suspects: &[Ipv4Addr]) {
        if self.peers.contains_key(&from) {
            for suspect in suspects.iter().filter(|suspect| self.peers.contains_key(suspect)) {
                let unmonitored = Probes { has_ever_responded: true, ..Probes::default() };
                let probes = self.probed.entry(*suspect).or_insert(unmonitored);
                probes.unanswered = probes.unanswered.max(1);
            }
        }
    }

    /// Judges the previous round, whose responses must have been received, and plans the next.
    pub(super) fn next_round(&mut self, now: Instant) -> Round {
        for probes in self.probed.values_mut().filter(|probes| probes.unanswered >= UNREACHABLE_AFTER) {
            let since = probes.failure.map(|(since, _)| since).or(probes.silent_since).unwrap_or(now);
            // A node that is only just setting up its side is not held back.
            probes.failure = Some((since, if probes.has_ever_responded { RECOVERED_AFTER } else { 1 }));
        }
        self.select_monitored();
        let mut round = Round { alert: self.alert(now), ..Round::default() };
        let due = self.take_turn();
        for (gateway, probes) in
            self.probed.iter_mut().filter(|(it, state)| state.failure.is_none() || due.contains(it))
        {
            probes.unanswered = probes.unanswered.saturating_add(1);
            probes.silent_since.get_or_insert(now);
            round.echo.push(*gateway);
            round.connect.extend((probes.unanswered % 2 == 0).then_some(*gateway));
        }
        round
    }

    /// The time until the next round.
    pub(super) fn interval(&self) -> Duration {
        let is_suspect = |probes: &Probes| probes.unanswered > 1 && probes.failure.is_none();
        if self.probed.values().any(is_suspect) { RETRY_INTERVAL } else { INTERVAL }
    }

    pub(super) fn unreachable(&self) -> Vec<UnreachableNode> {
        let node = |(gateway, probes): (&Ipv4Addr, &Probes)| {
            let (since, _) = probes.failure?;
            let peer = self.peers.get(gateway)?;
            let ranges = peer.ranges().chain(peer.location.addresses.iter().copied().map(single)).collect();
            Some(UnreachableNode { name: peer.name.clone(), ranges, since })
        };
        self.probed.iter().filter_map(node).collect()
    }

    pub(super) fn peer_count(&self) -> usize {
        self.peers.len()
    }

    pub(super) fn reachable(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.peers.keys().copied().filter(|gateway| !self.is_unreachable(*gateway))
    }

    fn is_unreachable(&self, gateway: Ipv4Addr) -> bool {
        self.probed.get(&gateway).is_some_and(|probes| probes.failure.is_some())
    }

    /// Walks the ring. Peers that are not Ready or unreachable do not count, because they may monitor nobody.
    fn select_monitored(&mut self) {
        let local = self.local.unwrap_or(Ipv4Addr::UNSPECIFIED);
        let mut monitored = BTreeSet::new();
        let mut working = 0;
        for (gateway, peer) in self.peers.range(local..).chain(self.peers.range(..local)) {
            monitored.insert(*gateway);
            working += usize::from(peer.is_ready && !self.is_unreachable(*gateway));
            if working == MONITORED {
                break;
            }
        }
        self.probed.retain(|it, probes| monitored.contains(it) || probes.unanswered > 0 || probes.failure.is_some());
        for gateway in &monitored {
            self.probed.entry(*gateway).or_default();
        }
        self.monitored = monitored;
    }

    /// Only monitors alert, and not about nodes that the control plane knows to be down.
    fn alert(&mut self, now: Instant) -> Vec<Ipv4Addr> {
        let ready = self.monitored.iter().filter(|gateway| self.peers[gateway].is_ready);
        let mut suspects: Vec<_> = ready.map(|gateway| (self.probed[gateway].unanswered, *gateway)).collect();
        suspects.retain(|(unanswered, _)| *unanswered >= ALERT_AFTER);
        suspects.sort_unstable();
        let is_due = self.alerted_at.is_none_or(|at| now >= at + ALERT_INTERVAL);
        if !suspects.first().is_some_and(|(unanswered, _)| is_due || *unanswered == ALERT_AFTER) {
            return Vec::new();
        }
        self.alerted_at = Some(now);
        suspects.into_iter().take(MAX_ALERT).map(|(_, gateway)| gateway).collect()
    }

    /// Returns the unreachable peers to probe in this round.
    fn take_turn(&mut self) -> Vec<Ipv4Addr> {
        let last = self.turn.unwrap_or(Ipv4Addr::UNSPECIFIED);
        let rotated = self.probed.range((Bound::Excluded(last), Bound::Unbounded)).chain(self.probed.range(..=last));
        let unreachable = rotated.filter(|(_, probes)| probes.failure.is_some()).map(|(gateway, _)| *gateway);
        let due: Vec<_> = unreachable.take(MAX_UNREACHABLE_PROBES).collect();
        self.turn = due.last().copied();
        due
    }
}

#[cfg(test)]
#[path = "detector_tests.rs"]
mod tests;
