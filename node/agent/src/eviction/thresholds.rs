//! Evaluation of eviction thresholds. Pure.
//!
//! Behaviour: thresholds of pkg/kubelet/eviction/helpers.go of Kubernetes v1.36. Image garbage collection runs before
//! the disk gets this full.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_base::Timestamp;
use corten_node_settings::{Eviction, Resource, Signal, Threshold};

use crate::ports::{FileSystem, MachineUsage};

/// A threshold that is met and requires an eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub(crate) signal: &'static str,
    pub(crate) resource: Resource,
    pub(crate) available: u64,
    pub(crate) threshold: u64,
    /// Grace period for the evicted pod; `None` uses the pod's own.
    pub(crate) grace: Option<Duration>,
}

/// Returns the capacity and available amount for a signal. The capacity is 0 if the machine does not report it.
fn observe(usage: &MachineUsage, signal: Signal) -> (u64, u64) {
    let (total, disk) = (&usage.total, if signal.is_imagefs() { image_fs(usage) } else { &usage.disk });
    match signal.resource {
        Resource::Memory => {
            let left = usage.memory.saturating_sub(total.working_set);
            (usage.memory, left.min(usage.available_to_pods.unwrap_or(u64::MAX)))
        }
        Resource::Disk => (disk.size, disk.available),
        Resource::Inodes => (disk.inodes, disk.free_inodes),
        Resource::Processes => (usage.processes, usage.processes.saturating_sub(total.processes)),
    }
}

/// Returns the image file system.
pub(super) fn image_fs(usage: &MachineUsage) -> &FileSystem {
    usage.images.as_ref().unwrap_or(&usage.disk)
}

/// The node's pressure conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pressure {
    pub(crate) memory: bool,
    pub(crate) disk: bool,
    pub(crate) processes: bool,
}

/// The file system of the data directory, as a monitoring pass has left it.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeFs {
    pub(crate) disk: FileSystem,
    /// The highest eviction thresholds; 0 if there is none.
    pub(crate) min_bytes: u64,
    pub(crate) min_inodes: u64,
    pub(crate) has_pressure: bool,
}

impl NodeFs {
    pub(super) fn new(usage: &MachineUsage, eviction: &Eviction, pressure: Pressure) -> Self {
        let highest = |resource: Resource, size: u64| {
            let applies =
                |signal: Signal| signal.resource == resource && (!signal.is_imagefs() || usage.images.is_none());
            let all = eviction.hard.iter().chain(eviction.soft.iter().map(|(threshold, _)| threshold));
            let own = all.filter(|threshold| applies(threshold.signal));
            own.map(|threshold| threshold.min_available.resolve(size)).max().unwrap_or(0)
        };
        Self {
            disk: usage.disk,
            min_bytes: highest(Resource::Disk, usage.disk.size),
            min_inodes: highest(Resource::Inodes, usage.disk.inodes),
            has_pressure: pressure.disk,
        }
    }

    /// Returns the bytes that can be written before pods are evicted.
    pub(crate) fn headroom(&self) -> u64 {
        self.disk.available.saturating_sub(self.min_bytes)
    }
}

/// Minimum grace period of an eviction; one second, as upstream.
const MIN_EVICTION_GRACE: Duration = Duration::from_secs(1);

/// Threshold observations from earlier passes.
#[derive(Debug, Default)]
pub(crate) struct ThresholdHistory {
    /// When each threshold was first crossed, and whether its grace period has elapsed. Keyed by index: hard thresholds
    /// first, then soft ones.
    crossed: BTreeMap<usize, (Timestamp, bool)>,
    /// When each resource was last under pressure.
    last_pressure: BTreeMap<Resource, Timestamp>,
}

