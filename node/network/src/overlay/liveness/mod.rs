//! Failure detection: finds the nodes that pod traffic does not reach, within seconds.
//!
//! Probes go to a peer's gateway address, and its kernel responds. The verdict therefore depends neither on the peer's
//! corten process nor on the API server. `detector` decides, and `socket` is the wire format.

mod detector;
mod socket;

use std::convert::Infallible;
use std::io;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::detector::Detector;
use self::socket::{Packet, ProbeSocket};
use super::plan::{Mesh, ipv4_gateway};
use crate::UnreachableNode;
use crate::state::State;

/// Limits the number of open sockets.
const MAX_CONNECTIONS: usize = 64;

/// Probes the peers of the latest mesh. Without one, it has no socket or timer. Returns only if it cannot open its socket.
pub(super) async fn run(state: &State, mut meshes: watch::Receiver<Option<Mesh>>) -> io::Result<Infallible> {
    loop {
        publish(state, Vec::new(), 0);
        let _ = meshes.wait_for(Option::is_some).await; // the caller has the sender
        meshes.mark_changed();
        monitor(state, &ProbeSocket::open()?, &mut meshes).await;
    }
}

async fn monitor(state: &State, socket: &ProbeSocket, meshes: &mut watch::Receiver<Option<Mesh>>) {
    let mut detector = Detector::default();
    let mut connections = JoinSet::new();
    loop {
        if meshes.has_changed().unwrap_or(true) {
            let Some(mesh) = &*meshes.borrow_and_update() else { return };
            socket.bind(ipv4_gateway(mesh.range));
            detector.set_peers(ipv4_gateway(mesh.range), &mesh.peers);
        }
        for packet in socket.receive() {
            match packet {
                Packet::Response(from) => detector.receive_response(from),
                Packet::Alert(from, suspects) => detector.receive_alert(from, &suspects),
            }
        }
        while let Some(result) = connections.try_join_next() {
            result.into_iter().flatten().for_each(|from| detector.receive_response(from));
        }
        let round = detector.next_round(Instant::now());
        round.echo.into_iter().for_each(|to| socket.probe(to));
        for to in round.connect.into_iter().take(MAX_CONNECTIONS - connections.len()) {
            connections.spawn(async move { super::check::responds_to_tcp(to.into()).await.then_some(to) });
        }
        if !round.alert.is_empty() {
            socket.alert(detector.reachable(), &round.alert);
        }
        publish(state, detector.unreachable(), detector.peer_count());
        sleep(detector.interval()).await;
    }
}

fn publish(state: &State, nodes: Vec<UnreachableNode>, peers: usize) {
    let is_in_minority = 2 * nodes.len() > peers + 1;
    if state.services.read().is_in_minority() != is_in_minority {
        state.services.write().set_in_minority(is_in_minority);
        state.services_changed();
    }
    state.unreachable.send_if_modified(|known| {
        if *known == nodes {
            return false;
        }
        for node in nodes.iter().filter(|node| !known.contains(node)) {
            tracing::warn!(node = node.name, "a node does not respond; avoiding its endpoints");
        }
        for node in known.iter().filter(|node| !nodes.contains(node)) {
            tracing::info!(node = node.name, "no longer avoiding the endpoints of a node");
        }
        state.services.write().set_unreachable(nodes.iter().flat_map(UnreachableNode::ranges).collect());
        state.services_changed();
        *known = nodes;
        true
    });
}
