//! Elects the node that answers for one address. Pure.
//!
//! The election uses only the link, so it works without the API server. It does not preempt: moving an address resets
//! its connections, so the announcer keeps it for as long as it is a candidate, and is not cut off from the others.
//! A cluster that a restore has replaced gives the address up for good, so that clients never alternate between the two.

use std::time::Duration;

use tokio::time::Instant;

use super::candidates::{CUT_OFF, Candidacy};
use crate::routing::Mac;

/// Interval of the announcements that show standbys that the announcer is alive.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Time without an announcement after which a standby starts to probe.
const SILENCE: Duration = Duration::from_millis(2500);
const PROBES: u8 = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Added for each better candidate, so that candidates rarely take over at the same time.
const STAGGER: Duration = Duration::from_millis(300);
const MAX_STAGGER_STEPS: u32 = 8;
/// Announcements after a takeover, in case some are lost. Only these are sent if there is no standby.
const ANNOUNCEMENTS: u8 = 3;
/// Minimum interval between announcements in response to other nodes.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// A broadcast between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    /// Asks whether anyone answers for the address.
    Probe,
    /// The sender answers for the address.
    Announce,
    /// The sender has stopped answering.
    Release,
}

/// A received packet that concerns the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A signal from the node with this priority and MAC address.
    Node(Signal, (u32, Mac)),
    /// Something other than a running node uses the address: another device, or the kernel of a stopped node.
    Foreign(Mac),
    /// A signal from a node of a later epoch of this cluster.
    Successor(Mac),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// With the number of unanswered probes.
    Standby(u8),
    /// With the number of announcements that remain to be sent.
    Announcer(u8),
    /// With the node of the later epoch.
    Replaced(Mac),
}

/// This node's state in the election for one address.
#[derive(Debug)]
pub(super) struct Election {
    candidacy: Candidacy,
    mac: Mac,
    role: Role,
    /// An earlier process was the announcer, and no other has been seen since.
    is_resuming: bool,
    deadline: Option<Instant>,
    announced_at: Option<Instant>,
    /// The last announcer. Its kernel may answer too, which is not a conflict.
    peer: Option<(Mac, Instant)>,
    foreign: Option<Mac>,
}

impl Election {
    /// Starts as a standby that probes at once, or after the better candidates.
    pub(super) fn new(candidacy: Candidacy, mac: Mac, is_resuming: bool, now: Instant) -> Self {
        let deadline = Some(if is_resuming { now } else { now + stagger(candidacy) });
        let role = Role::Standby(0);
        Self { candidacy, mac, role, is_resuming, deadline, announced_at: None, peer: None, foreign: None }
    }

    pub(super) fn candidacy(&self) -> Candidacy {
        self.candidacy
    }

    pub(super) fn set_candidacy(&mut self, candidacy: Candidacy, now: Instant) {
        self.candidacy = candidacy;
        if !candidacy.is_alone && self.successor().is_none() {
            self.deadline.get_or_insert(now);
        }
    }

    pub(super) fn is_announcer(&self) -> bool {
        matches!(self.role, Role::Announcer(_))
    }

    /// Whether this node answers ARP requests for the address.
    pub(super) fn answers(&self) -> bool {
        self.is_announcer() || self.is_resuming
    }

    /// The device that keeps the nodes from announcing the address.
    pub(super) fn conflict(&self) -> Option<Mac> {
        self.foreign
    }

    /// The node of a later epoch that this one has left the address to.
    pub(super) fn successor(&self) -> Option<Mac> {
        if let Role::Replaced(mac) = self.role { Some(mac) } else { None }
    }

    /// The time at which [`Self::tick`] is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Advances the time, and returns the signal to send.
    pub(super) fn tick(&mut self, now: Instant) -> Option<Signal> {
        self.deadline.filter(|deadline| *deadline <= now)?;
        let remaining = match self.role {
            Role::Standby(probes) if probes < PROBES => {
                // The kernel of a stopped node delays its answer by up to 0.8 s, and must be heard before a takeover.
                let is_last = probes + 1 == PROBES;
                self.role = Role::Standby(probes + 1);
                self.deadline = Some(now + if is_last { PROBE_INTERVAL * 3 } else { PROBE_INTERVAL });
                return Some(Signal::Probe);
            }
            Role::Standby(_) => ANNOUNCEMENTS - 1,
            Role::Announcer(remaining) => remaining.saturating_sub(1),
            Role::Replaced(_) => return None,
        };
        (self.role, self.is_resuming, self.foreign) = (Role::Announcer(remaining), false, None);
        self.deadline = (remaining > 0 || !self.candidacy.is_alone).then_some(now + HEARTBEAT);
        self.announced_at = Some(now);
        Some(Signal::Announce)
    }

