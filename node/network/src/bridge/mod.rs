//! Bridge networks for Docker containers: links, NAT and isolation rules, and published ports.
//!
//! The caller owns the definitions and addresses, and passes them to [`Bridges::restore`] after a restart. Nothing is
//! created before the first endpoint. Link names start with `corten-`, so the firewall rules for pod links cover
//! them, and no name can be that of a pod's link. The exception is a bridge that the user has named.
//!
//! Methods block, usually for about a millisecond, and need a Tokio runtime.

mod conntrack;
mod ipv6;
mod links;
mod ports;
mod proxy;
mod repair;
mod subnets;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

pub use self::links::{DEFAULT_BRIDGE, bridge_name};
use self::ports::Reservation;
pub use self::ports::{PortRequest, PublishedPort};
use self::table::{Contents, Table};
use crate::netlink::Socket;
use crate::state::State;
use crate::{EmbeddedDns, Error, IpFamily, Names, dns, routing};

/// An IPv4 range: network address and prefix length.
type Subnet = (Ipv4Addr, u8);

/// The bridge of a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    /// Link name: from [`bridge_name`], [`DEFAULT_BRIDGE`], or one that [`Bridges::check_name`] accepts.
    pub name: String,
    /// The network's addresses.
    pub subnet: Subnet,
    /// The host's address on the network.
    pub gateway: Ipv4Addr,
    /// The host's IPv6 address on the network and the prefix length, if the network has IPv6.
    pub ipv6_gateway: Option<(Ipv6Addr, u8)>,
    /// Whether no traffic is forwarded to or from the network.
    pub internal: bool,
    /// Whether outgoing connections get the host's address.
    pub masquerade: bool,
    /// Whether endpoints are isolated from each other.
    pub isolated: bool,
    /// `None` for the MTU of the node's uplink, at most 1500.
    pub mtu: Option<u32>,
}

/// A container's connection to a network: a veth pair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Unique ID. It determines the name of the host end.
    pub id: String,
    /// The network's bridge.
    pub bridge: Bridge,
    /// Interface name in the container.
    pub interface: String,
    /// The container's address.
    pub address: Ipv4Addr,
    /// Its IPv6 address, if the network has IPv6.
    pub ipv6_address: Option<Ipv6Addr>,
    /// Additional addresses in 169.254.0.0/16 and `fe80::/64`.
    pub link_local: Vec<IpAddr>,
    /// The container's MAC address.
    pub mac: [u8; 6],
}

/// The bridge networks of a node. Dropping the last clone leaves links and rules in place.
#[derive(Clone)]
pub struct Bridges(Arc<Shared>);

struct Shared {
    node: Arc<State>,
    desired: Mutex<Desired>,
    /// Endpoints whose links are being deleted in the background: address and ID.
    removing: Mutex<Vec<(Ipv4Addr, String)>>,
    forwarder: Arc<dns::Forwarder>,
}

#[derive(Default)]
struct Desired {
    bridges: BTreeMap<String, links::BridgeLink>,
    /// The target address and the ports of each container.
    ports: BTreeMap<String, (Ipv4Addr, Vec<Reservation>)>,
    /// `None` until the first bridge exists.
    active: Option<(Table, repair::Task)>,
}

impl Bridges {
    pub(crate) fn new(node: Arc<State>) -> Self {
        let forwarder = Arc::new(dns::Forwarder::new(node.config.resolv_conf.clone(), node.config.dns_address));
        Self(Arc::new(Shared { node, desired: Mutex::default(), removing: Mutex::default(), forwarder }))
    }

    /// The address of the cluster's DNS server. Containers reach it, and it forwards from the host's namespace.
    #[must_use]
    pub fn cluster_dns(&self) -> Ipv4Addr {
        self.0.node.config.dns_address
    }

    /// The path of the host's resolver configuration.
    #[must_use]
    pub fn host_resolv_conf(&self) -> &Path {
        &self.0.node.config.resolv_conf
    }

    /// Chooses a subnet that overlaps neither `taken`, the cluster's ranges nor the host's routes.
    pub fn free_subnet(&self, taken: &[Subnet]) -> Result<Option<Subnet>, Error> {
        let routes = subnets::host_routes().map_err(|error| Error::cannot("read the host's routes", error))?;
        let config = &self.0.node.config;
        let cluster = [config.cluster_range(IpFamily::V4), config.service_range(IpFamily::V4)];
        let used = routes.iter().map(|route| route.to).chain(cluster).chain(taken.iter().copied().map(subnets::range));
        Ok(subnets::first_free(&used.collect::<Vec<_>>()))
    }

    /// Describes the range of the cluster or the host with which a subnet conflicts, if any.
    pub fn conflict(&self, subnet: Subnet) -> Result<Option<String>, Error> {
        let routes = subnets::host_routes().map_err(|error| Error::cannot("read the host's routes", error))?;
        Ok(subnets::conflict(subnet, &self.0.node.config, &routes))
    }

