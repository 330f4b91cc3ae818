//! Node networking: pod veth pairs and IP allocation, the overlay between nodes, Service rules and cluster DNS.
//!
//! All state is created in the process's network namespace, and the next process recovers it from there.
//!
//! - [`Network::open`] sets up the node.
//! - [`Network::attach`] and [`Network::detach`] connect and disconnect pods.
//! - [`Network::expose`] maps host ports to pods.
//! - [`Network::run`] reconciles the rules and DNS records with the API.
//! - [`Network::bridges`] connects Docker containers.
//! - [`purge`] and [`stop_dns`] remove everything.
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
mod links;
mod netlink;
mod network;
mod nftables;
mod overlay;
mod policy;
mod policy_routing;
mod probe;
mod problems;
mod reconcile;
mod resolvers;
mod routing;
mod service_cache;
mod services;
mod sys;

use std::net::{IpAddr, Ipv4Addr};

pub use address_watch::AddressWatch;
pub use bridge::{Bridge, Bridges, DEFAULT_BRIDGE, Endpoint, PortRequest, PublishedPort, bridge_name};
pub use dns::{DNS_PROGRAM, DnsProcess, EMBEDDED_DNS, EmbeddedDns, Names, dns_main, stop_dns};
pub use error::Error;
pub use network::{Network, purge};
pub use overlay::{Overlay, UnreachableNode, VXLAN_PORT};
pub use problems::{Problem, diagnose};
pub use service_cache::Protocol;
pub use services::host_ports::HostPort;
pub use services::reserved::Server;

/// An address range: network address and prefix length.
pub type Range = (Ipv4Addr, u8);

/// Configuration of a node's network.
#[derive(Clone)]
pub struct Config {
    /// Name of this node, used to select local and topologically close endpoints.
    pub node_name: String,
    /// Address of this node.
    pub node_ip: IpAddr,
    /// Pod CIDR of the whole cluster.
    pub cluster_range: Range,
    /// Service CIDR.
    pub service_range: Range,
    /// Address of the cluster DNS server, within the service CIDR.
    pub dns_address: Ipv4Addr,
    /// Cluster DNS domain, such as `cluster.local`.
    pub cluster_domain: String,
    /// The node's resolver configuration. Queries outside the cluster domain are forwarded to its name servers.
    pub resolv_conf: std::path::PathBuf,
    /// The DNS server process.
    pub dns: DnsProcess,
    /// How pod traffic travels between nodes.
    pub overlay: Overlay,
    /// UDP port of the VXLAN overlay.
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
}

/// Whether a range contains an address.
fn in_range((network, length): Range, address: Ipv4Addr) -> bool {
    (u32::from(network) ^ u32::from(address)).checked_shr(32 - u32::from(length)).unwrap_or(0) == 0
}