    /// Handles a packet. A response is sent by the next [`Self::tick`].
    pub(super) fn receive(&mut self, event: Event, now: Instant) {
        let own = (self.candidacy.priority, self.mac);
        match (self.role, event) {
            (_, Event::Successor(mac)) => {
                (self.role, self.is_resuming, self.deadline, self.foreign) = (Role::Replaced(mac), false, None, None);
            }
            (Role::Replaced(_), _) => {}
            (Role::Announcer(_), Event::Node(Signal::Announce, other)) if other < own => self.announce_soon(now),
            // After a release, clients may still have the sender's MAC address.
            (Role::Announcer(_), Event::Node(Signal::Probe | Signal::Release, _)) => self.announce_soon(now),
            (Role::Standby(_), Event::Node(Signal::Announce, (CUT_OFF, _))) if own.0 != CUT_OFF => self.take_over(now),
            (_, Event::Node(Signal::Announce, (_, mac))) => {
                (self.peer, self.foreign) = (Some((mac, now)), None);
                self.stand_by(now);
            }
            (Role::Standby(_), Event::Node(Signal::Release, _)) => self.take_over(now),
            // The standbys hear no other announcer either, and would take over.
            (Role::Standby(_), Event::Node(Signal::Probe, _)) if self.is_resuming => {
                (self.role, self.deadline) = (Role::Standby(PROBES), Some(now));
            }
            (Role::Standby(_), Event::Node(Signal::Probe, _)) => {}
            // A single packet must not take the address away. Probe again, to see whether the device stays.
            (Role::Announcer(_), Event::Foreign(_)) => {
                (self.role, self.is_resuming, self.deadline) = (Role::Standby(0), true, Some(now));
            }
            (Role::Standby(_), Event::Foreign(mac)) => {
                let is_peer = self.peer.is_some_and(|(peer, heard_at)| peer == mac && now < heard_at + SILENCE);
                self.foreign = (!is_peer).then_some(mac);
                self.stand_by(now);
            }
        }
    }

    /// Announces the address without probing, unless a better candidate does so first.
    fn take_over(&mut self, now: Instant) {
        self.role = Role::Standby(PROBES);
        self.deadline = Some(now + stagger(self.candidacy));
    }

    fn stand_by(&mut self, now: Instant) {
        (self.role, self.is_resuming) = (Role::Standby(0), false);
        self.deadline = Some(now + SILENCE + stagger(self.candidacy));
    }

    fn announce_soon(&mut self, now: Instant) {
        self.deadline = Some(self.announced_at.map_or(now, |last| now.max(last + MIN_INTERVAL)));
    }
}

