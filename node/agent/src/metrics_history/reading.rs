//! Turns kernel counters into the values of a sample. Performs no I/O.

use std::net::IpAddr;
use std::time::Duration;

use super::segment::Values;
use crate::ports::{DiskIo, Interface, MachineUsage, PodUsage};

/// The counters and gauges of a pod or the node at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub(super) cpu_nanos: u64,
    pub(super) memory: u64,
    /// Bytes received and sent.
    pub(super) network: Option<[u64; 2]>,
    /// Bytes read and written.
    pub(super) disk_io: Option<[u64; 2]>,
    pub(super) disk_used: Option<u64>,
}

impl Reading {
    pub(super) fn of_pod(usage: &PodUsage, disk_used: Option<u64>) -> Self {
        Self {
            cpu_nanos: usage.total.cpu_nanos,
            memory: usage.total.working_set,
            network: traffic(usage.network.iter()),
            disk_io: usage.disk_io.as_deref().map(disk_io),
            disk_used,
        }
    }

    /// Counts only the traffic of `uplinks`, because pod links and the overlay carry the same packets again.
    pub(super) fn of_node(usage: &MachineUsage, uplinks: &[&str]) -> Self {
        Self {
            cpu_nanos: usage.total.cpu_nanos,
            memory: usage.total.working_set,
            network: traffic(usage.network.iter().filter(|interface| uplinks.contains(&interface.name.as_str()))),
            disk_io: (!usage.disk_io.is_empty()).then(|| disk_io(&usage.disk_io)),
            disk_used: (usage.disk.size > 0).then(|| usage.disk.size.saturating_sub(usage.disk.available)),
        }
    }

    /// Returns the gauges, and the rates since an earlier reading. A counter that was reset has no rate.
    pub(super) fn values(&self, earlier: Option<(&Self, Duration)>) -> Values {
        let rate = |counter: &dyn Fn(&Self) -> Option<u64>| {
            let (earlier, elapsed) = earlier?;
            let increase = u128::from(counter(self)?.checked_sub(counter(earlier)?)?);
            u64::try_from((increase * 1000).checked_div(elapsed.as_millis())?).ok()
        };
        [
            rate(&|reading| Some(reading.cpu_nanos / 1000)),
            Some(self.memory),
            rate(&|reading| Some(reading.network?[0])),
            rate(&|reading| Some(reading.network?[1])),
            rate(&|reading| Some(reading.disk_io?[0])),
            rate(&|reading| Some(reading.disk_io?[1])),
            self.disk_used,
        ]
    }
}

/// Returns the interfaces that have a default route or one to the node's own subnet. `routes` is the table of the node
/// IP's family: `/proc/net/route` or `/proc/net/ipv6_route`.
pub(super) fn uplinks(routes: &str, node_ip: IpAddr) -> Vec<&str> {
    let uplinks = routes.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let hex = |at: usize| u128::from_str_radix(fields.get(at)?, 16).ok();
        match node_ip {
            IpAddr::V4(ip) => (u128::from(u32::from_ne_bytes(ip.octets())) & hex(7)? == hex(1)?).then(|| fields[0]),
            IpAddr::V6(ip) => {
                let is_inside = u128::from((ip.to_bits() ^ hex(0)?).leading_zeros()) >= hex(1)?;
                fields.get(9).copied().filter(|interface| is_inside && *interface != "lo")
            }
        }
    });
    uplinks.collect()
}

fn traffic<'a>(interfaces: impl Iterator<Item = &'a Interface>) -> Option<[u64; 2]> {
    interfaces.map(|interface| [interface.received[0], interface.sent[0]]).reduce(add)
}

fn disk_io(disks: &[DiskIo]) -> [u64; 2] {
    disks.iter().filter(|disk| disk.is_physical).map(|disk| [disk.read_bytes, disk.written_bytes]).fold([0; 2], add)
}

fn add(left: [u64; 2], right: [u64; 2]) -> [u64; 2] {
    [left[0].saturating_add(right[0]), left[1].saturating_add(right[1])]
}
