//! The address pool of a network. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// Multicast, loopback and other ranges in which hosts cannot have addresses.
const UNUSABLE: [&str; 6] = ["0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8"];

/// An IPv4 or IPv6 address.
pub(super) trait Address: Copy + Ord + Into<IpAddr> + std::str::FromStr {
    fn from_number(number: u128) -> Self;
}

impl Address for Ipv4Addr {
    fn from_number(number: u128) -> Self {
        Self::from_bits(number as u32)
    }
}

impl Address for Ipv6Addr {
    fn from_number(number: u128) -> Self {
        Self::from_bits(number)
    }
}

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

impl PoolConfig {
    pub(super) fn is_ipv6(&self) -> bool {
        self.subnet.contains(':')
    }
}

/// The addresses of a network in one address family.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Pool<A> {
    pub(super) subnet: IpNet,
    pub(super) gateway: A,
    /// The part from which addresses are allocated.
    range: IpNet,
    reserved: Vec<A>,
    /// Whether the user chose the subnet, which static addresses need.
    pub(super) is_explicit: bool,
    /// As the API shows it.
    pub(super) config: PoolConfig,
}

impl<A: Address> Pool<A> {
    pub(super) fn automatic((network, prefix): (A, u8)) -> Self {
        let subnet = IpNet::new_assert(network.into(), prefix);
        let gateway = A::from_number(number(network.into()) + 1);
        let text = Into::<IpAddr>::into(gateway).to_string();
        let config = PoolConfig { subnet: subnet.to_string(), gateway: text, ..PoolConfig::default() };
        Self { subnet, gateway, range: subnet, reserved: Vec::new(), is_explicit: false, config }
    }

    /// The subnet must be of the pool's family.
    pub(super) fn parse(config: PoolConfig) -> Result<Self> {
        let invalid = |problem: String| Error::bad_request(format!("invalid network config:\n{problem}"));
        let block = |what: &str, text: &str| match text.parse::<IpNet>() {
            Ok(block) if block == block.trunc() => Ok(block),
            Ok(block) => Err(invalid(format!("invalid {what} {text}: it should be {}", block.trunc()))),
            Err(_) => Err(invalid(format!("invalid {what} {text}: invalid CIDR block notation"))),
        };
        let subnet = block("subnet", &config.subnet)?;
        let is_unusable = UNUSABLE.iter().filter_map(|text| text.parse().ok()).any(|range| overlap(range, subnet));
        if is_unusable || subnet.prefix_len() > subnet.max_prefix_len() - 2 {
            return Err(invalid(format!("invalid subnet {subnet}: it has no usable host addresses")));
        }
        let range = if config.ip_range.is_empty() { subnet } else { block("ip-range", &config.ip_range)? };
        if !subnet.contains(&range) {
            return Err(invalid(format!("invalid ip-range {range}: parent subnet {subnet} doesn't contain ip-range")));
        }
        let address = |what: &str, text: &str| match text.parse::<A>() {
            Ok(address) if is_host(subnet, address.into()) => Ok(address),
            _ if text.parse::<IpAddr>().is_err() => Err(invalid(format!("invalid {what} {text}: invalid address"))),
            _ => Err(invalid(format!("invalid {what} {text}: parent subnet {subnet} doesn't contain this address"))),
        };
        let auxiliary = config.auxiliary_addresses.iter();
        let reserved = auxiliary.map(|(name, text)| address(&format!("auxiliary address {name}:"), text));
        let reserved = reserved.collect::<Result<_>>()?;
        let mut pool = Self { subnet, gateway: A::from_number(0), range, reserved, is_explicit: true, config };
        pool.gateway = match pool.config.gateway.as_str() {
            "" => {
                pool.first_free(&BTreeSet::new()).ok_or_else(|| invalid("no address is left for the gateway".into()))?
            }
            text => address("gateway", text)?,
        };
        Ok(pool)
    }

    pub(super) fn as_range(&self) -> (A, u8) {
        (A::from_number(number(self.subnet.network())), self.subnet.prefix_len())
    }

    /// Returns the requested address, or else the lowest free one. `network` is the name for errors.
    pub(super) fn allocate(&self, requested: Option<A>, used: &BTreeSet<A>, network: &str) -> Result<A> {
        match requested {
            Some(address) if self.is_free(address, used) => Ok(address),
            Some(address) => {
                Err(Error::forbidden(format!("Address already in use: {}", Into::<IpAddr>::into(address))))
            }
            None => self.first_free(used).ok_or_else(|| {
                let family = if self.config.is_ipv6() { "IPv6" } else { "IPv4" };
                Error::internal(format!("no available {family} addresses on this network's address pools: {network}"))
            }),
        }
    }

    fn first_free(&self, used: &BTreeSet<A>) -> Option<A> {
        let all = number(self.range.network())..=number(self.range.broadcast());
        all.map(A::from_number).find(|address| self.is_free(*address, used))
    }

    fn is_free(&self, address: A, used: &BTreeSet<A>) -> bool {
        is_host(self.subnet, address.into())
            && address != self.gateway
            && !self.reserved.contains(&address)
            && !used.contains(&address)
    }
}

pub(super) fn overlap(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

/// IPv6 has no broadcast address.
fn is_host(subnet: IpNet, address: IpAddr) -> bool {
    subnet.contains(&address) && address != subnet.network() && (address.is_ipv6() || address != subnet.broadcast())
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn describe<A: Address + std::fmt::Debug>(config: PoolConfig) -> String {
        match Pool::<A>::parse(config) {
            Ok(pool) => format!("{:?} {:?}", pool.gateway, pool.first_free(&BTreeSet::new())),
            Err(error) => error.message,
        }
    }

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
            (json!({"Subnet": "fd00::/64"}), "fd00::1 Some(fd00::2)"),
            (
                json!({"Subnet": "fd00::/64", "IPRange": "fd00::1:0/112", "Gateway": "fd00::ff"}),
                "fd00::ff Some(fd00::1:0)",
            ),
            (json!({"Subnet": "fd00::/64", "Gateway": "10.9.0.1"}), "doesn't contain this address"),
            (json!({"Subnet": "ff02::/64"}), "no usable host addresses"),
            (json!({"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.0/16"}), "doesn't contain ip-range"),
            (json!({"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.255"}), "doesn't contain this address"),
        ] {
            let config: PoolConfig = serde_json::from_value(config).unwrap();
            let found = if config.is_ipv6() { describe::<Ipv6Addr>(config) } else { describe::<Ipv4Addr>(config) };
            assert!(found.contains(expected), "{found}");
        }
    }
}
