//! The configuration of a node's network.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use crate::family::in_any;
use crate::{IpFamily, Overlay, Processes, Range};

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
    pub data_dir: PathBuf,
    /// Pod CIDRs of the whole cluster: that of IPv4, and with dual stack that of IPv6.
    pub cluster_ranges: Vec<Range>,
    /// Service CIDRs, of the same families.
    pub service_ranges: Vec<Range>,
    /// Address of the cluster DNS server, within the service CIDR.
    pub dns_address: Ipv4Addr,
    /// Cluster DNS domain, such as `cluster.local`.
    pub cluster_domain: String,
    /// The node's resolver configuration. Queries outside the cluster domain are forwarded to its name servers.
    pub resolv_conf: PathBuf,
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
    pub(crate) fn is_dual_stack(&self) -> bool {
        self.cluster_ranges.len() > 1
    }

    pub(crate) fn families(&self) -> &'static [IpFamily] {
        if self.is_dual_stack() { &IpFamily::ALL } else { &[IpFamily::V4] }
    }

    /// The pod CIDR of one of [`Self::families`].
    pub(crate) fn cluster_range(&self, family: IpFamily) -> Range {
        self.cluster_ranges[family.select(0, 1)]
    }

    /// The service CIDR of one of [`Self::families`].
    pub(crate) fn service_range(&self, family: IpFamily) -> Range {
        self.service_ranges[family.select(0, 1)]
    }

    /// Whether an address is in a pod or service CIDR.
    pub(crate) fn is_internal(&self, address: IpAddr) -> bool {
        in_any(&self.cluster_ranges, address) || in_any(&self.service_ranges, address)
    }

    /// The address on which a socket serves all of [`Self::families`].
    pub(crate) fn wildcard_address(&self) -> IpAddr {
        if self.is_dual_stack() { IpFamily::V6 } else { IpFamily::V4 }.unspecified()
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.node_ip].into_iter().chain(self.second_ip)
    }

    /// This node's address of a family.
    pub(crate) fn address(&self, family: IpFamily) -> Option<IpAddr> {
        family.find(self.addresses())
    }
}

/// A TCP server that a node connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Server {
    /// `None` if it can change, as that of a host name can.
    pub address: Option<IpAddr>,
    /// Its port.
    pub port: u16,
}
