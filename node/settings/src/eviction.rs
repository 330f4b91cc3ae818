//! Eviction signals and thresholds, and image garbage collection thresholds.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use corten_api::quantity::Quantity;
use corten_base::duration::parse_option;

/// Resources that can come under pressure, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Bytes of memory.
    Memory,
    /// Bytes of the file system that holds images, containers and volumes.
    Disk,
    /// Inodes of that file system.
    Inodes,
    /// Processes and threads.
    Processes,
}

impl Resource {
    /// Returns the resource name used in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "ephemeral-storage",
            Self::Inodes => "inodes",
            Self::Processes => "pids",
        }
    }
}

/// Eviction signal, with its upstream name. Two signals may refer to the same resource: most nodes have a single file
/// system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Signal {
    /// The resource that it measures.
    pub resource: Resource,
    /// Its name in thresholds and messages.
    pub name: &'static str,
}

impl Signal {
    const MEMORY: Self = Self { resource: Resource::Memory, name: "memory.available" };
    const DISK: Self = Self { resource: Resource::Disk, name: "nodefs.available" };
    const INODES: Self = Self { resource: Resource::Inodes, name: "nodefs.inodesFree" };
    const PROCESSES: Self = Self { resource: Resource::Processes, name: "pid.available" };
    const ALL: [Self; 6] = [
        Self::MEMORY,
        Self::DISK,
        Self { resource: Resource::Disk, name: "imagefs.available" },
        Self::INODES,
        Self { resource: Resource::Inodes, name: "imagefs.inodesFree" },
        Self::PROCESSES,
    ];
}

impl Signal {
    /// Returns whether the signal refers to the image file system, which may differ from the node file system.
    pub fn is_imagefs(self) -> bool {
        self.name.starts_with("imagefs")
    }
}

impl FromStr for Signal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|signal| signal.name == text.trim()).ok_or_else(|| {
            let names = Self::ALL.map(|signal| signal.name);
            format!("unknown eviction signal {text:?}; supported signals: {}", names.join(", "))
        })
    }
}

/// An absolute quantity or a percentage of capacity.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Amount {
    /// Bytes, inodes or processes.
    Fixed(u64),
    /// A percentage capped at `max`, because a percentage of a large disk is more than is needed.
    Percent {
        /// Percentage of capacity.
        percent: f64,
        /// Upper bound on the resulting quantity.
        max: u64,
    },
}

impl Amount {
    /// Returns a percentage without a cap.
    pub const fn percent(percent: f64) -> Self {
        Self::Percent { percent, max: u64::MAX }
    }

    /// Returns the absolute quantity for the given capacity.
    pub fn resolve(self, capacity: u64) -> u64 {
        match self {
            Self::Fixed(amount) => amount,
            Self::Percent { percent, max } => ((capacity as f64 * percent / 100.0) as u64).min(max),
        }
    }
}

impl FromStr for Amount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(percent) = text.strip_suffix('%') {
            let percent = percent.parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent));
            return percent
                .map(Self::percent)
                .ok_or_else(|| format!("invalid percentage {text:?}: expected a value such as 10%"));
        }
        let amount = Quantity::from_str(text).map_err(|error| format!("{text:?}: {error}"))?;
        u64::try_from(amount.units()).map(Self::Fixed).map_err(|_| format!("{text:?} must not be negative"))
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(amount) => write!(f, "{amount}"),
            Self::Percent { percent, .. } => write!(f, "{percent}%"),
        }
    }
}

/// Eviction threshold, such as `memory.available<100Mi`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Threshold {
    /// Signal to monitor.
    pub signal: Signal,
    /// Minimum amount that must be available.
    pub min_available: Amount,
}

/// Parses a threshold. As upstream, an empty string, 0% and 100% disable it.
///
/// # Errors
/// If the syntax, signal or amount is invalid.
pub fn parse_threshold(text: &str) -> Result<Option<Threshold>, String> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    let parts = text.split_once('<').ok_or("expected SIGNAL<AMOUNT, such as memory.available<100Mi")?;
    let threshold = Threshold { signal: parts.0.parse()?, min_available: parts.1.parse()? };
    match threshold.min_available {
        Amount::Fixed(0) => Err(format!("{text:?}: the amount must be positive")),
        Amount::Percent { percent, .. } if percent <= 0.0 || percent >= 100.0 => Ok(None),
        _ => Ok(Some(threshold)),
    }
}

