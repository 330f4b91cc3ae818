//! Pod IP allocation (IPAM). In memory only: the state is recovered from the kernel's links.

use std::collections::{HashMap, HashSet};
use std::net::Ipv4Addr;

use crate::Range;

/// Allocator of this node's pod IPs.
#[derive(Debug, Default)]
pub(crate) struct IpAllocator {
    range: Option<Range>,
    by_pod: HashMap<String, Ipv4Addr>,
    used: HashSet<Ipv4Addr>,
    /// The most recent allocation. The search continues after it, so that a released address is not reused immediately.
    last: Option<Ipv4Addr>,
}

impl IpAllocator {
    /// Sets the range for new allocations. Existing ones are unaffected.
    pub(crate) fn set_range(&mut self, range: Range) {
        self.range = Some(range);
    }

    /// Records an address that a pod already has.
    pub(crate) fn reserve(&mut self, pod: &str, address: Ipv4Addr) {
        self.used.insert(address);
        self.by_pod.insert(pod.to_owned(), address);
        self.last = self.last.max(Some(address));
    }

    /// The address of a pod, if it has one.
    pub(crate) fn get(&self, pod: &str) -> Option<Ipv4Addr> {
        self.by_pod.get(pod).copied()
    }

    /// Returns the pods that have an address.
    pub(crate) fn pods(&self) -> impl Iterator<Item = &str> {
        self.by_pod.keys().map(String::as_str)
    }

    /// Returns the pod's address, allocating one if needed. `None` if the range is exhausted or not set.
    pub(crate) fn allocate(&mut self, pod: &str) -> Option<Ipv4Addr> {
        if let Some(address) = self.get(pod) {
            return Some(address);
        }
        let (first, last) = bounds(self.range?)?;
        let count = last - first + 1;
        let start = match self.last.map(u32::from) {
            Some(previous) if (first..last).contains(&previous) => previous + 1,
            _ => first,
        };
        let address = (0..count)
            .map(|step| Ipv4Addr::from(first + (start - first + step) % count))
            .find(|address| !self.used.contains(address))?;
        self.used.insert(address);
        self.by_pod.insert(pod.to_owned(), address);
        self.last = Some(address);
        Some(address)
    }

    /// Frees a pod's address.
    pub(crate) fn release(&mut self, pod: &str) -> Option<Ipv4Addr> {
        let address = self.by_pod.remove(pod)?;
        self.used.remove(&address);
        Some(address)
    }
}

/// The gateway address of a node's pod CIDR, which the node uses to talk to remote pods. `None` if the range is too
/// small to hold a pod.
pub(crate) fn gateway(range: Range) -> Option<Ipv4Addr> {
    bounds(range).map(|(first, _)| Ipv4Addr::from(first - 1))
}

/// The last address of a range.
pub(crate) fn last_address((network, prefix): Range) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(network) | u32::MAX.checked_shr(prefix.into()).unwrap_or(0))
}

/// Returns the first and last pod address, excluding the network, gateway and broadcast addresses.
fn bounds((network, prefix): Range) -> Option<(u32, u32)> {
    let size = 1u64.checked_shl(32 - u32::from(prefix.min(32)))?;
    let network = u64::from(u32::from(network)) & !(size - 1);
    let (first, last) = (network + 2, network + size - 2);
    (size >= 4 && first <= last).then_some((first as u32, last as u32))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn addresses(prefix: u8) -> IpAllocator {
        let mut addresses = IpAllocator::default();
        addresses.set_range((Ipv4Addr::new(10, 42, 0, 0), prefix));
        addresses
    }

    #[test]
    fn allocation_is_round_robin() {
        let mut addresses = addresses(29); // .2 to .6
        let mut take = |pod: &str| addresses.allocate(pod).map(|address| address.octets()[3]);
        assert_eq!((take("a"), take("b"), take("a")), (Some(2), Some(3), Some(2)));
        assert_eq!(addresses.release("a"), Some(Ipv4Addr::new(10, 42, 0, 2)));
        let mut take = |pod: &str| addresses.allocate(pod).map(|address| address.octets()[3]);
        assert_eq!((take("c"), take("d"), take("e"), take("f"), take("g")), (Some(4), Some(5), Some(6), Some(2), None));
    }

    #[test]
    fn without_a_range_there_is_no_address() {
        assert_eq!(IpAllocator::default().allocate("a"), None);
        assert_eq!(addresses(31).allocate("a"), None);
    }

    proptest! {
        #[test]
        fn two_pods_never_share_an_address(steps in proptest::collection::vec((0u8..20, any::<bool>()), 0..200)) {
            let mut addresses = addresses(28);
            for (pod, take) in steps {
                let pod = pod.to_string();
                if take {
                    if let Some(address) = addresses.allocate(&pod) {
                        prop_assert!((2..=14).contains(&address.octets()[3]));
                    } else {
                        prop_assert_eq!(addresses.by_pod.len(), 13);
                    }
                } else {
                    addresses.release(&pod);
                }
                let given: HashSet<_> = addresses.by_pod.values().copied().collect();
                prop_assert_eq!(given.len(), addresses.by_pod.len());
                prop_assert_eq!(&given, &addresses.used);
            }
        }
    }
}
