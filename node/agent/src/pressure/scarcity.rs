//! Evaluation of eviction thresholds. Pure.
//!
//! Behaviour: thresholds of pkg/kubelet/eviction/helpers.go of Kubernetes v1.36. Image garbage collection runs before
//! the disk gets this full.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_base::Timestamp;

use crate::ports::{FileSystem, MachineUsage};
use crate::settings::{Eviction, Resource, Signal, Threshold};

/// A threshold that is met and requires an eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    pub(crate) of: Resource,
    pub(crate) available: u64,
    pub(crate) least: u64,
    /// Grace period for the evicted pod; `None` uses the pod's own.
    pub(crate) grace: Option<Duration>,
}

/// Returns the capacity and available amount for a signal. The capacity is 0 if the machine does not report it.
fn left(usage: &MachineUsage, signal: Signal) -> (u64, u64) {
    let (whole, disk) = (&usage.whole, if signal.is_of_images() { images_disk(usage) } else { &usage.disk });
    match signal.of {
        Resource::Memory => {
            let left = usage.memory.saturating_sub(whole.working_set);
            (usage.memory, left.min(usage.left_for_pods.unwrap_or(u64::MAX)))
        }
        Resource::Disk => (disk.size, disk.available),
        Resource::Inodes => (disk.inodes, disk.free_inodes),
        Resource::Processes => (usage.processes, usage.processes.saturating_sub(whole.processes)),
    }
}

/// Returns the image file system.
pub(super) fn images_disk(usage: &MachineUsage) -> &FileSystem {
    usage.images.as_ref().unwrap_or(&usage.disk)
}

/// The node's pressure conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pressure {
    pub(crate) memory: bool,
    pub(crate) disk: bool,
    pub(crate) processes: bool,
}

/// Minimum grace period of an eviction; one second, as upstream.
const AT_ONCE: Duration = Duration::from_secs(1);

/// Threshold observations from earlier passes.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// When each threshold was first crossed, and whether its grace period has elapsed. Keyed by index: hard thresholds
    /// first, then soft ones.
    crossed: BTreeMap<usize, (Timestamp, bool)>,
    /// When each resource was last under pressure.
    short: BTreeMap<Resource, Timestamp>,
}

