//! IP families, and the addresses that Services and pods have in each.

use std::net::IpAddr;

use crate::api::core::v1::{Pod, Service};

/// IPv4 or IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpFamily {
    /// Both, in the order of a cluster's ranges.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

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
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }

    /// Returns the other family.
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::V4 => Self::V6,
            Self::V6 => Self::V4,
        }
    }

    /// Whether the address is of this family.
    #[must_use]
    pub fn has(self, address: IpAddr) -> bool {
        Self::of(address) == self
    }

    /// Returns a pod's address of this family.
    #[must_use]
    pub fn pod_ip(self, pod: &Pod) -> Option<&str> {
        let status = pod.status.as_ref()?;
        let mut all = status.pod_ip.iter().chain(status.pod_ips.iter().flatten().map(|entry| &entry.ip));
        all.find(|ip| !ip.is_empty() && Self::of_text(ip) == self).map(String::as_str)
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
