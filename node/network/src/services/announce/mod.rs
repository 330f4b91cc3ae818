//! Announces the pool addresses of LoadBalancer Services by ARP, from exactly one node each.
//!
//! `candidates` selects the nodes from the API, `election` picks one of them over the link, `arp` is the wire format
//! and `kernel` the state that outlives the process. A node that is a candidate for no address has no socket or timer.

mod arp;
mod candidates;
mod election;
mod kernel;
mod lineage;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use corten_base::try_blocking;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::arp::{ArpSocket, BROADCAST, Packet};
use self::candidates::Addresses;
pub(super) use self::candidates::Candidacies;
use self::election::{Election, Event, Signal};
use self::kernel::{Announced, Host, Uplink};
use crate::family::ipv4;
use crate::netlink::{Events, Message, Socket};
use crate::problems::{RETRY_DELAY, Source};
use crate::state::State;
use crate::{Config, IpFamily, Lineage, Problem, routing};

type Updates = watch::Receiver<Option<Addresses>>;

/// Interval at which a node that has left an address to a later epoch checks whether it is in that epoch too.
const EPOCH_INTERVAL: Duration = Duration::from_secs(1);

/// Takes part in the election for each address in `updates`.
pub(super) async fn run(state: &State, mut updates: Updates) -> Infallible {
    // Nothing is announced before the rules are written, and their failure is reported separately.
    state.problems.report(Source::LoadBalancer, None);
    let _ = updates.wait_for(Option::is_some).await;
    loop {
        let is_idle = updates.borrow_and_update().as_ref().is_none_or(Addresses::is_empty);
        let is_idle = is_idle || !state.config.announces_addresses;
        let result = if is_idle { try_blocking(purge).await } else { announce(state, &mut updates).await };
        state.problems.report(Source::LoadBalancer, result.as_ref().err().map(failure));
        if result.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        } else if is_idle {
            changed(&mut updates).await;
        }
    }
}

/// Removes the routes and proxy entries of all addresses.
pub(super) fn purge() -> io::Result<()> {
    kernel::reconcile(&Socket::route()?, &Announced::new())
}

async fn changed(updates: &mut Updates) {
    if updates.changed().await.is_err() {
        std::future::pending::<()>().await; // the service loop has ended, and this one is about to be dropped
    }
}

