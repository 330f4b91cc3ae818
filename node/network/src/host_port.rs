//! The `hostPort` mappings that pods ask for.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::Protocol;
use crate::ipam::PodAddresses;

/// A host port that is forwarded to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// Host IP to bind to; `None` for all addresses, and 0.0.0.0 for those of IPv4.
    pub address: Option<IpAddr>,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Port on the node.
    pub port: u16,
    /// Port in the pod.
    pub target: u16,
}

/// Each pod's IPs and host ports, by pod UID.
pub(crate) type HostPorts = BTreeMap<String, (PodAddresses, Vec<HostPort>)>;