impl ThresholdHistory {
    /// Records the current usage. Returns the node conditions and the shortages that require eviction, most urgent
    /// first.
    pub(crate) fn update(
        &mut self,
        usage: &MachineUsage,
        eviction: &Eviction,
        now: Timestamp,
    ) -> (Pressure, Vec<Shortage>) {
        let hard = eviction.hard.iter().map(|threshold| (*threshold, Duration::ZERO, Some(MIN_EVICTION_GRACE)));
        let grace = eviction.max_pod_grace.map(|grace| grace.max(MIN_EVICTION_GRACE));
        let soft = eviction.soft.iter().map(|(threshold, period)| (*threshold, *period, grace));
        let mut shortages = Vec::new();
        for (index, (threshold, period, grace)) in hard.chain(soft).enumerate() {
            let resource = threshold.signal.resource;
            let (size, available) = observe(usage, threshold.signal);
            let previous = self.crossed.get(&index).copied();
            let required = match previous {
                // Once evictions have started, the minimum reclaim applies too.
                Some((_, true)) => with_reclaim(&threshold, eviction, size),
                _ => threshold.min_available.resolve(size),
            };
            if size == 0 || available >= required {
                self.crossed.remove(&index);
                continue;
            }
            self.last_pressure.insert(resource, now);
            let since = previous.map_or(now, |(since, _)| since);
            let period_elapsed = elapsed(since, now) >= period;
            self.crossed.insert(index, (since, period_elapsed));
            if period_elapsed {
                let signal = threshold.signal.name;
                shortages.push(Shortage { signal, resource, available, threshold: required, grace });
            }
        }
        // For the same resource, the stricter threshold comes first.
        shortages.sort_by_key(|shortage| (shortage.resource, shortage.grace.unwrap_or(Duration::MAX)));
        self.last_pressure.retain(|_, last| elapsed(*last, now) < eviction.transition || *last == now);
        let is_short = |resource| self.last_pressure.contains_key(&resource);
        let pressure = Pressure {
            memory: is_short(Resource::Memory),
            disk: is_short(Resource::Disk) || is_short(Resource::Inodes),
            processes: is_short(Resource::Processes),
        };
        (pressure, shortages)
    }
}

fn elapsed(since: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(since)).unwrap_or_default()
}

/// Returns a threshold plus its minimum reclaim.
fn with_reclaim(threshold: &Threshold, eviction: &Eviction, size: u64) -> u64 {
    let more = eviction.minimum_reclaim.get(&threshold.signal).map_or(0, |more| more.resolve(size));
    threshold.min_available.resolve(size).saturating_add(more)
}

/// Returns how many bytes must be freed on the image file system to avoid evictions.
pub(super) fn bytes_to_reclaim(usage: &MachineUsage, eviction: &Eviction) -> u64 {
    let &FileSystem { size, available, .. } = image_fs(usage);
    let counts = |signal: Signal| signal.resource == Resource::Disk && (signal.is_imagefs() || usage.images.is_none());
    let thresholds = eviction.hard.iter().chain(eviction.soft.iter().map(|(threshold, _)| threshold));
    let crossed =
        thresholds.filter(|threshold| counts(threshold.signal) && available < threshold.min_available.resolve(size));
    crossed.map(|threshold| with_reclaim(threshold, eviction, size) - available).max().unwrap_or(0)
}