fn stagger(candidacy: Candidacy) -> Duration {
    STAGGER * candidacy.position.min(MAX_STAGGER_STEPS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes on one link, best candidate first, on a simulated clock.
    struct Link {
        now: Instant,
        nodes: Vec<Election>,
        /// A node that neither sends nor receives.
        isolated: Option<usize>,
    }

    impl Link {
        fn new(count: u32) -> Self {
            let now = Instant::now();
            let node = |position| {
                let candidacy = Candidacy { priority: 100 - position, position, is_alone: count == 1 };
                Election::new(candidacy, [position as u8; 6], false, now)
            };
            Self { now, nodes: (0..count).map(node).collect(), isolated: None }
        }

        /// Runs for some milliseconds, and returns the announcers.
        fn run(&mut self, milliseconds: u32) -> Vec<usize> {
            for _ in 0..milliseconds / 10 {
                self.now += Duration::from_millis(10);
                for from in 0..self.nodes.len() {
                    if let Some(signal) = self.nodes[from].tick(self.now) {
                        self.broadcast(from, signal);
                    }
                }
            }
            (0..self.nodes.len()).filter(|node| self.nodes[*node].is_announcer()).collect()
        }

        fn broadcast(&mut self, from: usize, signal: Signal) {
            let event = Event::Node(signal, (self.nodes[from].candidacy.priority, self.nodes[from].mac));
            for (to, node) in self.nodes.iter_mut().enumerate() {
                if to != from && ![Some(from), Some(to)].contains(&self.isolated) {
                    node.receive(event, self.now);
                }
            }
        }
    }

    #[test]
    fn the_next_candidate_takes_over_and_a_healed_partition_leaves_one_announcer() {
        let mut link = Link::new(3);
        assert_eq!(link.run(1100), [0]);
        assert_eq!(link.run(60_000), [0]);
        link.isolated = Some(0);
        assert_eq!(link.run(4000), [0, 1]);
        link.isolated = None;
        assert_eq!(link.run(1200), [0]);
    }

    #[test]
    fn a_returning_node_does_not_preempt() {
        let mut link = Link::new(3);
        link.isolated = Some(0);
        link.run(5000);
        for is_resuming in [false, true] {
            link.isolated = None;
            link.nodes[0] = Election::new(link.nodes[0].candidacy, [0; 6], is_resuming, link.now);
            assert_eq!(link.run(10_000), [1]);
            assert!(!link.nodes[0].answers());
        }
    }

    #[test]
    fn a_restart_keeps_the_address() {
        let mut link = Link::new(3);
        link.run(2020);
        link.isolated = Some(0);
        link.run(3000);
        link.isolated = None;
        link.nodes[0] = Election::new(link.nodes[0].candidacy, [0; 6], true, link.now);
        assert_eq!(link.run(5000), [0]);
    }

    #[test]
    fn a_release_hands_over_without_a_timeout() {
        let mut link = Link::new(3);
        link.run(2000);
        link.broadcast(0, Signal::Release);
        link.nodes.remove(0);
        assert_eq!(link.run(310), [0]);
        assert_eq!(link.run(10_000), [0]);
    }

    #[test]
    fn a_node_that_is_cut_off_keeps_the_address_only_while_all_are() {
        let mut link = Link::new(3);
        link.run(2000);
        let candidacies: Vec<Candidacy> = link.nodes.iter().map(Election::candidacy).collect();
        for node in &mut link.nodes {
            node.set_candidacy(Candidacy { priority: CUT_OFF, ..node.candidacy }, link.now);
        }
        assert_eq!(link.run(10_000), [0]);
        link.nodes[2].set_candidacy(candidacies[2], link.now);
        assert_eq!(link.run(1700), [2]);
        link.nodes[0].set_candidacy(candidacies[0], link.now);
        assert_eq!(link.run(10_000), [2]);
    }

    #[test]
    fn a_replaced_node_stays_out_when_its_successor_is_silent() {
        let mut link = Link::new(2);
        link.run(2000);
        for node in &mut link.nodes {
            node.receive(Event::Successor([9; 6]), link.now);
            node.receive(Event::Node(Signal::Release, (1, [8; 6])), link.now);
            node.set_candidacy(node.candidacy, link.now);
        }
        assert!(link.run(60_000).is_empty() && !link.nodes[0].answers());
        assert_eq!(link.nodes[0].successor(), Some([9; 6]));
    }

    #[test]
    fn a_single_node_needs_no_timer() {
        let mut link = Link::new(1);
        assert_eq!(link.run(4000), [0]);
        assert_eq!(link.nodes[0].deadline(), None);
    }

    #[test]
    fn an_address_in_use_is_left_alone_until_it_is_free() {
        let mut link = Link::new(1);
        link.run(4000);
        link.nodes[0].receive(Event::Foreign([9; 6]), link.now);
        assert!(link.nodes[0].answers() && link.nodes[0].conflict().is_none());
        for _ in 0..5 {
            link.nodes[0].receive(Event::Foreign([9; 6]), link.now);
            assert!(link.run(2600).is_empty() && !link.nodes[0].answers());
            assert_eq!(link.nodes[0].conflict(), Some([9; 6]));
        }
        assert_eq!(link.run(1000), [0]);
        assert_eq!(link.nodes[0].conflict(), None);
    }
}
