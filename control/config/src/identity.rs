//! The identity of a node: its name, and where it is reached.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use corten_join::ServerUrl;
use serde::{Deserialize, Serialize};

/// A site is the value of a label.
pub const MAX_SITE_LENGTH: usize = 63;

/// The identity of this machine's node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    /// Its name.
    #[serde(rename = "nodeName")]
    pub name: String,
    /// Its address.
    #[serde(rename = "nodeIp")]
    pub ip: IpAddr,
    /// Its address of the other family, in a dual-stack cluster.
    #[serde(rename = "nodeSecondIp", default, skip_serializing_if = "Option::is_none")]
    pub second_ip: Option<IpAddr>,
    /// Its address for clients outside of its network.
    #[serde(rename = "nodeExternalIp", default, skip_serializing_if = "Option::is_none")]
    pub external_ip: Option<Ipv4Addr>,
    /// Port of the kubelet API.
    #[serde(rename = "nodePort")]
    pub port: u16,
    /// Port of its API server, unless it is a worker.
    pub api_port: u16,
    /// The API server, if it is a worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<ServerUrl>,
    /// Inode number of its network namespace.
    pub network_namespace: u64,
}

impl Identity {
    /// Whether it has no control plane.
    #[must_use]
    pub fn is_worker(&self) -> bool {
        self.server.is_some()
    }

    /// Returns the node IP, and the second address if there is one.
    #[must_use]
    pub fn ips(&self) -> Vec<IpAddr> {
        [self.ip].into_iter().chain(self.second_ip).collect()
    }

    /// Returns the address of a server's own API.
    #[must_use]
    pub fn api_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.api_port)
    }

    /// Returns the API server URL.
    pub fn url(&self) -> String {
        self.server.as_ref().map_or_else(|| format!("https://{}", self.api_address()), ToString::to_string)
    }

    /// Returns the URL of a server's API at its external address.
    #[must_use]
    pub fn external_url(&self) -> Option<String> {
        self.external_ip.filter(|_| !self.is_worker()).map(|address| format!("https://{address}:{}", self.api_port))
    }

    /// Fails on a worker.
    pub fn require_server(&self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.is_worker(), "this machine is a worker: run this command on the server, {}", self.url());
        Ok(())
    }
}

/// Validates that a node name is a DNS subdomain.
pub fn check_node_name(name: &str) -> Result<(), &'static str> {
    let is_label = |label: &str| {
        let edge = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let bytes = label.as_bytes();
        bytes.first().copied().is_some_and(edge)
            && bytes.last().copied().is_some_and(edge)
            && bytes.iter().all(|&byte| edge(byte) || byte == b'-')
    };
    match name {
        "" => Err("it is empty"),
        _ if name.len() > 253 => Err("it is longer than 253 characters"),
        _ if !name.split('.').all(is_label) => {
            Err("it must consist of lower case letters, digits, '-' and '.', and begin and end with a letter or digit")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_names_are_dns_names() {
        for good in ["a", "node-1", "node-1.example.org"] {
            assert_eq!(check_node_name(good), Ok(()), "{good}");
        }
        for bad in ["", "-a", "a-", "A", "a..b", "a_b", &"a".repeat(254)] {
            assert!(check_node_name(bad).is_err(), "{bad}");
        }
    }
}
