//! Cluster IP allocation.
//!
//! Behaviour: pkg/registry/core/service/ipallocator of Kubernetes v1.36.

use std::net::IpAddr;

use corten_api::api::core::v1::ServiceSpec;
use corten_api::field::FieldErrors;
use corten_api::status::Status;

use super::families::family_of;
use super::rules::is_headless;
use super::{Services, exhausted};
use crate::kind::Kind;
use crate::{Cidr, Claims};

/// Maximum addresses to probe per range, which bounds the search in IPv6 ranges.
const MAX_PROBES: u64 = 1 << 20;

/// Allocates a cluster IP for each of the Service's families, and checks requested IPs against the service ranges.
pub(super) fn allocate(
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
    name: &str,
    claims: &dyn Claims,
) -> Result<(), Status> {
    if is_headless(spec) {
        spec.cluster_ips = spec.cluster_ip.clone().map(|none| vec![none]);
        return Ok(());
    }
    let old_ips = before.and_then(|before| before.cluster_ips.as_deref()).unwrap_or_default();
    let mut ips = spec.cluster_ips.take().unwrap_or_default();
    // An existing IP may be from a deleted range: only new IPs are checked against the current ranges.
    if ips.len() < spec.ip_families.iter().flatten().count() || ips.iter().any(|ip| !old_ips.contains(ip)) {
        let ranges = claims.service_ranges();
        for ip in ips.iter().filter(|ip| !old_ips.contains(ip)) {
            check_in_range(name, ip, &ranges)?;
        }
        for family in spec.ip_families.iter().flatten().skip(ips.len()) {
            let mut candidates = ranges.iter().filter(|range| family_of(range.0) == family);
            let address = candidates
                .find_map(|range| free_address(*range, claims))
                .ok_or_else(|| exhausted(name, "IP address"))?;
            ips.push(address.to_string());
        }
    }
    spec.cluster_ip = ips.first().cloned();
    spec.cluster_ips = Some(ips);
    Ok(())
}

/// Returns the last allocatable offset in a range; the first is 1. The network address and the IPv4 broadcast address
/// are excluded.
fn last_offset((address, length): Cidr) -> u64 {
    let bits = if address.is_ipv4() { 32 } else { 128 } - u32::from(length);
    let size = 1_u64.checked_shl(bits).unwrap_or(u64::MAX);
    size.saturating_sub(1 + u64::from(address.is_ipv4()))
}

fn address_at(network: IpAddr, offset: u64) -> IpAddr {
    match network {
        IpAddr::V4(network) => {
            IpAddr::from(u32::from(network).wrapping_add(u32::try_from(offset).unwrap_or(0)).to_be_bytes())
        }
        IpAddr::V6(network) => IpAddr::from(u128::from(network).wrapping_add(u128::from(offset)).to_be_bytes()),
    }
}

/// Whether the address is allocatable in the range.
fn is_allocatable(range: Cidr, address: IpAddr) -> bool {
    let offset = match (range.0, address) {
        (IpAddr::V4(network), IpAddr::V4(ip)) => u32::from(ip).checked_sub(u32::from(network)).map(u128::from),
        (IpAddr::V6(network), IpAddr::V6(ip)) => u128::from(ip).checked_sub(u128::from(network)),
        _ => None,
    };
    offset.is_some_and(|offset| (1..=u128::from(last_offset(range))).contains(&offset))
}

fn check_in_range(name: &str, text: &str, ranges: &[Cidr]) -> Result<(), Status> {
    let is_in_range = text.parse().is_ok_and(|ip| ranges.iter().any(|range| is_allocatable(*range, ip)));
    if is_in_range {
        return Ok(());
    }
    let mut errs = FieldErrors::default();
    let shown: Vec<String> = ranges.iter().map(|(network, length)| format!("{network}/{length}")).collect();
    let why = format!(
        "failed to allocate IP {text}: the provided IP ({text}) is not in the valid range. The range of valid IPs is {}",
        shown.join(", ")
    );
    errs.invalid("spec.clusterIPs", [text], why);
    Err(Status::invalid(&Services::NAMES, name, &errs))
}

/// Returns an unallocated address. The lower band of the range is reserved for static allocation, and used only when
/// the rest is full (KEP-3070).
fn free_address(range: Cidr, claims: &dyn Claims) -> Option<IpAddr> {
    let last = last_offset(range);
    let band = if last <= 16 { 0 } else { (last / 16).clamp(16, 256) };
    let pick = |first: u64, count: u64| {
        let start = claims.random(usize::try_from(count).ok().filter(|&count| count > 0)?);
        (0..count.min(MAX_PROBES))
            .map(|step| address_at(range.0, first + (u64::try_from(start).unwrap_or(0) + step) % count))
            .find(|address| claims.is_free(&format!("clusterip/{address}")))
    };
    pick(band + 1, last - band).or_else(|| pick(1, band))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Default)]
    struct FakeClaims(Mutex<HashSet<String>>);

    impl Claims for FakeClaims {
        fn is_free(&self, claim: &str) -> bool {
            self.0.lock().insert(claim.to_owned())
        }

        fn random(&self, bound: usize) -> usize {
            bound / 2
        }

        fn service_ranges(&self) -> Vec<Cidr> {
            Vec::new()
        }

        fn service_families(&self) -> &[&'static str] {
            &["IPv4"]
        }
    }

    #[test]
    fn each_address_is_allocated_once_and_the_static_band_last() {
        for (range, count, last) in [
            (("10.0.0.0", 28), 14, "10.0.0.7"),
            (("10.0.0.0", 26), 62, "10.0.0.8"),
            (("2001:db8::", 124), 15, "2001:db8::7"),
            (("10.0.0.0", 31), 0, ""),
            (("10.0.0.0", 32), 0, ""),
        ] {
            let (taken, range) = (FakeClaims::default(), (range.0.parse().expect("an address"), range.1));
            let allocated: Vec<String> =
                std::iter::from_fn(|| free_address(range, &taken)).map(|address| address.to_string()).collect();
            assert_eq!(allocated.len(), count, "{range:?}");
            assert_eq!(allocated.iter().collect::<HashSet<_>>().len(), count, "{range:?}");
            assert_eq!(allocated.last().map_or("", String::as_str), last, "{range:?}");
            assert!(allocated.iter().all(|ip| check_in_range("a", ip, &[range]).is_ok()), "{range:?}");
        }
    }
}
