//! The address pool of a network. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// Multicast, loopback and other ranges in which hosts cannot have addresses.
const UNUSABLE: [(Ipv4Addr, u8); 3] =
    [(Ipv4Addr::UNSPECIFIED, 8), (Ipv4Addr::new(127, 0, 0, 0), 8), (Ipv4Addr::new(224, 0, 0, 0), 3)];

/// An element of `IPAM.Config`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PoolConfig {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) subnet: String,
    #[serde(rename = "IPRange", skip_serializing_if = "String::is_empty")]
    ip_range: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    gateway: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    auxiliary_addresses: BTreeMap<String, String>,
}

/// The addresses of a network.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Pool {
    pub(super) subnet: Ipv4Net,
    pub(super) gateway: Ipv4Addr,
    /// The part from which addresses are allocated.
    range: Ipv4Net,
    reserved: Vec<Ipv4Addr>,
    /// Whether the user chose the subnet, which static addresses need.
    pub(super) is_explicit: bool,
    /// As the API shows it.
    pub(super) config: PoolConfig,
}

impl Pool {
    pub(super) fn automatic((network, prefix): (Ipv4Addr, u8)) -> Self {
        let (subnet, gateway) = (Ipv4Net::new_assert(network, prefix), Ipv4Addr::from(u32::from(network) + 1));
        let config = PoolConfig { subnet: subnet.to_string(), gateway: gateway.to_string(), ..PoolConfig::default() };
        Self { subnet, gateway, range: subnet, reserved: Vec::new(), is_explicit: false, config }
    }

    pub(super) fn parse(config: PoolConfig) -> Result<Self> {
        let invalid = |problem: String| Error::bad_request(format!("invalid network config:\n{problem}"));
        let block = |what: &str, text: &str| match text.parse() {
            Ok(IpNet::V4(block)) if block == block.trunc() => Ok(block),
            Ok(IpNet::V4(block)) => Err(invalid(format!("invalid {what} {text}: it should be {}", block.trunc()))),
            Ok(IpNet::V6(_)) => Err(Error::unsupported(format_args!("the IPv6 {what} {text}"))),
            Err(_) => Err(invalid(format!("invalid {what} {text}: invalid CIDR block notation"))),
        };
        let subnet = block("subnet", &config.subnet)?;
        if subnet.prefix_len() > 30 || UNUSABLE.iter().any(|it| overlap(Ipv4Net::new_assert(it.0, it.1), subnet)) {
            return Err(invalid(format!("invalid subnet {subnet}: it has no usable host addresses")));
        }
        let range = if config.ip_range.is_empty() { subnet } else { block("ip-range", &config.ip_range)? };
        if !subnet.contains(&range) {
            return Err(invalid(format!("invalid ip-range {range}: parent subnet {subnet} doesn't contain ip-range")));
        }
        let address = |what: &str, text: &str| match text.parse() {
            Ok(IpAddr::V4(address)) if is_host(subnet, address) => Ok(address),
            Ok(_) => {
                Err(invalid(format!("invalid {what} {text}: parent subnet {subnet} doesn't contain this address")))
            }
            Err(_) => Err(invalid(format!("invalid {what} {text}: invalid address"))),
        };
        let auxiliary = config.auxiliary_addresses.iter();
        let reserved = auxiliary.map(|(name, text)| address(&format!("auxiliary address {name}:"), text));
        let reserved = reserved.collect::<Result<_>>()?;
        let mut pool = Self { subnet, gateway: subnet.network(), range, reserved, is_explicit: true, config };
        pool.gateway = match pool.config.gateway.as_str() {
            "" => {
                pool.first_free(&BTreeSet::new()).ok_or_else(|| invalid("no address is left for the gateway".into()))?
            }
            text => address("gateway", text)?,
        };
        Ok(pool)
    }

    pub(super) fn as_range(&self) -> (Ipv4Addr, u8) {
        (self.subnet.network(), self.subnet.prefix_len())
    }

    pub(super) fn first_free(&self, used: &BTreeSet<Ipv4Addr>) -> Option<Ipv4Addr> {
        let all = u32::from(self.range.network())..=u32::from(self.range.broadcast());
        all.map(Ipv4Addr::from).find(|address| self.is_free(*address, used))
    }

    pub(super) fn is_free(&self, address: Ipv4Addr, used: &BTreeSet<Ipv4Addr>) -> bool {
        is_host(self.subnet, address)
            && address != self.gateway
            && !self.reserved.contains(&address)
            && !used.contains(&address)
    }
}

pub(super) fn overlap(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other) || other.contains(&one)
}

fn is_host(subnet: Ipv4Net, address: Ipv4Addr) -> bool {
    subnet.network() < address && address < subnet.broadcast()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pools_are_validated_and_allocate_the_lowest_address() {
        for (config, expected) in [
            (json!({"Subnet": "10.9.0.0/24"}), "10.9.0.1 Some(10.9.0.2)"),
            (json!({"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25"}), "10.9.0.128 Some(10.9.0.129)"),
            (json!({"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.254"}), "10.9.0.254 Some(10.9.0.1)"),
            (json!({"Subnet": "10.9.0.0/30", "AuxiliaryAddresses": {"a": "10.9.0.2"}}), "10.9.0.1 None"),
            (json!({"Subnet": "10.9.0.1/24"}), "it should be 10.9.0.0/24"),
            (json!({"Subnet": "10.9.0.0"}), "invalid CIDR block notation"),
            (json!({"Subnet": "10.9.0.0/31"}), "no usable host addresses"),
            (json!({"Subnet": "0.0.0.0/0"}), "no usable host addresses"),
            (json!({"Subnet": "fd00::/64"}), "not supported"),
            (json!({"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.0/16"}), "doesn't contain ip-range"),
            (json!({"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.255"}), "doesn't contain this address"),
        ] {
            let found = match Pool::parse(serde_json::from_value(config).unwrap()) {
                Ok(pool) => format!("{} {:?}", pool.gateway, pool.first_free(&BTreeSet::new())),
                Err(error) => error.message,
            };
            assert!(found.contains(expected), "{found}");
        }
    }
}