/// Node-pressure eviction settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Eviction {
    /// Hard thresholds, which evict immediately.
    pub hard: Vec<Threshold>,
    /// Soft thresholds with their grace periods.
    pub soft: Vec<(Threshold, Duration)>,
    /// Maximum termination grace period for soft evictions; `None` uses each pod's own.
    pub max_pod_grace: Option<Duration>,
    /// Amount to reclaim beyond the threshold.
    pub minimum_reclaim: BTreeMap<Signal, Amount>,
    /// Time before a pressure condition is cleared. Prevents pods from being scheduled back immediately.
    pub transition: Duration,
}

impl Default for Eviction {
    fn default() -> Self {
        let threshold = |signal, min_available| Threshold { signal, min_available };
        Self {
            hard: vec![
                threshold(Signal::MEMORY, Amount::Fixed(100 << 20)),
                threshold(Signal::DISK, Amount::Percent { percent: 10.0, max: 2 << 30 }),
                threshold(Signal::INODES, Amount::percent(5.0)),
                threshold(Signal::PROCESSES, Amount::percent(5.0)),
            ],
            soft: Vec::new(),
            max_pod_grace: Some(Duration::ZERO),
            minimum_reclaim: BTreeMap::new(),
            transition: Duration::from_secs(300),
        }
    }
}

impl Eviction {
    /// Returns the free bytes below which a disk of this capacity is under pressure.
    #[must_use]
    pub fn min_free_bytes(&self, capacity: u64) -> u64 {
        self.highest_threshold(Resource::Disk, capacity)
    }

    /// Like [`Self::min_free_bytes`], for inodes.
    #[must_use]
    pub fn min_free_inodes(&self, capacity: u64) -> u64 {
        self.highest_threshold(Resource::Inodes, capacity)
    }

    fn highest_threshold(&self, resource: Resource, capacity: u64) -> u64 {
        let all = self.hard.iter().chain(self.soft.iter().map(|(threshold, _)| threshold));
        let matching = all.filter(|threshold| threshold.signal.resource == resource);
        matching.map(|threshold| threshold.min_available.resolve(capacity)).max().unwrap_or(0)
    }
}

/// Pairs each soft threshold with its grace period.
///
/// # Errors
/// If a threshold has no grace period.
pub fn soft_thresholds(
    thresholds: &[Threshold],
    graces: &BTreeMap<Signal, Duration>,
) -> Result<Vec<(Threshold, Duration)>, String> {
    let with_grace = |threshold: &Threshold| {
        let (name, grace) = (threshold.signal.name, graces.get(&threshold.signal).copied());
        let missing =
            || format!("--eviction-soft threshold {name} requires a grace period: set --eviction-soft-grace-period");
        Ok((*threshold, grace.ok_or_else(missing)?))
    };
    thresholds.iter().map(with_grace).collect()
}

fn parse_signal_value(text: &str) -> Result<(Signal, &str), String> {
    let (signal, value) = text.split_once('=').ok_or("expected SIGNAL=VALUE, such as memory.available=…")?;
    Ok((signal.parse()?, value))
}

/// Parses the grace period of a soft threshold, such as `memory.available=1m30s`.
///
/// # Errors
/// If the syntax, signal or duration is invalid.
pub fn parse_grace_period(text: &str) -> Result<(Signal, Duration), String> {
    let (signal, value) = parse_signal_value(text)?;
    Ok((signal, parse_option(value)?))
}

/// Parses a minimum reclaim, such as `nodefs.available=500Mi`.
///
/// # Errors
/// If the syntax, signal or amount is invalid.
pub fn parse_minimum_reclaim(text: &str) -> Result<(Signal, Amount), String> {
    let (signal, value) = parse_signal_value(text)?;
    Ok((signal, value.parse()?))
}

/// Image garbage collection policy.
#[derive(Clone, Debug, PartialEq)]
pub struct ImageGcPolicy {
    /// Unused images are removed when free disk space falls below this.
    pub min_free: Amount,
    /// Free space at which garbage collection stops.
    pub target_free: Amount,
    /// Minimum age of an image before removal: a freshly pulled image is about to be used.
    pub min_age: Duration,
}

impl Default for ImageGcPolicy {
    fn default() -> Self {
        Self {
            min_free: Amount::Percent { percent: 15.0, max: 5 << 30 },
            target_free: Amount::Percent { percent: 20.0, max: 8 << 30 },
            min_age: Duration::from_secs(120),
        }
    }
}

