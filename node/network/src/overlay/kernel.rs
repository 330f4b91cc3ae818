//! Brings the table, the link and the routes to the desired state, in that order, and watches them for changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;

use super::check::Target;
use super::nodes::Peer;
use super::plan::{Desired, Mesh, gateway};
use super::routes::{self, Entry};
use super::table::{self, Contents};
use super::{Overlay, link, problems};
use crate::host::Uplink;
use crate::netlink::{Events, Message, Socket};
use crate::routing::{self, Route};
use crate::{Config, Problem, Range, in_range, links};

/// The measured path MTU to each checked peer.
pub(super) type PathMtus = BTreeMap<Target, u32>;

/// The knowledge about the kernel's state that lasts from one reconcile to the next.
#[derive(Default)]
pub(super) struct Kernel {
    /// Open only while there are peers. Its port ID identifies our own changes among the notifications.
    netfilter: Option<Socket>,
    /// The contents of the table, if they are known.
    table: Option<Contents>,
    /// Whether another program has changed the table, and may have added chains.
    is_table_damaged: bool,
    tunnel: Option<u32>,
    local_range: Option<Range>,
    /// Whether everything has been removed.
    is_clean: bool,
}

/// The outcome of a reconcile.
#[derive(Default)]
pub(super) struct Applied {
    /// This node and the peers that have a route.
    pub(super) mesh: Option<Mesh>,
    /// Those of the peers that are Ready.
    pub(super) targets: Vec<Target>,
    pub(super) problems: Vec<Problem>,
    /// Whether the link had another MTU, which has then limited the measurements.
    pub(super) is_mtu_corrected: bool,
}

impl Applied {
    pub(super) fn failed(problem: Problem) -> Self {
        Self { problems: vec![problem], ..Self::default() }
    }
}

impl Kernel {
    /// Writes only differences. An error calls for a retry. Blocks.
    pub(super) fn reconcile(
        &mut self,
        config: &Config,
        desired: &Desired,
        mtus: &PathMtus,
    ) -> Result<Applied, Problem> {
        match desired {
            // A pass fails if a link or an address disappears between reading and writing.
            Desired::Connected(mesh) => self.connect(config, mesh, mtus).or_else(|_| self.connect(config, mesh, mtus)),
            Desired::Alone if !self.is_clean => {
                *self = Self::default();
                super::purge().map_err(|error| problems::routes_failed(&error))?;
                self.is_clean = true;
                Ok(Applied::default())
            }
            Desired::Alone | Desired::Unknown => Ok(Applied::default()),
        }
    }

    fn connect(&mut self, config: &Config, mesh: &Mesh, mtus: &PathMtus) -> Result<Applied, Problem> {
        (self.is_clean, self.local_range) = (false, Some(mesh.range));
        let failed = |error| problems::routes_failed(&error);
        let socket = Socket::route().map_err(failed)?;
        let uplink = Uplink::find(&socket, config).map_err(failed)?;
        // An old port is closed before the table stops filtering it, and a new one opens after the table filters it.
        let existing = link::remove_outdated(&socket, config, mesh).map_err(failed)?;
        // Without a link there is no traffic to disturb, and the table may have the chains of the other mode.
        self.write_table(Contents::new(config, mesh), existing.is_none())
            .map_err(|error| problems::table_failed(&error))?;
        let is_mtu_corrected =
            config.overlay == Overlay::Vxlan && existing.as_ref().is_some_and(|link| link.mtu != uplink.pod_mtu);
        let index = link::ensure(&socket, config, mesh, existing, uplink.source.map(|_| uplink.pod_mtu))
            .map_err(|error| problems::link_failed(config.overlay, config.overlay_port, &error))?;
        self.tunnel = (config.overlay == Overlay::Vxlan).then_some(index);
        let host_routes = routing::routes(&socket).map_err(failed)?;
        let present = routes::read(&socket, &host_routes, self.tunnel).map_err(failed)?;
        let (desired, mut applied) = entries(mesh, self.tunnel, &host_routes, uplink.pod_mtu, mtus);
        routes::write(&socket, &present, &desired).map_err(failed)?;
        if uplink.source.is_none() {
            applied = Applied::default(); // the host checks report the missing address, which is the cause
        }
        Ok(Applied { is_mtu_corrected, ..applied })
    }

    fn write_table(&mut self, contents: Contents, replace: bool) -> io::Result<()> {
        if self.table.take().as_ref() != Some(&contents) || self.is_table_damaged {
            let replace = replace || self.is_table_damaged;
            let socket = self.netfilter()?;
            contents.write(socket, replace).or_else(|_| contents.write(socket, true))?;
        }
        (self.table, self.is_table_damaged) = (Some(contents), false);
        Ok(())
    }

