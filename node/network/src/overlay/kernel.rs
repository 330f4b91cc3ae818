//! Brings the table, the link and the routes to the desired state, in that order, and watches them for changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use super::check::Target;
use super::entries::{self, Addresses, Host};
use super::plan::{Desired, Mesh};
use super::table::{self, Contents};
use super::underlay::Underlay;
use super::wireguard::Backend;
use super::{Overlay, link, problems, routes};
use crate::family::in_any;
use crate::netlink::{Events, Message, Socket};
use crate::uplink::Uplink;
use crate::{Config, IpFamily, Problem, Range, in_range, links, routing};

/// The measured path MTU to each checked peer.
pub(super) type PathMtus = BTreeMap<Target, u32>;

/// The knowledge about the kernel's state that lasts from one reconcile to the next.
#[derive(Default)]
pub(super) struct Kernel {
    /// Open only while there are peers. Its port ID identifies our own changes among the notifications.
    netfilter: Option<Socket>,
    /// The contents of the table of each family; empty if they are not known.
    tables: Vec<Contents>,
    /// Whether another program has changed the table, and may have added chains.
    is_table_damaged: bool,
    tunnel: Option<u32>,
    local_ranges: Vec<Range>,
    peer_addresses: BTreeSet<IpAddr>,
    underlay: Underlay,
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
    pub(super) addresses: Addresses,
    /// The implementation of a WireGuard link.
    pub(super) backend: Option<Backend>,
    /// Whether the results of the checks are outdated, as after a wrong MTU has limited the measurements.
    pub(super) needs_new_checks: bool,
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
        (self.is_clean, self.local_ranges) = (false, mesh.ranges().collect());
        let failed = |error| problems::routes_failed(&error);
        let socket = Socket::route().map_err(failed)?;
        let uplink = Uplink::find(&socket, config).map_err(failed)?;
        // An old port is closed before the table stops filtering it, and a new one opens after the table filters it.
        let existing = link::remove_outdated(&socket, config, mesh).map_err(failed)?;
        self.peer_addresses = mesh.peers.iter().flat_map(|peer| &peer.location.addresses).copied().collect();
        let (confinement, diverted) = match config.overlay {
            Overlay::HostGw => Default::default(),
            _ => self.underlay.observe(&socket, config, mesh).map_err(failed)?,
        };
        let host_routes = routing::all_routes(&socket, config.families()).map_err(failed)?;
        let (addresses, overlapping) = Addresses::plan(config, mesh, &host_routes);
        let found = [problems::diverted(&confinement.link, &diverted), problems::address_overlap(&overlapping)];
        // Without a link there is no traffic to disturb, and the table may have the chains of another mode.
        let contents = |family: &IpFamily| Contents::new(config, *family, mesh, &addresses, &confinement);
        self.write_tables(config.families().iter().map(contents).collect(), existing.is_none())
            .map_err(|error| problems::table_failed(&error))?;
        let needs_new_checks =
            config.overlay.is_tunnel() && existing.as_ref().is_some_and(|link| link.mtu != uplink.pod_mtu);
        let link = link::ensure(&socket, config, mesh, existing, uplink.index.map(|_| uplink.pod_mtu))
            .map_err(|error| problems::link_failed(config.overlay, config.overlay_port, &error))?;
        self.tunnel = config.overlay.is_tunnel().then_some(link.index);
        let vxlan = self.tunnel.filter(|_| config.overlay == Overlay::Vxlan);
        let present = routes::read(&socket, &host_routes, vxlan, config.families()).map_err(failed)?;
        let host = Host { tunnel: self.tunnel, uplink, routes: &host_routes, path_mtus: mtus };
        let (desired, mut applied) = entries::plan(config, mesh, addresses, &host);
        routes::write(&socket, &present, &desired).map_err(failed)?;
        applied.problems.extend(found.into_iter().flatten());
        if uplink.index.is_none() {
            // The host checks report the missing address, which is the cause.
            applied.problems.clear();
            applied.targets.clear();
        }
        Ok(Applied { backend: Backend::of(&link), needs_new_checks, ..applied })
    }

    fn write_tables(&mut self, tables: Vec<Contents>, replace: bool) -> io::Result<()> {
        if std::mem::take(&mut self.tables) != tables || self.is_table_damaged {
            let replace = replace || self.is_table_damaged;
            let socket = self.netfilter()?;
            tables.iter().try_for_each(|table| table.write(socket, replace).or_else(|_| table.write(socket, true)))?;
        }
        (self.tables, self.is_table_damaged) = (tables, false);
        Ok(())
    }

    fn netfilter(&mut self) -> io::Result<&Socket> {
        let socket = self.netfilter.take().map_or_else(Socket::netfilter, Ok)?;
        Ok(self.netfilter.insert(socket))
    }

    /// Filters out what concerns only local pods or other networks.
    fn is_relevant(&self, config: &Config, message: &Message) -> bool {
        match message.kind {
            libc::RTM_NEWROUTE | libc::RTM_DELROUTE => routing::read_any_route(message).is_some_and(|route| {
                if in_any(&config.cluster_ranges, route.to.0) {
                    !self.local_ranges.iter().any(|local| route.to.1 >= local.1 && in_range(*local, route.to.0))
                } else {
                    self.peer_addresses.range(route.to.0..).next().is_some_and(|peer| in_range(route.to, *peer))
                }
            }),
            libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH => {
                config.overlay == Overlay::Vxlan && routes::is_neighbour_on(message, self.tunnel)
            }
            libc::RTM_NEWLINK | libc::RTM_DELLINK => {
                let link = routing::read_link(message);
                !links::is_pod_link(&link) && !crate::bridge::is_endpoint_link(&link)
            }
            libc::RTM_NEWNETCONF | libc::RTM_DELNETCONF => routes::is_setting_of(message, self.tunnel),
            _ => true,
        }
    }
}

/// Subscriptions to the kernel's changes.
pub(super) struct Notifications {
    routing: Events,
    nftables: Events,
}

impl Notifications {
    pub(super) fn open(config: &Config, services_port: u32, kernel: &mut Kernel) -> io::Result<Self> {
        let nftables = Events::nftables_except(&[services_port, kernel.netfilter()?.port_id()?])?;
        Ok(Self { routing: crate::host::events(config)?, nftables })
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