    /// Checks a name that the user has chosen for a bridge.
    pub fn check_name(&self, name: &str) -> Result<(), Error> {
        let what = || format!("name a bridge {name:?}");
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if name.len() >= libc::IFNAMSIZ
            || !name.bytes().all(is_allowed)
            || ["", ".", "..", "all", "default"].contains(&name)
        {
            return Err(Error::cannot(what(), "use at most 15 letters, digits, dashes, underscores and dots"));
        }
        if name.starts_with(crate::links::PREFIX) {
            return Err(Error::cannot(
                what(),
                format_args!("names that start with {} are reserved", crate::links::PREFIX),
            ));
        }
        Socket::route()
            .and_then(|socket| links::find_bridge(&socket, name))
            .map(drop)
            .map_err(|error| Error::cannot(what(), error))
    }

    /// Connects a network namespace, and creates the bridge if necessary. A failure leaves no veth pair.
    pub fn connect(&self, endpoint: &Endpoint, netns: &Path, default_route: bool) -> Result<(), Error> {
        let bridge = self.ensure_bridge(&endpoint.bridge)?;
        let connect = || {
            let socket = Socket::route()?;
            // A predecessor would answer ARP requests until its link is gone.
            let predecessors = self.0.removing.lock().clone();
            for (_, id) in predecessors.iter().filter(|(address, _)| *address == endpoint.address) {
                links::disable_port(&socket, id)?;
            }
            links::connect(&socket, endpoint, &bridge, &File::open(netns)?, default_route)
        };
        connect().map_err(|error| Error::cannot(format_args!("connect to bridge {}", endpoint.bridge.name), error))
    }

    /// Replaces the default route of a network namespace for the gateway's address family.
    pub fn set_default_route(&self, netns: &Path, gateway: IpAddr) -> Result<(), Error> {
        File::open(netns)
            .and_then(|netns| links::set_default_route(&netns, gateway))
            .map_err(|error| Error::cannot("set the default route", error))
    }

    /// Brings up the loopback interface of a network namespace that has no endpoint.
    pub fn enable_loopback(&self, netns: &Path) -> Result<(), Error> {
        File::open(netns)
            .and_then(|netns| links::enable_loopback(&netns))
            .map_err(|error| Error::cannot("bring up the loopback interface", error))
    }

    /// Deletes an endpoint's veth pair, which takes the kernel some 20 ms. Idempotent.
    pub fn disconnect(&self, endpoint_id: &str) -> Result<(), Error> {
        links::delete(&links::endpoint_name(endpoint_id)).map_err(|error| Error::cannot("delete a veth pair", error))
    }

    /// Like [`Self::disconnect`], without waiting. The address can be reused at once.
    pub fn disconnect_in_background(&self, endpoint_id: &str, address: Ipv4Addr) {
        let (bridges, entry) = (self.clone(), (address, endpoint_id.to_owned()));
        self.0.removing.lock().push(entry.clone());
        tokio::task::spawn_blocking(move || {
            if let Err(error) = bridges.disconnect(&entry.1) {
                tracing::warn!(%error, "cannot disconnect a container");
            }
            bridges.0.removing.lock().retain(|other| *other != entry);
        });
    }

