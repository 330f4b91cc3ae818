//! Detectors on a simulated network.

use corten_base::Random;

use super::*;

struct Network {
    now: Instant,
    /// Each detector, and the time of its next round.
    nodes: Vec<(Detector, Instant)>,
    dead: BTreeSet<usize>,
    /// Nodes whose kernel responds, but whose process does not run.
    stopped: BTreeSet<usize>,
    ignores_echo: bool,
    loss_percent: usize,
    random: Random,
    packets: usize,
}

fn peer(index: usize) -> Peer {
    Peer::for_tests(u8::try_from(index).expect("a small cluster"))
}

impl Network {
    fn new(count: usize) -> Self {
        let now = Instant::now();
        let node = |index| {
            let mut detector = Detector::default();
            let others: Vec<Peer> = (0..count).filter(|other| *other != index).map(peer).collect();
            detector.set_peers(ipv4_gateway(peer(index).range), &others);
            (detector, now + Duration::from_millis(index as u64 * 70 % 500))
        };
        let mut network = Self {
            now,
            nodes: (0..count).map(node).collect(),
            dead: BTreeSet::new(),
            stopped: BTreeSet::new(),
            ignores_echo: false,
            loss_percent: 0,
            random: Random::seeded(1),
            packets: 0,
        };
        network.run(1000);
        network
    }

    /// Returns the index of the receiver, if the packet arrives.
    fn send(&mut self, to: Ipv4Addr) -> Option<usize> {
        self.packets += 1;
        let index = usize::from(to.octets()[2]);
        (!self.dead.contains(&index) && self.random.below(100) >= self.loss_percent).then_some(index)
    }

    fn is_running(&self, node: usize) -> bool {
        !self.dead.contains(&node) && !self.stopped.contains(&node)
    }

    fn round(&mut self, node: usize) {
        let own = ipv4_gateway(peer(node).range);
        let Round { echo, connect, alert } = self.nodes[node].0.next_round(self.now);
        self.nodes[node].1 = self.now + self.nodes[node].0.interval();
        let echo = if self.ignores_echo { Vec::new() } else { echo };
        for to in echo.into_iter().chain(connect) {
            if self.send(to).is_some() && self.send(own).is_some() {
                self.nodes[node].0.receive_response(to);
            }
        }
        let receivers: Vec<_> = self.nodes[node].0.reachable().filter(|_| !alert.is_empty()).collect();
        for to in receivers {
            if let Some(index) = self.send(to) {
                self.nodes[index].0.receive_alert(own, &alert);
            }
        }
    }

    /// Runs for some milliseconds, and returns the distinct verdicts of the running nodes.
    fn run(&mut self, milliseconds: u32) -> Vec<String> {
        for _ in 0..milliseconds / 10 {
            self.now += Duration::from_millis(10);
            for node in 0..self.nodes.len() {
                if self.nodes[node].1 <= self.now && self.is_running(node) {
                    self.round(node);
                }
            }
        }
        let verdict = |node: usize| Vec::from_iter(self.nodes[node].0.unreachable().into_iter().map(|it| it.name));
        let running = (0..self.nodes.len()).filter(|node| self.is_running(*node));
        Vec::from_iter(running.map(|node| verdict(node).join(" ")).collect::<BTreeSet<_>>())
    }
}

#[test]
fn every_node_finds_a_dead_one_and_uses_it_again_after_it_returns() {
    for (count, milliseconds) in [(2, 2300), (3, 2300), (50, 3300)] {
        let mut network = Network::new(count);
        network.dead.insert(1);
        assert_eq!(network.run(1000), [""], "{count} nodes");
        assert_eq!(network.run(milliseconds - 1000), ["1"], "{count} nodes");
        assert_eq!(network.run(60_000), ["1"], "{count} nodes");
        network.dead.clear();
        assert!(network.run(500).contains(&"1".to_owned()), "{count} nodes");
        assert_eq!(network.run(1500), [""], "{count} nodes");
    }
}

#[test]
fn a_dead_node_is_found_although_its_monitors_died_with_it() {
    let mut network = Network::new(30);
    network.dead.extend(10..15);
    assert_eq!(network.run(5500), ["10 11 12 13 14"]);
}

#[test]
fn a_restarted_node_learns_of_a_failure_from_the_repeated_alert() {
    let mut network = Network::new(30);
    network.dead.insert(20);
    network.run(4000);
    network.nodes[3].0.probed.clear();
    assert_eq!(network.run(7500), ["20"]);
}

#[test]
fn the_cost_per_node_does_not_grow_with_the_cluster() {
    let packets_per_node = |count| {
        let mut network = Network::new(count);
        network.packets = 0;
        network.run(10_000);
        network.packets / count
    };
    assert_eq!([4, 200].map(packets_per_node), [120, 120]);
}

#[test]
fn packet_loss_a_stopped_process_and_ignored_echo_requests_are_no_failure() {
    let mut network = Network::new(10);
    network.loss_percent = 5;
    network.stopped.insert(4);
    for _ in 0..6000 {
        assert_eq!(network.run(100), [""]);
    }
    network.stopped.clear();
    network.loss_percent = 0;
    network.ignores_echo = true;
    for _ in 0..100 {
        assert_eq!(network.run(100), [""]);
    }
    network.dead.insert(4);
    assert_eq!(network.run(3500), ["4"]);
    network.dead.clear();
    assert_eq!(network.run(4000), [""]);
}

#[test]
fn a_false_alert_changes_nothing() {
    let mut network = Network::new(30);
    let [from, suspect] = [7, 20].map(|index| ipv4_gateway(peer(index).range));
    network.nodes[0].0.receive_alert(from, &[suspect, Ipv4Addr::BROADCAST]);
    assert_eq!(network.run(3000), [""]);
    assert_eq!(network.nodes[0].0.probed.len(), MONITORED);
}

#[test]
fn a_node_with_a_new_address_starts_without_a_verdict() {
    let mut network = Network::new(2);
    network.dead.insert(1);
    assert_eq!(network.run(3000), ["1"]);
    let local = ipv4_gateway(peer(0).range);
    network.nodes[0].0.set_peers(local, &[Peer { is_ready: false, ..peer(1) }]);
    assert_eq!(network.run(0), ["1"]);
    network.nodes[0].0.set_peers(local, &[Peer { address: [192, 0, 2, 99].into(), ..peer(1) }]);
    assert_eq!(network.run(0), [""]);
}