    fn netfilter(&mut self) -> io::Result<&Socket> {
        let socket = self.netfilter.take().map_or_else(Socket::netfilter, Ok)?;
        Ok(self.netfilter.insert(socket))
    }

    /// Filters out what concerns only local pods or other networks.
    fn is_relevant(&self, config: &Config, message: &Message) -> bool {
        match message.kind {
            libc::RTM_NEWROUTE | libc::RTM_DELROUTE => routing::read_route(message).is_some_and(|route| {
                if in_range(config.cluster_range, route.to.0) {
                    !self.local_range.is_some_and(|local| in_range(local, route.to.0))
                } else {
                    config.overlay == Overlay::HostGw && route.scope == libc::RT_SCOPE_LINK
                }
            }),
            libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH => routes::is_neighbour_on(message, self.tunnel),
            libc::RTM_NEWLINK | libc::RTM_DELLINK => {
                let link = routing::read_link(message);
                !links::is_pod_link(&link) && !crate::bridge::is_endpoint_link(&link)
            }
            libc::RTM_NEWNETCONF | libc::RTM_DELNETCONF => routes::is_setting_of(message, self.tunnel),
            _ => true,
        }
    }
}

/// The desired entries for all peers. Pure.
fn entries(mesh: &Mesh, tunnel: Option<u32>, host: &[Route], mtu: u32, mtus: &PathMtus) -> (BTreeSet<Entry>, Applied) {
    let source = gateway(mesh.range);
    let by_range: BTreeMap<Range, &Route> = host.iter().rev().map(|route| (route.to, route)).collect();
    let direct: Vec<Route> = host.iter().filter(|route| route.scope == libc::RT_SCOPE_LINK).cloned().collect();
    let (mut entries, mut targets, mut shadowed, mut off_link) = (BTreeSet::new(), Vec::new(), Vec::new(), Vec::new());
    let mut routed = Mesh { peers: Vec::new(), ..*mesh };
    for peer @ &Peer { address, range, .. } in &mesh.peers {
        let (existing, remote) = (by_range.get(&range), gateway(range));
        if existing.is_some_and(|route| route.protocol == libc::RTPROT_KERNEL) {
            shadowed.push(peer);
            continue;
        }
        let (link, gateway): (u32, Ipv4Addr) = if let Some(link) = tunnel {
            let mac = link::tunnel_mac(remote);
            entries.insert(Entry::Forwarding { link, mac, node: address });
            entries.insert(Entry::Neighbour { link, gateway: remote, mac });
            (link, remote)
        } else if let Some(link) = routes::on_link(&direct, address) {
            (link, address)
        } else {
            off_link.push(peer);
            continue;
        };
        let target = Target { name: peer.name.clone(), address, gateway: remote, mtu, is_unreachable: false };
        // An earlier measurement, possibly by an earlier process, holds until the next one.
        let path_mtu = mtus.get(&target).copied().or_else(|| existing?.mtu).filter(|path_mtu| *path_mtu < mtu);
        entries.insert(Entry::Route { to: range, link, gateway, source: Some(source), mtu: path_mtu });
        targets.extend(peer.is_ready.then_some(target));
        routed.peers.push(peer.clone());
    }
    let problems = problems::local_network(&shadowed).into_iter().chain(problems::not_on_link(&off_link)).collect();
    (entries, Applied { mesh: Some(routed), targets, problems, is_mtu_corrected: false })
}

/// Subscriptions to the kernel's changes.
pub(super) struct Notifications {
    routing: Events,
    nftables: Events,
}

impl Notifications {
    pub(super) fn open(services_port: u32, kernel: &mut Kernel) -> io::Result<Self> {
        let nftables = Events::nftables_except(&[services_port, kernel.netfilter()?.port_id()?])?;
        Ok(Self { routing: crate::host::events()?, nftables })
    }

    /// Returns when a reconcile may have something to repair. After a failure, which can cause notifications itself,
    /// only the table is watched. Cancel safe.
    pub(super) async fn changed(&mut self, config: &Config, kernel: &mut Kernel, has_failed: bool) {
        tokio::select! {
            () = self.routing.changed(|message| kernel.is_relevant(config, message)), if !has_failed => {}
            () = self.nftables.changed(table::is_about_table) => {
                tracing::warn!("another program changed the nftables ruleset; restoring the overlay rules");
                kernel.is_table_damaged = true;
            }
        }
    }
}
