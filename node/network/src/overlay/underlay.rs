//! Keeps the tunnel's packets on the node's network. When a private link or a VPN loses its routes, the kernel would
//! send them along the default route.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use super::nodes::Peer;
use super::plan::Mesh;
use crate::netlink::Socket;
use crate::routing::{self, Route};
use crate::{Config, IpFamily};

/// The node's network, as last seen.
#[derive(Default)]
pub(super) struct Underlay {
    /// The name of the link with the node's address.
    link: String,
    /// The peers whose route has led through it.
    reached: BTreeSet<IpAddr>,
}

/// The peers whose packets may leave only through one link.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Confinement {
    pub(super) link: String,
    pub(super) peers: BTreeSet<IpAddr>,
}

impl Underlay {
    /// Also returns the peers whose route has fallen back to a default route. Blocks.
    pub(super) fn observe<'a>(
        &mut self,
        socket: &Socket,
        config: &Config,
        mesh: &'a Mesh,
    ) -> io::Result<(Confinement, Vec<&'a Peer>)> {
        let addresses = routing::addresses(socket, config.families())?;
        let held = |wanted: Option<IpAddr>| addresses.iter().copied().find(|(_, it)| Some(*it) == wanted);
        let index = held(Some(config.node_ip)).map(|(index, _)| index);
        let link = index.map(|index| routing::link_by_index(socket, index)).transpose()?.flatten();
        let is_down = link.as_ref().is_none_or(|link| !link.is_up);
        if let Some(link) = link {
            self.link = link.name;
        }
        let before = std::mem::take(&mut self.reached);
        let mut confined = BTreeSet::new();
        let mut diverted = Vec::new();
        for (peer, address) in mesh.peers.iter().filter_map(|peer| Some((peer, peer.internal_endpoint()?))) {
            let source = held(config.address(IpFamily::of(address))).map(|(_, source)| source);
            let route = routing::find_route(socket, source, address);
            let elsewhere = route.as_ref().filter(|route| Some(route.link) != index);
            // A specific route, or one with several next hops, is the operator's choice.
            if elsewhere.is_some_and(|route| !is_default(route) || route.link == 0) {
                continue;
            }
            let was_reached = route.is_some() && elsewhere.is_none() || before.contains(&address);
            self.reached.extend(was_reached.then_some(address));
            if was_reached || is_down {
                confined.insert(address);
                diverted.extend(elsewhere.map(|_| peer));
            }
        }
        Ok((Confinement { link: self.link.clone(), peers: confined }, diverted))
    }
}

/// VPN clients split a default route into a few large parts.
pub(super) fn is_default(route: &Route) -> bool {
    route.to.1 < 8
}