/// Returns how many bytes must be freed on the data directory's file system to avoid evictions; the maximum if it is
/// short of inodes.
pub(super) fn nodefs_shortfall(usage: &MachineUsage, eviction: &Eviction) -> u64 {
    let shortfall = |threshold: &Threshold| {
        let (size, available) = observe(usage, threshold.signal);
        let is_nodefs = !threshold.signal.is_imagefs() || usage.images.is_none();
        match threshold.signal.resource {
            _ if !is_nodefs || size == 0 || available >= threshold.min_available.resolve(size) => 0,
            Resource::Disk => with_reclaim(threshold, eviction, size) - available,
            Resource::Inodes => u64::MAX,
            Resource::Memory | Resource::Processes => 0,
        }
    };
    eviction.hard.iter().chain(eviction.soft.iter().map(|(threshold, _)| threshold)).map(shortfall).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::Usage;
    use corten_node_settings::{parse_minimum_reclaim, parse_threshold};

    const MIB: u64 = 1 << 20;

    fn usage(free_memory: u64, free_disk: u64, free_inodes: u64, processes: u64) -> MachineUsage {
        MachineUsage {
            total: Usage { working_set: 8 << 30, processes, ..Usage::default() },
            memory: (8 << 30) + free_memory * MIB,
            processes: 1000,
            disk: FileSystem { size: 1000, available: free_disk, inodes: 1000, free_inodes },
            ..MachineUsage::default()
        }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    /// Returns the resources that require eviction.
    fn short(history: &mut ThresholdHistory, usage: &MachineUsage, eviction: &Eviction, second: i64) -> String {
        let (_, shortages) = history.update(usage, eviction, at(second));
        shortages.iter().map(|shortage| shortage.resource.name()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn resources_below_their_threshold_require_eviction() {
        let short = |usage: &MachineUsage| short(&mut ThresholdHistory::default(), usage, &Eviction::default(), 0);
        assert_eq!(short(&usage(100, 100, 50, 950)), "");
        assert_eq!(short(&usage(99, 100, 50, 950)), "memory");
        assert_eq!(short(&usage(100, 99, 49, 951)), "ephemeral-storage inodes pids");
        assert_eq!(short(&MachineUsage::default()), "", "nothing is known");
    }

    #[test]
    fn pod_memory_limit_and_image_fs_are_considered() {
        let short =
            |usage: &MachineUsage, eviction: &Eviction| short(&mut ThresholdHistory::default(), usage, eviction, 0);
        let roomy = usage(4096, 999, 999, 0);
        let capped = MachineUsage { available_to_pods: Some(99 * MIB), ..roomy.clone() };
        assert_eq!(short(&capped, &Eviction::default()), "memory");
        let full = FileSystem { size: 1000, available: 99, ..FileSystem::default() };
        let apart = MachineUsage { images: Some(full), ..roomy };
        assert_eq!(short(&apart, &Eviction::default()), "", "imagefs is not nodefs");
        let threshold = parse_threshold("imagefs.available<15%").expect("it is right").expect("a threshold");
        let eviction = Eviction { hard: vec![threshold], ..Eviction::default() };
        assert_eq!(
            (short(&apart, &eviction), bytes_to_reclaim(&apart, &eviction)),
            ("ephemeral-storage".to_owned(), 51)
        );
    }

    #[test]
    fn conditions_persist_for_the_transition_period() {
        let (mut history, eviction) = (ThresholdHistory::default(), Eviction::default());
        let mut pressure = |usage: &MachineUsage, second| history.update(usage, &eviction, at(second)).0;
        let both = Pressure { memory: true, disk: true, processes: false };
        assert_eq!(pressure(&usage(0, 0, 50, 0), 0), both);
        assert_eq!(pressure(&usage(0, 100, 50, 0), 10), both);
        assert_eq!(pressure(&usage(100, 100, 50, 0), 300), Pressure { memory: true, ..Pressure::default() });
        assert_eq!(pressure(&usage(100, 100, 50, 0), 310), Pressure::default());
    }

    #[test]
    fn a_soft_threshold_applies_after_its_grace_period() {
        let mut eviction = Eviction { max_pod_grace: Some(Duration::from_secs(20)), ..soft() };
        let (mut history, low, fine) = (ThresholdHistory::default(), usage(400, 999, 999, 0), usage(500, 999, 999, 0));
        for (usage, second, expected) in
            [(&low, 0, ""), (&low, 59, ""), (&fine, 60, ""), (&low, 70, ""), (&low, 130, "memory")]
        {
            assert_eq!(short(&mut history, usage, &eviction, second), expected, "at {second}");
        }
        let (pressure, shortages) = history.update(&usage(50, 999, 999, 0), &eviction, at(140));
        assert!(pressure.memory);
        let graces = |shortages: &[Shortage]| shortages.iter().map(|shortage| shortage.grace).collect::<Vec<_>>();
        let seconds = |seconds| Some(Duration::from_secs(seconds));
        assert_eq!(graces(&shortages), [seconds(1), seconds(20)], "the hard one is more urgent");
        eviction.max_pod_grace = None;
        let (_, shortages) = history.update(&usage(50, 999, 999, 0), &eviction, at(150));
        assert_eq!(graces(&shortages), [seconds(1), None]);
    }

    /// Less than 500 MiB of memory for a minute.
    fn soft() -> Eviction {
        let threshold = parse_threshold("memory.available<500Mi").expect("it is right").expect("a threshold");
        Eviction { soft: vec![(threshold, Duration::from_secs(60))], ..Eviction::default() }
    }

    #[test]
    fn minimum_reclaim_applies_only_after_evictions_start() {
        let minimum_reclaim = [parse_minimum_reclaim("memory.available=100Mi").expect("it is right")].into();
        let (mut history, eviction) = (ThresholdHistory::default(), Eviction { minimum_reclaim, ..soft() });
        for (free, second, expected) in
            [(400, 0, ""), (550, 50, ""), (400, 70, ""), (400, 130, "memory"), (550, 140, "memory"), (600, 150, "")]
        {
            assert_eq!(short(&mut history, &usage(free, 999, 999, 0), &eviction, second), expected, "at {second}");
        }
    }

    #[test]
    fn minimum_reclaim_frees_more_than_the_threshold() {
        let minimum_reclaim = ["memory.available=100Mi", "nodefs.available=50"]
            .map(|text| parse_minimum_reclaim(text).expect("it is right"))
            .into();
        let (mut history, eviction) =
            (ThresholdHistory::default(), Eviction { minimum_reclaim, ..Eviction::default() });
        for (free, expected) in [(150, ""), (99, "memory"), (150, "memory"), (200, ""), (150, "")] {
            assert_eq!(short(&mut history, &usage(free, 999, 999, 0), &eviction, 0), expected, "{free} MiB");
        }
        assert_eq!([100, 99, 10].map(|free| bytes_to_reclaim(&usage(0, free, 0, 0), &eviction)), [0, 51, 140]);
    }
}