    /// Removes a bridge that has no endpoints, if it exists. Its subnet can be reused at once.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        let mut desired = self.0.desired.lock();
        let Some(link) = desired.bridges.remove(name) else { return Ok(()) };
        let result = link.remove_address().and_then(|()| self.write(&mut desired));
        let delete = move || {
            if let Err(error) = links::delete_bridge(&link.bridge.name) {
                tracing::warn!(%error, bridge = link.bridge.name, "cannot delete a bridge");
            }
        };
        // The next network may have the same name.
        if links::is_named(name) {
            delete();
        } else {
            tokio::task::spawn_blocking(delete);
        }
        result.map_err(|error| Error::cannot(format_args!("remove bridge {name}"), error))
    }

    /// Replaces the ports that are forwarded to a container, in the order of `requests`. A failure leaves none. The
    /// error for a taken port has Docker's text.
    pub fn publish(
        &self,
        container: &str,
        endpoint: &Endpoint,
        requests: &[PortRequest],
    ) -> Result<Vec<PublishedPort>, Error> {
        let mut desired = self.0.desired.lock();
        desired.ports.remove(container);
        let published = self.reserve(&mut desired, container, endpoint, requests).and_then(|published| {
            let written = self.write(&mut desired);
            written.map(|()| published).map_err(|error| Error::cannot("write the rules for published ports", error))
        });
        if published.is_err() {
            desired.ports.remove(container);
            let _ = self.write(&mut desired); // the first error is reported
        }
        published
    }

    fn reserve(
        &self,
        desired: &mut Desired,
        container: &str,
        endpoint: &Endpoint,
        requests: &[PortRequest],
    ) -> Result<Vec<PublishedPort>, Error> {
        let taken = desired.ports.values().flat_map(|(_, ports)| ports).map(|reservation| reservation.port);
        let reserved = ports::reserve(&self.0.node, taken.collect(), endpoint.address, requests)?;
        desired.prepare_for_ports(endpoint).map_err(|error| Error::cannot("configure the bridge", error))?;
        let published = reserved.iter().map(|reservation| reservation.port).collect();
        desired.ports.insert(container.to_owned(), (endpoint.address, reserved));
        Ok(published)
    }

    /// Closes a container's published ports. Idempotent.
    pub fn unpublish(&self, container: &str) -> Result<(), Error> {
        let mut desired = self.0.desired.lock();
        if desired.ports.remove(container).is_none() {
            return Ok(());
        }
        self.write(&mut desired).map_err(|error| Error::cannot("remove the rules for published ports", error))
    }

    /// Serves DNS at 127.0.0.11 in a network namespace. Other names go to `servers`, or else to the host's.
    pub fn serve_dns(&self, netns: &Path, names: Box<dyn Names>, servers: &[IpAddr]) -> Result<EmbeddedDns, Error> {
        EmbeddedDns::start(netns, names, Arc::clone(&self.0.forwarder), servers)
            .map_err(|error| Error::cannot("start the container's DNS server", error))
    }

    /// Adopts the endpoints and ports of an earlier process without interrupting their traffic, and removes all
    /// others. `ports` has the container, the endpoint that receives its ports, and the ports. Call it first.
    pub fn restore(
        &self,
        endpoints: &[Endpoint],
        ports: &[(String, Endpoint, Vec<PublishedPort>)],
    ) -> Result<(), Error> {
        let restore = || {
            let names = endpoints.iter().flat_map(|it| [links::endpoint_name(&it.id), it.bridge.name.clone()]);
            let found_any = links::retain(&names.collect())?;
            if endpoints.is_empty() {
                return if found_any { table::remove() } else { Ok(()) };
            }
            let (socket, mut desired) = (Socket::route()?, self.0.desired.lock());
            for Endpoint { bridge, .. } in endpoints {
                if !desired.bridges.contains_key(&bridge.name) {
                    let link = links::BridgeLink::ensure(&socket, bridge, &self.0.node.config)?;
                    desired.bridges.insert(bridge.name.clone(), link);
                }
            }
            for (container, endpoint, published) in ports {
                desired.prepare_for_ports(endpoint)?;
                let reserved = published.iter().map(|port| Reservation::restore(*port, endpoint.address));
                desired.ports.insert(container.clone(), (endpoint.address, reserved.collect()));
            }
            links::reattach(&socket, &desired)?;
            self.write(&mut desired)
        };
        restore().map_err(|error| Error::cannot("restore the networks of containers", error))
    }

    fn ensure_bridge(&self, bridge: &Bridge) -> Result<links::BridgeLink, Error> {
        let mut desired = self.0.desired.lock();
        if let Some(link) = desired.bridges.get(&bridge.name) {
            return Ok(link.clone());
        }
        let what = format!("create bridge {}", bridge.name);
        if let Some(conflict) = self.conflict(bridge.subnet)? {
            let remedy = if bridge.name == DEFAULT_BRIDGE { "restart corten" } else { "recreate the network" };
            return Err(Error::cannot(what, format_args!("{conflict}; {remedy} to get another subnet")));
        }
        let mut create = || {
            let link = links::BridgeLink::ensure(&Socket::route()?, bridge, &self.0.node.config)?;
            desired.bridges.insert(bridge.name.clone(), link.clone());
            self.write(&mut desired).map(|()| link)
        };
        create().map_err(|error| {
            desired.bridges.remove(&bridge.name);
            let _ = links::delete_bridge(&bridge.name); // the first error is reported
            Error::cannot(what, error)
        })
    }

    /// Brings the tables up to date. The first call creates them, and starts the repair task.
    fn write(&self, desired: &mut Desired) -> io::Result<()> {
        let contents = Contents::new(desired);
        let bridges = desired.bridges.values().map(|link| &link.bridge);
        let with_ipv6 = bridges.filter(|bridge| bridge.ipv6_gateway.is_some()).cloned().collect();
        let (table, _) = match &mut desired.active {
            Some(active) => active,
            none => {
                let table = Table::new(self.0.node.config.cluster_ranges.clone())?;
                let task = repair::Task::start(Arc::downgrade(&self.0), table.port_id()?)?;
                none.insert((table, task))
            }
        };
        table.write(contents)?;
        table.write_ipv6(with_ipv6)
    }
}

impl Desired {
    fn prepare_for_ports(&mut self, endpoint: &Endpoint) -> io::Result<()> {
        let link = self.bridges.get_mut(&endpoint.bridge.name).ok_or(io::ErrorKind::NotFound)?;
        link.serves_loopback = true;
        links::prepare_for_ports(&Socket::route()?, link.index, &endpoint.id)
    }
}

/// Whether a link is the host end of an endpoint.
pub(crate) fn is_endpoint_link(link: &routing::Link) -> bool {
    link.name.starts_with(links::ENDPOINT_PREFIX)
}

/// Removes all bridges, endpoints and rules. Idempotent.
pub(crate) fn purge() -> io::Result<()> {
    links::retain(&BTreeSet::new())?;
    table::remove()
}