/// Returns once this node is a candidate for no address.
async fn announce(state: &State, updates: &mut Updates) -> io::Result<()> {
    let mut events = Events::route(&[libc::RTNLGRP_LINK, libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV4_ROUTE])?;
    let mut speaker = Speaker { socket: ArpSocket::open()?, elections: BTreeMap::new(), unusable: None, lineage: None };
    let mut resumed = try_blocking(|| kernel::routed(&Socket::route()?)).await?;
    loop {
        let host = try_blocking(|| Host::read(&Socket::route()?)).await?;
        let addresses = updates.borrow_and_update().clone().unwrap_or_default();
        speaker.set_addresses(&addresses, &std::mem::take(&mut resumed), &host, &state.config);
        if addresses.is_empty() {
            return Ok(());
        }
        let is_relevant = |message: &Message| match message.kind {
            libc::RTM_NEWROUTE => false,
            libc::RTM_DELROUTE => routing::read_route(message)
                .is_some_and(|route| ipv4(route.to.0).is_some_and(|it| addresses.contains_key(&it))),
            _ => true,
        };
        let mut written = None;
        loop {
            speaker.set_lineage(state.lineage.get().and_then(|current| current()));
            let (due, taken_over) = speaker.tick();
            delete_old_connections(taken_over, &state.config).await;
            let announced = speaker.announced();
            if written.as_ref() != Some(&announced) {
                written = Some(announced.clone());
                try_blocking(move || kernel::reconcile(&Socket::route()?, &announced)).await?;
            }
            speaker.send_signals(&due);
            state.problems.report(Source::LoadBalancer, speaker.problems());
            let deadline = speaker.deadline();
            tokio::select! {
                () = changed(updates) => break,
                () = events.changed(is_relevant) => break,
                result = speaker.serve_until_event() => result?,
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
        }
    }
}

async fn delete_old_connections(addresses: BTreeSet<Ipv4Addr>, config: &Config) {
    let cluster = config.cluster_range(IpFamily::V4);
    if !addresses.is_empty()
        && let Err(error) = try_blocking(move || super::conntrack::delete_outside_clients(&addresses, cluster)).await
    {
        tracing::warn!(%error, "cannot delete the old conntrack entries of a load balancer address");
    }
}

/// The elections of this node, and their socket.
struct Speaker {
    socket: ArpSocket,
    elections: BTreeMap<Ipv4Addr, (Election, Uplink)>,
    /// The first address that this node cannot announce, and why.
    unusable: Option<(Ipv4Addr, String)>,
    lineage: Option<Lineage>,
}

impl Speaker {
    /// Joins and leaves elections. A node leaves while its link is down, so that it probes when the link returns.
    fn set_addresses(&mut self, addresses: &Addresses, resumed: &BTreeSet<Ipv4Addr>, host: &Host, config: &Config) {
        let (mut before, now) = (std::mem::take(&mut self.elections), Instant::now());
        self.unusable = None;
        for (&address, &candidacy) in addresses {
            let uplink = host.uplink(address, config).unwrap_or_else(|why| {
                self.unusable.get_or_insert((address, why));
                None
            });
            let Some(uplink) = uplink else { continue };
            let is_same_link = before.get(&address).is_some_and(|(_, old)| *old == uplink);
            let mut election = match is_same_link.then(|| before.remove(&address)).flatten() {
                Some((election, _)) => election,
                None => Election::new(candidacy, uplink.mac, resumed.contains(&address), now),
            };
            election.set_candidacy(candidacy, now);
            self.elections.insert(address, (election, uplink));
        }
        for (address, (election, uplink)) in before.iter().filter(|(_, (election, _))| election.answers()) {
            self.signal(Signal::Release, *address, election, uplink);
        }
    }

    /// A worker follows its cluster into a new epoch while it runs, and then takes part in all elections again.
    fn set_lineage(&mut self, lineage: Option<Lineage>) {
        if std::mem::replace(&mut self.lineage, lineage) != lineage {
            for (election, uplink) in self.elections.values_mut().filter(|(election, _)| election.successor().is_some())
            {
                *election = Election::new(election.candidacy(), uplink.mac, false, Instant::now());
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let recheck = Instant::now() + EPOCH_INTERVAL;
        let deadline = |election: &Election| election.successor().map(|_| recheck).or(election.deadline());
        self.elections.values().filter_map(|(election, _)| deadline(election)).min()
    }

    /// Returns the signals that are due, and the addresses that this node takes over.
    fn tick(&mut self) -> (Vec<(Ipv4Addr, Signal)>, BTreeSet<Ipv4Addr>) {
        let now = Instant::now();
        let (mut due, mut taken_over) = (Vec::new(), BTreeSet::new());
        for (address, (election, _)) in &mut self.elections {
            let was_announcer = election.is_announcer();
            let has_answered = election.answers();
            due.extend(election.tick(now).map(|signal| (*address, signal)));
            if election.is_announcer() && !was_announcer {
                tracing::info!(%address, "announcing a load balancer address");
                taken_over.extend((!has_answered).then_some(*address));
            }
        }
        (due, taken_over)
    }

    fn send_signals(&self, due: &[(Ipv4Addr, Signal)]) {
        for (address, due) in due {
            let (election, uplink) = &self.elections[address];
            self.signal(*due, *address, election, uplink);
        }
    }

    fn signal(&self, signal: Signal, address: Ipv4Addr, election: &Election, uplink: &Uplink) {
        let packet = Packet::from_signal(signal, election.candidacy().priority, address, (uplink.mac, uplink.address));
        send(&self.socket, uplink, BROADCAST, &Packet { lineage: self.lineage, ..packet });
    }

    /// The desired kernel state. The kernel answers only if no other node can take over: it would keep answering after
    /// this process has ended, with rules that no longer follow the endpoints.
    fn announced(&self) -> Announced {
        let answered = self.elections.iter().filter(|(_, (election, _))| election.answers());
        answered
            .map(|(address, (election, uplink))| (*address, election.candidacy().is_alone.then_some(uplink.index)))
            .collect()
    }

    /// Answers clients, and returns after a packet that concerns an election. Cancel safe.
    async fn serve_until_event(&mut self) -> io::Result<()> {
        loop {
            let (link, packet) = self.socket.receive().await?;
            let (mac, signal) = (packet.sender.0, packet.signal());
            let lineages = self.lineage.zip(packet.lineage);
            let event = signal.and_then(|(signal, priority)| lineage::classify(lineages, signal, (priority, mac)));
            let (address, event) = match event {
                Some(event) => (packet.target.1, event),
                None => (packet.sender.1, Event::Foreign(mac)),
            };
            let is_from_link = |uplink: &Uplink| uplink.index == link && uplink.mac != mac;
            if let Some((election, _)) = self.elections.get_mut(&address).filter(|(_, uplink)| is_from_link(uplink)) {
                election.receive(event, Instant::now());
                return Ok(());
            }
            if let Some((election, uplink)) = self.elections.get(&packet.target.1)
                && packet.is_request
                && election.answers()
                && is_from_link(uplink)
            {
                let reply = Packet {
                    is_request: false,
                    sender: (uplink.mac, packet.target.1),
                    target: packet.sender,
                    lineage: None,
                };
                send(&self.socket, uplink, mac, &reply);
            }
        }
    }

    fn problems(&self) -> impl Iterator<Item = Problem> {
        let unusable = self.unusable.as_ref().map(|(address, why)| Problem {
            reason: "LoadBalancerAddressUnusable",
            message: format!("cannot announce the load balancer address {address}: {why}"),
            remedy: "set --load-balancer-pool to unused addresses of the nodes' Ethernet network".to_owned(),
        });
        let conflict = self.elections.iter().find_map(|(address, (election, _))| Some((address, election.conflict()?)));
        let conflict = conflict.map(|(address, mac)| Problem {
            reason: "LoadBalancerAddressInUse",
            message: format!(
                "the load balancer address {address} is in use by {}, which is not a running node",
                format_mac(mac)
            ),
            remedy: "remove the address from that device or from --load-balancer-pool; if the device is a stopped \
                     node, start corten there or run `corten down`"
                .to_owned(),
        });
        let successor =
            self.elections.iter().find_map(|(address, (election, _))| Some((address, election.successor()?)));
        let successor = successor.map(|(address, mac)| Problem {
            reason: "LoadBalancerAddressTakenOver",
            message: format!(
                "the load balancer address {address} belongs to a restored copy of this cluster, at {}",
                format_mac(mac)
            ),
            remedy: "join this machine to the restored cluster; to return to this one instead, stop the copy and \
                     restart corten here"
                .to_owned(),
        });
        unusable.into_iter().chain(conflict).chain(successor)
    }
}

fn format_mac(mac: routing::Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Sends a packet. A failure counts as a lost packet, which the protocol tolerates.
fn send(socket: &ArpSocket, uplink: &Uplink, to: routing::Mac, packet: &Packet) {
    if let Err(error) = socket.send(uplink.index, to, packet) {
        tracing::debug!(%error, "cannot send an ARP packet");
    }
}

fn failure(error: &io::Error) -> Problem {
    Problem {
        reason: "LoadBalancerAnnouncementFailed",
        message: format!("cannot announce load balancer addresses: {error}"),
        remedy: "run corten as root, with CAP_NET_RAW and CAP_NET_ADMIN, on a kernel with packet sockets".to_owned(),
    }
}