impl History {
    /// Records the current usage. Returns the node conditions and the shortages that require eviction, most urgent
    /// first.
    pub(crate) fn note(
        &mut self,
        usage: &MachineUsage,
        eviction: &Eviction,
        now: Timestamp,
    ) -> (Pressure, Vec<Shortage>) {
        let hard = eviction.hard.iter().map(|own| (*own, Duration::ZERO, Some(AT_ONCE)));
        let grace = eviction.max_pod_grace.map(|grace| grace.max(AT_ONCE));
        let soft = eviction.soft.iter().map(|(own, patience)| (*own, *patience, grace));
        let mut shortages = Vec::new();
        for (place, (threshold, patience, grace)) in hard.chain(soft).enumerate() {
            let of = threshold.signal.of;
            let (size, available) = left(usage, threshold.signal);
            let known = self.crossed.get(&place).copied();
            let wanted = match known {
                // Once evictions have started, the minimum reclaim applies too.
                Some((_, true)) => with_reclaim(&threshold, eviction, size),
                _ => threshold.least.of(size),
            };
            if size == 0 || available >= wanted {
                self.crossed.remove(&place);
                continue;
            }
            self.short.insert(of, now);
            let since = known.map_or(now, |(since, _)| since);
            let is_over = elapsed(since, now) >= patience;
            self.crossed.insert(place, (since, is_over));
            if is_over {
                shortages.push(Shortage { of, available, least: wanted, grace });
            }
        }
        // For the same resource, the stricter threshold comes first.
        shortages.sort_by_key(|shortage| (shortage.of, shortage.grace.unwrap_or(Duration::MAX)));
        self.short.retain(|_, last| elapsed(*last, now) < eviction.transition || *last == now);
        let is_short = |resource| self.short.contains_key(&resource);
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
    let more = eviction.minimum_reclaim.get(&threshold.signal).map_or(0, |more| more.of(size));
    threshold.least.of(size).saturating_add(more)
}

/// Returns how many bytes must be freed on the image file system to avoid evictions.
pub(super) fn missing(usage: &MachineUsage, eviction: &Eviction) -> u64 {
    let &FileSystem { size, available, .. } = images_disk(usage);
    let counts = |signal: Signal| signal.of == Resource::Disk && (signal.is_of_images() || usage.images.is_none());
    let thresholds = eviction.hard.iter().chain(eviction.soft.iter().map(|(own, _)| own));
    let crossed = thresholds.filter(|own| counts(own.signal) && available < own.least.of(size));
    crossed.map(|own| with_reclaim(own, eviction, size) - available).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::Usage;
    use crate::settings::{reclaim, threshold};

    const MIB: u64 = 1 << 20;

    fn usage(free_memory: u64, free_disk: u64, free_inodes: u64, processes: u64) -> MachineUsage {
        MachineUsage {
            whole: Usage { working_set: 8 << 30, processes, ..Usage::default() },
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
    fn short(history: &mut History, usage: &MachineUsage, eviction: &Eviction, second: i64) -> String {
        let (_, shortages) = history.note(usage, eviction, at(second));
        shortages.iter().map(|own| own.of.name()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn what_falls_below_its_threshold_is_short() {
        let short = |usage: &MachineUsage| short(&mut History::default(), usage, &Eviction::default(), 0);
        assert_eq!(short(&usage(100, 100, 50, 950)), "");
        assert_eq!(short(&usage(99, 100, 50, 950)), "memory");
        assert_eq!(short(&usage(100, 99, 49, 951)), "ephemeral-storage inodes pids");
        assert_eq!(short(&MachineUsage::default()), "", "nothing is known");
    }

    #[test]
    fn what_pods_have_together_and_the_disk_of_images_count_as_well() {
        let short = |usage: &MachineUsage, eviction: &Eviction| short(&mut History::default(), usage, eviction, 0);
        let roomy = usage(4096, 999, 999, 0);
        let capped = MachineUsage { left_for_pods: Some(99 * MIB), ..roomy.clone() };
        assert_eq!(short(&capped, &Eviction::default()), "memory");
        let full = FileSystem { size: 1000, available: 99, ..FileSystem::default() };
        let apart = MachineUsage { images: Some(full), ..roomy };
        assert_eq!(short(&apart, &Eviction::default()), "", "imagefs is not nodefs");
        let threshold = threshold("imagefs.available<15%").expect("it is right").expect("a threshold");
        let eviction = Eviction { hard: vec![threshold], ..Eviction::default() };
        assert_eq!((short(&apart, &eviction), missing(&apart, &eviction)), ("ephemeral-storage".to_owned(), 51));
    }

    #[test]
    fn a_condition_holds_for_a_while() {
        let (mut history, eviction) = (History::default(), Eviction::default());
        let mut pressure = |usage: &MachineUsage, second| history.note(usage, &eviction, at(second)).0;
        let both = Pressure { memory: true, disk: true, processes: false };
        assert_eq!(pressure(&usage(0, 0, 50, 0), 0), both);
        assert_eq!(pressure(&usage(0, 100, 50, 0), 10), both);
        assert_eq!(pressure(&usage(100, 100, 50, 0), 300), Pressure { memory: true, ..Pressure::default() });
        assert_eq!(pressure(&usage(100, 100, 50, 0), 310), Pressure::default());
    }

    #[test]
    fn a_soft_threshold_counts_when_it_has_been_crossed_for_its_time() {
        let mut eviction = Eviction { max_pod_grace: Some(Duration::from_secs(20)), ..soft() };
        let (mut history, low, fine) = (History::default(), usage(400, 999, 999, 0), usage(500, 999, 999, 0));
        for (usage, second, wanted) in
            [(&low, 0, ""), (&low, 59, ""), (&fine, 60, ""), (&low, 70, ""), (&low, 130, "memory")]
        {
            assert_eq!(short(&mut history, usage, &eviction, second), wanted, "at {second}");
        }
        let (pressure, shortages) = history.note(&usage(50, 999, 999, 0), &eviction, at(140));
        assert!(pressure.memory);
        let graces = |shortages: &[Shortage]| shortages.iter().map(|own| own.grace).collect::<Vec<_>>();
        let seconds = |seconds| Some(Duration::from_secs(seconds));
        assert_eq!(graces(&shortages), [seconds(1), seconds(20)], "the hard one is more urgent");
        eviction.max_pod_grace = None;
        let (_, shortages) = history.note(&usage(50, 999, 999, 0), &eviction, at(150));
        assert_eq!(graces(&shortages), [seconds(1), None]);
    }

    /// Less than 500 MiB of memory for a minute.
    fn soft() -> Eviction {
        let threshold = threshold("memory.available<500Mi").expect("it is right").expect("a threshold");
        Eviction { soft: vec![(threshold, Duration::from_secs(60))], ..Eviction::default() }
    }

    #[test]
    fn more_is_wanted_only_when_pods_have_had_to_go() {
        let minimum_reclaim = [reclaim("memory.available=100Mi").expect("it is right")].into();
        let (mut history, eviction) = (History::default(), Eviction { minimum_reclaim, ..soft() });
        for (free, second, wanted) in
            [(400, 0, ""), (550, 50, ""), (400, 70, ""), (400, 130, "memory"), (550, 140, "memory"), (600, 150, "")]
        {
            assert_eq!(short(&mut history, &usage(free, 999, 999, 0), &eviction, second), wanted, "at {second}");
        }
    }

    #[test]
    fn more_is_freed_than_the_threshold_if_that_is_wanted() {
        let minimum_reclaim =
            ["memory.available=100Mi", "nodefs.available=50"].map(|text| reclaim(text).expect("it is right")).into();
        let (mut history, eviction) = (History::default(), Eviction { minimum_reclaim, ..Eviction::default() });
        for (free, wanted) in [(150, ""), (99, "memory"), (150, "memory"), (200, ""), (150, "")] {
            assert_eq!(short(&mut history, &usage(free, 999, 999, 0), &eviction, 0), wanted, "{free} MiB");
        }
        assert_eq!([100, 99, 10].map(|free| missing(&usage(0, free, 0, 0), &eviction)), [0, 51, 140]);
    }
}
