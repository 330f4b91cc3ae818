//! Pod IP allocation (IPAM). The allocations are recovered from the kernel's links.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};

use corten_api::api::core::v1::Node;

use crate::family::{first_address, in_range, ipv4, last_address, nth_address, parse_range, to_number};
use crate::{IpFamily, Range};

/// The addresses of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PodAddresses {
    pub(crate) ipv4: Ipv4Addr,
    pub(crate) ipv6: Option<IpAddr>,
}

impl PodAddresses {
    pub(crate) fn all(self) -> impl Iterator<Item = IpAddr> {
        [self.ipv4.into()].into_iter().chain(self.ipv6)
    }

    pub(crate) fn get(self, family: IpFamily) -> Option<IpAddr> {
        family.find(self.all())
    }
}

/// Allocator of this node's pod IPs. A pod's two addresses have the same offset in their ranges, so the MAC address,
/// which holds the first, is enough to recover both.
#[derive(Debug, Default)]
pub(crate) struct IpAllocator {
    ranges: Vec<Range>,
    by_pod: HashMap<String, PodAddresses>,
    used: HashSet<IpAddr>,
    /// The most recent allocation. The search continues after it, so that a released address is not reused immediately.
    last: Option<Ipv4Addr>,
}

impl IpAllocator {
    /// Sets the ranges for new allocations. Existing ones are unaffected.
    pub(crate) fn set_ranges(&mut self, ranges: Vec<Range>) {
        self.ranges = ranges;
    }

    /// Records the addresses that a pod already has.
    pub(crate) fn reserve(&mut self, pod: &str, addresses: PodAddresses) {
        self.insert(pod, addresses);
        self.last = self.last.max(Some(addresses.ipv4));
    }

    /// Continues the search after an allocation of an earlier process.
    pub(crate) fn continue_after(&mut self, address: Ipv4Addr) {
        self.last = Some(address);
    }

    /// Returns the most recent allocation.
    pub(crate) fn last(&self) -> Option<Ipv4Addr> {
        self.last
    }

    fn insert(&mut self, pod: &str, addresses: PodAddresses) {
        self.used.extend(addresses.all());
        self.by_pod.insert(pod.to_owned(), addresses);
    }

    /// The addresses of a pod, if it has any.
    pub(crate) fn get(&self, pod: &str) -> Option<PodAddresses> {
        self.by_pod.get(pod).copied()
    }

    /// Returns the pods that have an address.
    pub(crate) fn pods(&self) -> impl Iterator<Item = &str> {
        self.by_pod.keys().map(String::as_str)
    }

    /// Returns the pod's addresses, allocating those that it lacks. `None` if the range is exhausted or not set.
    ///
    /// The `endpoints` of Services are taken last. After a reboot or a restore, they still lead to other pods' addresses.
    pub(crate) fn allocate(&mut self, pod: &str, endpoints: &HashSet<IpAddr>) -> Option<PodAddresses> {
        if let Some(mut addresses) = self.get(pod) {
            let is_free = |address: &IpAddr| !self.used.contains(address);
            addresses.ipv6 = addresses.ipv6.or_else(|| self.counterpart(addresses.ipv4).filter(is_free));
            self.insert(pod, addresses);
            return Some(addresses);
        }
        let (first, last) = bounds(IpFamily::V4.find_range(self.ranges.iter().copied())?)?;
        let count = last - first + 1;
        let start = match self.last.map(u32::from) {
            Some(previous) if (first..last).contains(&previous) => previous + 1,
            Some(_) => first,
            // The position was lost with the disk. Pods that are newer than the restored endpoints follow those.
            None => {
                let known = endpoints.iter().filter_map(|address| ipv4(*address)).map(u32::from);
                known.filter(|address| (first..=last).contains(address)).max().map_or(first, |it| it + count / 2)
            }
        };
        let mut free = (0..count)
            .map(|step| Ipv4Addr::from(first + (start - first + step) % count))
            .map(|ipv4| PodAddresses { ipv4, ipv6: self.counterpart(ipv4) })
            .filter(|addresses| addresses.all().all(|address| !self.used.contains(&address)));
        let is_unknown = |addresses: &PodAddresses| addresses.all().all(|address| !endpoints.contains(&address));
        let addresses = free.clone().find(is_unknown).or_else(|| free.next())?;
        self.insert(pod, addresses);
        self.last = Some(addresses.ipv4);
        Some(addresses)
    }

    /// The IPv6 address that goes with an IPv4 one.
    fn counterpart(&self, address: Ipv4Addr) -> Option<IpAddr> {
        let [first, second] = self.ranges[..] else { return None };
        let offset = in_range(first, address).then(|| to_number(address.into()) - to_number(first_address(first)))?;
        nth_address(second, offset)
    }

    /// Frees a pod's addresses.
    pub(crate) fn release(&mut self, pod: &str) {
        for address in self.by_pod.remove(pod).into_iter().flat_map(PodAddresses::all) {
            self.used.remove(&address);
        }
    }
}

