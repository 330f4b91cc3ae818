//! The configuration of the controllers.

use std::fmt::{self, Debug};
use std::sync::Arc;
use std::time::Duration;

use corten_base::{Clock, Random, Timestamp};
use ipnet::IpNet;

/// Controller configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Wall clock.
    pub clock: Clock,
    /// Randomness for generated names.
    pub random: Random,
    /// The cluster CA certificate, published in every namespace.
    pub root_ca_pem: String,
    /// Signs certificates with the cluster CA.
    pub signer: Signer,
    /// Addresses in the API server's certificate. No other node gets a certificate for them.
    pub apiserver_addresses: Vec<std::net::IpAddr>,
    /// Pod CIDRs of the cluster, one for each family, IPv4 first.
    pub cluster_cidrs: Vec<ClusterCidr>,
    /// Addresses for LoadBalancer Services. If empty, they are published at the nodes' addresses.
    pub load_balancer_pool: Vec<std::ops::RangeInclusive<std::net::Ipv4Addr>>,
    /// The address from that pool at which the API is served.
    pub api_address: Option<std::net::Ipv4Addr>,
    /// CIDRs of cluster IPs, one for each family.
    pub service_cidrs: Vec<IpNet>,
    /// UDP port of the overlay, which no Service gets on a node's address.
    pub overlay_port: u16,
    /// TCP port of the store's replication, which no Service gets on a node's address.
    pub peer_port: u16,
    /// The nodes that do not respond to this server's probes.
    pub silent_nodes: tokio::sync::watch::Receiver<SilentNodes>,
    /// Time after which the stateless pods of a node that is down are replaced, unless they have their own.
    pub replace_pods_after: Option<Duration>,
    /// Names of disabled controllers, such as `service`, the load balancer controller.
    pub disabled: Vec<String>,
}

/// The range from which nodes get their pod CIDR of one family.
#[derive(Clone, Copy, Debug)]
pub struct ClusterCidr {
    /// The range.
    pub cidr: IpNet,
    /// Prefix length of each new pod CIDR.
    pub node_mask_size: u8,
}

/// Since when nodes have not responded, by name.
pub type SilentNodes = std::collections::BTreeMap<String, tokio::time::Instant>;

/// A signing request for the cluster CA.
#[derive(Clone, Debug)]
pub struct CertificateOrder {
    /// The PEM-encoded CSR.
    pub request: Vec<u8>,
    /// Key usages, such as `client auth`.
    pub usages: Vec<String>,
    /// Validity period.
    pub lifetime: Duration,
    /// Unique serial number.
    pub serial: [u8; 16],
    /// Signing time.
    pub now: Timestamp,
}

type Sign = dyn Fn(CertificateOrder) -> Result<String, String> + Send + Sync;

/// Signs certificates with the cluster CA on behalf of the controllers.
#[derive(Clone)]
pub struct Signer(pub(crate) Arc<Sign>);

impl Signer {
    /// Creates a signer from a function that returns the PEM certificate or an error message.
    pub fn new(sign: impl Fn(CertificateOrder) -> Result<String, String> + Send + Sync + 'static) -> Self {
        Self(Arc::new(sign))
    }
}

impl Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer")
    }
}
