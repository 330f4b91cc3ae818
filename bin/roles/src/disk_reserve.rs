//! The disk space that pushes and pulls leave free, so that one namespace's images do not evict the pods of others.

use corten_image::{DiskReserve, DiskSpace};
use corten_node_settings::Eviction;

/// Room for the store, even if eviction is disabled.
const MIN_PUSH_RESERVE_BYTES: u64 = 512 << 20;

/// A quarter more than the eviction thresholds: pods must still be able to unpack images and write logs.
pub(crate) fn for_pushes(eviction: Eviction) -> DiskReserve {
    DiskReserve::new(move |capacity| {
        let reserve = above_thresholds(&eviction, capacity, 4);
        DiskSpace { bytes: reserve.bytes.max(MIN_PUSH_RESERVE_BYTES), ..reserve }
    })
}

/// Just more than the eviction thresholds.
pub(crate) fn for_pulls(eviction: Eviction) -> DiskReserve {
    DiskReserve::new(move |capacity| above_thresholds(&eviction, capacity, 32))
}

fn above_thresholds(eviction: &Eviction, capacity: DiskSpace, margin_divisor: u64) -> DiskSpace {
    let with_margin = |threshold: u64| threshold.saturating_add(threshold / margin_divisor);
    DiskSpace {
        bytes: with_margin(eviction.min_free_bytes(capacity.bytes)),
        inodes: with_margin(eviction.min_free_inodes(capacity.inodes)),
    }
}
