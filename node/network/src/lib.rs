//! The network of one node: pod links and addresses, service rules, cluster DNS.
//!
//! Everything is made in the network namespace in which the process runs, and found again there by the next process.
//!
//! - [`Network::open`] sets up the node, [`Network::attach`] and [`Network::detach`] connect pods, [`Network::expose`]
//!   opens ports of the node to them, [`Network::run`] keeps rules and names true to the API,
//!   [`purge`] and [`stop_dns`] remove every trace.
//!
//! Architecture invariant: no file says what the kernel knows better.

mod address_watch;
mod addresses;
mod directory;
mod dns;
mod error;
mod firewall;
mod health;
mod host;
mod links;
mod netlink;
mod network;
mod nftables;
mod policy_routing;
mod probe;
mod problems;
mod reconcile;
mod routing;
mod services;
mod sys;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Mutex, MutexGuard, PoisonError};

pub use address_watch::AddressWatch;
pub use directory::Protocol;
pub use dns::{DNS_PROGRAM, DnsProcess, dns_main, stop_dns};
pub use error::Error;
pub use network::{Network, purge};
pub use problems::{Problem, diagnose};
pub use services::host_ports::HostPort;

/// An address range: network address and prefix length.
pub type Range = (Ipv4Addr, u8);

/// What a node's network is told.
#[derive(Clone)]
pub struct Config {
    /// Name of this node, by which services find the endpoints that are on it or near by.
    pub node_name: String,
    /// Address of this node.
    pub node_ip: IpAddr,
    /// All pods' addresses, of every node.
    pub cluster_range: Range,
    /// Cluster IPs.
    pub service_range: Range,
    /// Where the cluster's DNS answers: an address of the service range.
    pub dns_address: Ipv4Addr,
    /// Such as `cluster.local`.
    pub cluster_domain: String,
    /// The node's own resolver configuration, to which other names are forwarded.
    pub resolv_conf: std::path::PathBuf,
    /// The DNS server process.
    pub dns: DnsProcess,
    /// Whether to add accept rules to a host firewall that blocks pods, instead of only reporting it.
    pub manage_firewall: bool,
}

/// Whether a range contains an address.
fn in_range((network, length): Range, address: Ipv4Addr) -> bool {
    (u32::from(network) ^ u32::from(address)).checked_shr(32 - u32::from(length)).unwrap_or(0) == 0
}

/// Runs blocking calls outside the async workers.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> std::io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
