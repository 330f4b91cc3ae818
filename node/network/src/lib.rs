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
pub use dns::{DNS_PROGRAM, EMBEDDED_DNS, EmbeddedDns, Names, dns_main};
pub use error::Error;
pub use network::{Network, purge};
pub use overlay::wireguard::{WIREGUARD_KEY_FILE, WIREGUARD_PROGRAM, wireguard_main};
pub use overlay::{Overlay, UnreachableNode, VXLAN_PORT};
pub use problems::{Problem, diagnose};
pub use processes::{Processes, stop_processes};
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
    /// Its address for clients outside of its network, which no interface need have.
    pub external_ip: Option<Ipv4Addr>,
    /// The address on which [`Self::health_port`] listens.
    pub bind_address: Ipv4Addr,
    /// The directory of the node's WireGuard keys.
    pub data_dir: std::path::PathBuf,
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
}

/// Whether a range contains an address.
fn in_range((network, length): Range, address: Ipv4Addr) -> bool {
    (u32::from(network) ^ u32::from(address)).checked_shr(32 - u32::from(length)).unwrap_or(0) == 0
}
