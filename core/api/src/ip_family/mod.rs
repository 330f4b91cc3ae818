//! IP families, and the addresses that Services and pods have in each.

mod range;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use self::range::{
    Range, cidr, first_address, from_octets, in_any, in_range, ipv4, last_address, nth_address, octets, parse_range,
    single, to_number,
};
use crate::api::core::v1::{Pod, Service};

/// IPv4 or IPv6. The values are those of Linux, which routes and nftables share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum IpFamily {
    /// `AF_INET`.
    #[default]
    V4 = 2,
    /// `AF_INET6`.
    V6 = 10,
}

impl IpFamily {
    /// Both, in the order of a cluster's ranges.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// The inverse of `as u8`.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|family| *family as u8 == number)
    }

    /// Returns the family of an address.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns the family of an address or a CIDR that the API server has validated.
    #[must_use]
    pub fn of_text(address: &str) -> Self {
        if address.contains(':') { Self::V6 } else { Self::V4 }
    }

    /// Returns the families of a Service, the primary one first. Never empty.
    #[must_use]
    pub fn of_service(service: &Service) -> &'static [Self] {
        match service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref()).unwrap_or_default() {
            [first] if first == "IPv6" => &[Self::V6],
            [first, _] if first == "IPv6" => &[Self::V6, Self::V4],
            [_, _] => &Self::ALL,
            _ => &[Self::V4],
        }
    }

    /// Returns its name in `ipFamilies` and `addressType`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.select("IPv4", "IPv6")
    }

    /// Returns the other family.
    #[must_use]
    pub fn other(self) -> Self {
        self.select(Self::V6, Self::V4)
    }

    /// Whether the address is of this family.
    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        Self::of(address) == self
    }

    /// Returns a pod's address of this family.
    #[must_use]
    pub fn pod_ip(self, pod: &Pod) -> Option<&str> {
        let status = pod.status.as_ref()?;
        let mut all = status.pod_ip.iter().chain(status.pod_ips.iter().flatten().map(|entry| &entry.ip));
        all.find(|ip| !ip.is_empty() && Self::of_text(ip) == self).map(String::as_str)
    }

    /// Returns the first address of this family.
    pub fn find(self, addresses: impl IntoIterator<Item = IpAddr>) -> Option<IpAddr> {
        addresses.into_iter().find(|address| self.contains(*address))
    }

    /// Returns the first range of this family.
    pub fn find_range(self, ranges: impl IntoIterator<Item = Range>) -> Option<Range> {
        ranges.into_iter().find(|range| self.contains(range.0))
    }

    /// Returns the length of an address in bits.
    #[must_use]
    pub fn bits(self) -> u8 {
        self.select(32, 128)
    }

    /// Returns the length of an address in bytes.
    #[must_use]
    pub fn bytes(self) -> u32 {
        u32::from(self.bits() / 8)
    }

    /// Returns `0.0.0.0` or `::`.
    #[must_use]
    pub fn unspecified(self) -> IpAddr {
        self.address(0)
    }

    /// Returns `127.0.0.1` or `::1`.
    #[must_use]
    pub fn localhost(self) -> IpAddr {
        self.select(Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into())
    }

    /// Returns the loopback range.
    #[must_use]
    pub fn loopback(self) -> Range {
        (self.localhost(), self.select(8, 128))
    }

    /// Returns the multicast range.
    #[must_use]
    pub fn multicast(self) -> Range {
        self.select((self.address(0xe << 28), 4), (self.address(0xff << 120), 8))
    }

    /// Converts the low bits of a number.
    #[must_use]
    pub fn address(self, number: u128) -> IpAddr {
        self.select(Ipv4Addr::from_bits(number as u32).into(), Ipv6Addr::from_bits(number).into())
    }

    /// Returns the mask of a prefix.
    #[must_use]
    pub fn mask(self, prefix: u8) -> IpAddr {
        self.address(!self.host_bits(prefix))
    }

    fn host_bits(self, prefix: u8) -> u128 {
        u128::MAX.checked_shr(u32::from(128 - self.bits()) + u32::from(prefix)).unwrap_or(0)
    }

    /// Returns the value for this family.
    pub fn select<T>(self, ipv4: T, ipv6: T) -> T {
        if self == Self::V4 { ipv4 } else { ipv6 }
    }
}

impl fmt::Display for IpFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Keeps the endpoints of one family, because a dual-stack Service lists each pod in both. Every node reaches the IPv4
/// addresses of pods, so IPv6 is kept only if there is nothing else.
pub fn keep_one_family<T>(endpoints: &mut Vec<T>, address: impl Fn(&T) -> IpAddr) {
    if endpoints.iter().any(|endpoint| address(endpoint).is_ipv4()) {
        endpoints.retain(|endpoint| address(endpoint).is_ipv4());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_endpoints_are_used_only_without_ipv4_ones() {
        for (all, expected) in [("fd00::2 10.42.0.2 10.42.0.3", "10.42.0.2 10.42.0.3"), ("fd00::2", "fd00::2")] {
            let mut endpoints: Vec<&str> = all.split(' ').collect();
            keep_one_family(&mut endpoints, |address| address.parse().unwrap());
            assert_eq!(endpoints.join(" "), expected);
        }
    }
}
