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
mod config;
mod dns;
mod error;
mod firewall;
mod health;
mod host;
mod host_port;
mod ipam;
mod ipv6;
mod last_address;
mod lineage;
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
mod state;
mod sys;
mod uplink;

pub use address_watch::{AddressWatch, host_addresses};
pub use bridge::{Bridge, Bridges, DEFAULT_BRIDGE, Endpoint, PortRequest, PublishedPort, bridge_name};
pub use config::{Config, Server};
pub use corten_api::ip_family::Range;
use corten_api::ip_family::{self as family, IpFamily, in_range};
pub use corten_api::overlay::{Overlay, VXLAN_PORT};
pub use dns::{DNS_PROGRAM, EMBEDDED_DNS, EmbeddedDns, Names, dns_main};
pub use error::Error;
pub use host_port::HostPort;
pub use last_address::LAST_ADDRESS_FILE;
pub use lineage::{CurrentLineage, Lineage};
pub use network::{Network, diagnose, purge, stop_processes};
pub use overlay::wireguard::{WIREGUARD_KEY_FILE, WIREGUARD_PROGRAM, wireguard_main};
pub use problems::Problem;
pub use processes::Processes;
pub use service_cache::Protocol;
pub use state::UnreachableNode;