impl ImageGcPolicy {
    /// Applies upstream's high and low thresholds, in percent of disk usage. Setting either removes the default caps
    /// for large disks.
    #[must_use]
    pub fn with_thresholds(self, high: Option<u8>, low: Option<u8>) -> Self {
        if high.or(low).is_none() {
            return self;
        }
        let free = |used: u8| Amount::percent(f64::from(100_u8.saturating_sub(used)));
        Self { min_free: free(high.unwrap_or(85)), target_free: free(low.unwrap_or(80)), ..self }
    }

    /// Returns the high and low thresholds, in percent of disk usage.
    pub fn thresholds(&self) -> (f64, f64) {
        let used = |free: Amount| match free {
            Amount::Percent { percent, .. } => 100.0 - percent,
            Amount::Fixed(_) => 100.0,
        };
        (used(self.min_free), used(self.target_free))
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let (high, low) = self.thresholds();
        if low >= high {
            return Err(format!("--image-gc-low-threshold {low} must be less than --image-gc-high-threshold {high}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_parsed() {
        let expected = |signal, min_available| Ok(Some(Threshold { signal, min_available }));
        assert_eq!(parse_threshold("memory.available<100Mi"), expected(Signal::MEMORY, Amount::Fixed(100 << 20)));
        assert_eq!(parse_threshold("nodefs.available < 10%"), expected(Signal::DISK, Amount::percent(10.0)));
        assert_eq!(parse_threshold("nodefs.inodesFree<0.5%"), expected(Signal::INODES, Amount::percent(0.5)));
        for none in ["", " ", "nodefs.available<0%", "memory.available<100%"] {
            assert_eq!(parse_threshold(none), Ok(None), "{none:?}");
        }
        for (text, expected) in [
            ("memory.available", "such as"),
            ("memory.available=1Gi", "such as"),
            ("memory<1Gi", "unknown eviction signal"),
            ("memory.available<0", "must be positive"),
            ("memory.available<-1Gi", "must not be negative"),
            ("memory.available<101%", "invalid percentage"),
            ("memory.available<NaN%", "invalid percentage"),
            ("memory.available<much", "\"much\""),
        ] {
            let message = parse_threshold(text).expect_err("it is wrong");
            assert!(message.contains(expected), "{text:?}: {message}");
        }
    }

    #[test]
    fn soft_thresholds_require_grace_periods() {
        // The last two signals share a file system but must keep separate grace periods.
        let thresholds = ["memory.available<1Gi", "nodefs.available<20%", "imagefs.available<30%"]
            .map(|text| parse_threshold(text).expect("it is right").expect("a threshold"));
        let times = |texts: &[&str]| texts.iter().map(|text| parse_grace_period(text).expect("a time")).collect();
        let graces =
            times(&["memory.available=1m30s", "imagefs.available=3s", "nodefs.available=2s", "pid.available=0"]);
        let all = soft_thresholds(&thresholds, &graces).expect("each has its time");
        assert_eq!(all.iter().map(|(_, grace)| grace.as_secs()).collect::<Vec<_>>(), [90, 2, 3]);
        assert!(
            soft_thresholds(&thresholds, &times(&["nodefs.available=1s"]))
                .is_err_and(|why| why.contains("requires a grace period"))
        );
        assert!(parse_grace_period("memory.available").is_err() && parse_grace_period("memory.available=1").is_err());
        assert_eq!(parse_minimum_reclaim("nodefs.available=5%"), Ok((Signal::DISK, Amount::percent(5.0))));
        assert_eq!(parse_minimum_reclaim("nodefs.available=0"), Ok((Signal::DISK, Amount::Fixed(0))));
    }

    #[test]
    fn image_gc_thresholds_are_validated_and_uncapped() {
        let check = |high, low| ImageGcPolicy::default().with_thresholds(high, low).check();
        assert_eq!((check(None, None), check(Some(90), None), check(Some(90), Some(50))), (Ok(()), Ok(()), Ok(())));
        let message = "--image-gc-low-threshold 80 must be less than --image-gc-high-threshold 70";
        assert_eq!(check(Some(70), None), Err(message.to_owned()));
        // Explicit thresholds are not capped, even on a disk where the default 5 GiB cap would apply.
        for (high, low) in [(Some(85), None), (None, Some(80))] {
            let images = ImageGcPolicy::default().with_thresholds(high, low);
            assert_eq!(
                (images.min_free.resolve(1 << 40), images.target_free.resolve(1 << 40)),
                ((1 << 40) * 15 / 100, (1 << 40) / 5)
            );
        }
    }
}
