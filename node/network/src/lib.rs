//! Node networking: pod veth pairs and IP allocation, the overlay between nodes, Service rules and cluster DNS.
//!
//! All state is created in the process's network namespace, and the next process recovers it from there.
//!
//! - [`Network::open`] sets up the node.
//! - [`Network::attach`] and [`Network::detach`] connect and disconnect pods.
//! - [`Network::expose`] maps host ports to pods.
//! - [`Network::run`] reconciles the rules and DNS records with the API.
//! - [`Network::bridges`] connects Docker containers.
//! - [`purge`] and [`stop_processes`] remove everything.
//!
//! Architecture invariant: kernel state is never duplicated in files.

mod address_watch;
mod bridge;
mod dns;
mod error;
mod firewall;
mod health;
mod host;
mod ipam;
mod ipv6;
mod last_address;
mod links;
mod netlink;
mod network;
mod nftables;
mod overlay;
mod policy;
mod policy_routing;
mod probe;
mod problems;
mod processes;
mod reconcile;
mod resolvers;
mod routing;
mod service_cache;
mod services;
mod sys;

use std::net::{IpAddr, Ipv4Addr};

pub use address_watch::{AddressWatch, host_addresses};
pub use bridge::{Bridge, Bridges, DEFAULT_BRIDGE, Endpoint, PortRequest, PublishedPort, bridge_name};
pub use corten_api::ip_family::Range;
use corten_api::ip_family::{self as family, IpFamily, in_range};
pub use dns::{DNS_PROGRAM, EMBEDDED_DNS, EmbeddedDns, Names, dns_main};
pub use error::Error;
pub use last_address::LAST_ADDRESS_FILE;
pub use network::{Network, purge};
pub use overlay::wireguard::{WIREGUARD_KEY_FILE, WIREGUARD_PROGRAM, wireguard_main};
pub use overlay::{Overlay, UnreachableNode, VXLAN_PORT};
pub use problems::{Problem, diagnose};
pub use processes::{Processes, stop_processes};
pub use service_cache::Protocol;
pub use services::announce::Lineage;
pub use services::host_ports::HostPort;
pub use services::reserved::Server;

/// Returns a node's current lineage, if it is known.
pub type CurrentLineage = Box<dyn Fn() -> Option<Lineage> + Send + Sync>;

/// Configuration of a node's network.
#[derive(Clone)]
pub struct Config {
    /// Name of this node, used to select local and topologically close endpoints.
    pub node_name: String,
    /// Address of this node.
    pub node_ip: IpAddr,
    /// Its address of the other family.
    pub second_ip: Option<IpAddr>,
    /// Its address for clients outside of its network, which no interface need have.
    pub external_ip: Option<Ipv4Addr>,
    /// The address on which [`Self::health_port`] listens.
    pub bind_address: Ipv4Addr,
    /// The directory of the node's WireGuard keys.
    pub data_dir: std::path::PathBuf,
    /// Pod CIDRs of the whole cluster: that of IPv4, and with dual stack that of IPv6.
    pub cluster_ranges: Vec<Range>,
    /// Service CIDRs, of the same families.
    pub service_ranges: Vec<Range>,
    /// Address of the cluster DNS server, within the service CIDR.
    pub dns_address: Ipv4Addr,
    /// Cluster DNS domain, such as `cluster.local`.
    pub cluster_domain: String,
    /// The node's resolver configuration. Queries outside the cluster domain are forwarded to its name servers.
    pub resolv_conf: std::path::PathBuf,
    /// The processes that outlive the daemon.
    pub processes: Processes,
    /// How pod traffic travels between nodes.
    pub overlay: Overlay,
    /// UDP port of the tunnel.
    pub overlay_port: u16,
    /// TCP ports of this node's own components, which no Service or pod can take.
    pub reserved_ports: Vec<u16>,
    /// The servers that this node depends on. No external IP redirects its connections to them.
    pub servers: Vec<Server>,
    /// TCP port on which external load balancers check this node, as they check kube-proxy.
    pub health_port: Option<u16>,
    /// User ID of the ingress proxy, whose connections to external addresses are subject to network policies.
    pub ingress_user: u32,
    /// Whether to add accept rules to a host firewall that blocks pods, instead of only reporting it.
    pub manage_firewall: bool,
    /// Whether the node takes part in the elections for pool addresses.
    pub announces_addresses: bool,
}

impl Config {
    fn is_dual_stack(&self) -> bool {
        self.cluster_ranges.len() > 1
    }

    fn families(&self) -> &'static [IpFamily] {
        if self.is_dual_stack() { &IpFamily::ALL } else { &[IpFamily::V4] }
    }

    /// The pod CIDR of one of [`Self::families`].
    fn cluster_range(&self, family: IpFamily) -> Range {
        self.cluster_ranges[family.select(0, 1)]
    }

    /// The service CIDR of one of [`Self::families`].
    fn service_range(&self, family: IpFamily) -> Range {
        self.service_ranges[family.select(0, 1)]
    }

    /// Whether an address is in a pod or service CIDR.
    fn is_internal(&self, address: IpAddr) -> bool {
        family::in_any(&self.cluster_ranges, address) || family::in_any(&self.service_ranges, address)
    }

    /// The address on which a socket serves all of [`Self::families`].
    fn wildcard_address(&self) -> IpAddr {
        if self.is_dual_stack() { IpFamily::V6 } else { IpFamily::V4 }.unspecified()
    }

    fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.node_ip].into_iter().chain(self.second_ip)
    }

    /// This node's address of a family.
    fn address(&self, family: IpFamily) -> Option<IpAddr> {
        family.find(self.addresses())
    }
}