/// The gateway address of a node's pod CIDR, which the node uses to talk to remote pods. `None` if the range is too
/// small to hold a pod.
pub(crate) fn gateway(range: Range) -> Option<IpAddr> {
    nth_address(range, 3).and(nth_address(range, 1))
}

/// Returns the first and last pod address of an IPv4 range, excluding the network, gateway and broadcast addresses.
fn bounds(range: Range) -> Option<(u32, u32)> {
    Some((ipv4(gateway(range)?)?.to_bits() + 1, ipv4(last_address(range))?.to_bits() - 1))
}

/// The pod CIDR of a family, without host bits. `None` also if it is too small to hold a pod.
pub(crate) fn pod_range(node: &Node, family: IpFamily) -> Option<Range> {
    let spec = node.spec.as_ref()?;
    let ranges = spec.pod_cidr.iter().chain(spec.pod_cidrs.iter().flatten()).filter_map(|cidr| parse_range(cidr));
    family.find_range(ranges.filter(|range| gateway(*range).is_some()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn addresses(prefix: u8) -> IpAllocator {
        let mut addresses = IpAllocator::default();
        addresses.set_ranges(vec![(Ipv4Addr::new(10, 42, 0, 0).into(), prefix)]);
        addresses
    }

    #[test]
    fn the_address_of_an_endpoint_is_taken_last() {
        let mut addresses = addresses(29);
        let endpoints = [2, 3, 5].map(|host| IpAddr::from([10, 42, 0, host])).into();
        let taken = ["a", "b", "c"].map(|pod| addresses.allocate(pod, &endpoints).unwrap().ipv4.octets()[3]);
        assert_eq!(taken, [4, 6, 2]);
    }

    #[test]
    fn without_a_position_the_search_starts_half_a_range_after_the_endpoints() {
        let first = |endpoints: &[[u8; 4]]| {
            let endpoints = endpoints.iter().copied().map(IpAddr::from).collect();
            addresses(24).allocate("a", &endpoints).unwrap().ipv4.octets()[3]
        };
        assert_eq!(first(&[[10, 42, 0, 3], [10, 42, 0, 5], [10, 42, 1, 9]]), 131);
        assert_eq!(first(&[[10, 42, 0, 250]]), 123);
        assert_eq!(first(&[[10, 42, 1, 9]]), 2);
    }

    #[test]
    fn allocation_is_round_robin() {
        let mut addresses = addresses(29); // .2 to .6
        let mut take = |pod: &str| addresses.allocate(pod, &HashSet::new()).map(|address| address.ipv4.octets()[3]);
        assert_eq!((take("a"), take("b"), take("a")), (Some(2), Some(3), Some(2)));
        addresses.release("a");
        let mut take = |pod: &str| addresses.allocate(pod, &HashSet::new()).map(|address| address.ipv4.octets()[3]);
        assert_eq!((take("c"), take("d"), take("e"), take("f"), take("g")), (Some(4), Some(5), Some(6), Some(2), None));
    }

    #[test]
    fn without_a_range_there_is_no_address() {
        assert_eq!(IpAllocator::default().allocate("a", &HashSet::new()), None);
        assert_eq!(addresses(31).allocate("a", &HashSet::new()), None);
    }

    #[test]
    fn a_pod_gains_the_second_family_and_shares_no_address_with_one_of_an_earlier_range() {
        let ranges = |first| [first, "fd00:42:0:7::/64"].map(|it| crate::family::parse_range(it).unwrap()).into();
        let take = |addresses: &mut IpAllocator, pod| {
            format!("{:?}", Vec::from_iter(addresses.allocate(pod, &HashSet::new()).unwrap().all()))
        };
        let mut addresses = addresses(24);
        assert_eq!(take(&mut addresses, "a"), "[10.42.0.2]");
        addresses.set_ranges(ranges("10.42.0.0/24"));
        assert_eq!(take(&mut addresses, "a"), "[10.42.0.2, fd00:42:0:7::2]");
        addresses.set_ranges(ranges("10.42.9.0/24"));
        assert_eq!(take(&mut addresses, "b"), "[10.42.9.3, fd00:42:0:7::3]");
    }

    proptest! {
        #[test]
        fn two_pods_never_share_an_address(steps in proptest::collection::vec((0u8..20, any::<bool>()), 0..200)) {
            let mut addresses = addresses(28);
            for (pod, take) in steps {
                let pod = pod.to_string();
                if take {
                    if let Some(address) = addresses.allocate(&pod, &HashSet::new()) {
                        prop_assert!((2..=14).contains(&address.ipv4.octets()[3]));
                    } else {
                        prop_assert_eq!(addresses.by_pod.len(), 13);
                    }
                } else {
                    addresses.release(&pod);
                }
                let given: HashSet<_> = addresses.by_pod.values().flat_map(|it| it.all()).collect();
                prop_assert_eq!(given.len(), addresses.by_pod.len());
                prop_assert_eq!(&given, &addresses.used);
            }
        }
    }
}
