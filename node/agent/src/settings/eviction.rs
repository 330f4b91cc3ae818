//! Eviction signals and thresholds, and image garbage collection thresholds.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use corten_api::quantity::Quantity;

use super::duration;

/// Resources that can come under pressure, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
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
    pub(crate) fn name(self) -> &'static str {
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
    pub(crate) of: Resource,
    pub(crate) name: &'static str,
}

impl Signal {
    const MEMORY: Self = Self { of: Resource::Memory, name: "memory.available" };
    const DISK: Self = Self { of: Resource::Disk, name: "nodefs.available" };
    const INODES: Self = Self { of: Resource::Inodes, name: "nodefs.inodesFree" };
    const PROCESSES: Self = Self { of: Resource::Processes, name: "pid.available" };
    const ALL: [Self; 6] = [
        Self::MEMORY,
        Self::DISK,
        Self { of: Resource::Disk, name: "imagefs.available" },
        Self::INODES,
        Self { of: Resource::Inodes, name: "imagefs.inodesFree" },
        Self::PROCESSES,
    ];
}

impl Signal {
    /// Returns whether the signal refers to the image file system, which may differ from the node file system.
    pub(crate) fn is_of_images(self) -> bool {
        self.name.starts_with("imagefs")
    }
}

impl FromStr for Signal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|own| own.name == text.trim()).ok_or_else(|| {
            let names = Self::ALL.map(|own| own.name);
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
    Share {
        /// Percentage of capacity.
        percent: f64,
        /// Upper bound on the resulting quantity.
        most: u64,
    },
}

impl Amount {
    pub(crate) const fn percent(percent: f64) -> Self {
        Self::Share { percent, most: u64::MAX }
    }

    /// Returns the absolute quantity for the given capacity.
    pub(crate) fn of(self, size: u64) -> u64 {
        match self {
            Self::Fixed(amount) => amount,
            Self::Share { percent, most } => ((size as f64 * percent / 100.0) as u64).min(most),
        }
    }
}

impl FromStr for Amount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(percent) = text.strip_suffix('%') {
            let percent = percent.parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent));
            return percent.map(Self::percent).ok_or_else(|| format!("invalid percentage {text:?}: expected a value such as 10%"));
        }
        let amount = Quantity::from_str(text).map_err(|error| format!("{text:?}: {error}"))?;
        u64::try_from(amount.units()).map(Self::Fixed).map_err(|_| format!("{text:?} must not be negative"))
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(amount) => write!(f, "{amount}"),
            Self::Share { percent, .. } => write!(f, "{percent}%"),
        }
    }
}

/// Eviction threshold, such as `memory.available<100Mi`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Threshold {
    /// Signal to monitor.
    pub signal: Signal,
    /// Minimum amount that must be available.
    pub least: Amount,
}

/// Parses a threshold. As upstream, an empty string, 0% and 100% disable it.
///
/// # Errors
/// If the syntax, signal or amount is invalid.
pub fn threshold(text: &str) -> Result<Option<Threshold>, String> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    let parts = text.split_once('<').ok_or("expected SIGNAL<AMOUNT, such as memory.available<100Mi")?;
    let threshold = Threshold { signal: parts.0.parse()?, least: parts.1.parse()? };
    match threshold.least {
        Amount::Fixed(0) => Err(format!("{text:?}: the amount must be positive")),
        Amount::Share { percent, .. } if percent <= 0.0 || percent >= 100.0 => Ok(None),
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
        let threshold = |signal, least| Threshold { signal, least };
        Self {
            hard: vec![
                threshold(Signal::MEMORY, Amount::Fixed(100 << 20)),
                threshold(Signal::DISK, Amount::Share { percent: 10.0, most: 2 << 30 }),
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

/// Pairs each soft threshold with its grace period.
///
/// # Errors
/// If a threshold has no grace period.
pub fn soft(
    thresholds: &[Threshold],
    graces: &BTreeMap<Signal, Duration>,
) -> Result<Vec<(Threshold, Duration)>, String> {
    let with_grace = |own: &Threshold| {
        let (name, grace) = (own.signal.name, graces.get(&own.signal).copied());
        let missing = || format!("--eviction-soft threshold {name} requires a grace period: set --eviction-soft-grace-period");
        Ok((*own, grace.ok_or_else(missing)?))
    };
    thresholds.iter().map(with_grace).collect()
}

fn pair(text: &str) -> Result<(Signal, &str), String> {
    let (signal, value) = text.split_once('=').ok_or("expected SIGNAL=VALUE, such as memory.available=…")?;
    Ok((signal.parse()?, value))
}

/// Parses the grace period of a soft threshold, such as `memory.available=1m30s`.
///
/// # Errors
/// If the syntax, signal or duration is invalid.
pub fn grace(text: &str) -> Result<(Signal, Duration), String> {
    let (signal, value) = pair(text)?;
    Ok((signal, duration(value)?))
}

/// Parses a minimum reclaim, such as `nodefs.available=500Mi`.
///
/// # Errors
/// If the syntax, signal or amount is invalid.
pub fn reclaim(text: &str) -> Result<(Signal, Amount), String> {
    let (signal, value) = pair(text)?;
    Ok((signal, value.parse()?))
}

/// Image garbage collection policy.
#[derive(Clone, Debug, PartialEq)]
pub struct ImageCollection {
    /// Unused images are removed when free disk space falls below this.
    pub least: Amount,
    /// Free space at which garbage collection stops.
    pub aim: Amount,
    /// Minimum age of an image before removal: a freshly pulled image is about to be used.
    pub least_age: Duration,
}

impl Default for ImageCollection {
    fn default() -> Self {
        Self {
            least: Amount::Share { percent: 15.0, most: 5 << 30 },
            aim: Amount::Share { percent: 20.0, most: 8 << 30 },
            least_age: Duration::from_secs(120),
        }
    }
}

impl ImageCollection {
    /// Applies upstream's high and low thresholds, in percent of disk usage. Setting either removes the default caps
    /// for large disks.
    #[must_use]
    pub fn with_thresholds(self, high: Option<u8>, low: Option<u8>) -> Self {
        if high.or(low).is_none() {
            return self;
        }
        let free = |used: u8| Amount::percent(f64::from(100_u8.saturating_sub(used)));
        Self { least: free(high.unwrap_or(85)), aim: free(low.unwrap_or(80)), ..self }
    }

    /// Returns the high and low thresholds, in percent of disk usage.
    pub(crate) fn thresholds(&self) -> (f64, f64) {
        let used = |free: Amount| match free {
            Amount::Share { percent, .. } => 100.0 - percent,
            Amount::Fixed(_) => 100.0,
        };
        (used(self.least), used(self.aim))
    }

    pub(super) fn check(&self) -> Result<(), String> {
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
    fn thresholds_are_read() {
        let wanted = |signal, least| Ok(Some(Threshold { signal, least }));
        assert_eq!(threshold("memory.available<100Mi"), wanted(Signal::MEMORY, Amount::Fixed(100 << 20)));
        assert_eq!(threshold("nodefs.available < 10%"), wanted(Signal::DISK, Amount::percent(10.0)));
        assert_eq!(threshold("nodefs.inodesFree<0.5%"), wanted(Signal::INODES, Amount::percent(0.5)));
        for none in ["", " ", "nodefs.available<0%", "memory.available<100%"] {
            assert_eq!(threshold(none), Ok(None), "{none:?}");
        }
        for (text, wanted) in [
            ("memory.available", "such as"),
            ("memory.available=1Gi", "such as"),
            ("memory<1Gi", "unknown eviction signal"),
            ("memory.available<0", "must be positive"),
            ("memory.available<-1Gi", "must not be negative"),
            ("memory.available<101%", "invalid percentage"),
            ("memory.available<NaN%", "invalid percentage"),
            ("memory.available<much", "\"much\""),
        ] {
            let said = threshold(text).expect_err("it is wrong");
            assert!(said.contains(wanted), "{text:?}: {said}");
        }
    }

    #[test]
    fn a_soft_threshold_has_its_time() {
        // The last two signals share a file system but must keep separate grace periods.
        let thresholds = ["memory.available<1Gi", "nodefs.available<20%", "imagefs.available<30%"]
            .map(|text| threshold(text).expect("it is right").expect("a threshold"));
        let times = |texts: &[&str]| texts.iter().map(|text| grace(text).expect("a time")).collect();
        let graces =
            times(&["memory.available=1m30s", "imagefs.available=3s", "nodefs.available=2s", "pid.available=0"]);
        let all = soft(&thresholds, &graces).expect("each has its time");
        assert_eq!(all.iter().map(|(_, grace)| grace.as_secs()).collect::<Vec<_>>(), [90, 2, 3]);
        assert!(soft(&thresholds, &times(&["nodefs.available=1s"])).is_err_and(|why| why.contains("requires a grace period")));
        assert!(grace("memory.available").is_err() && grace("memory.available=1").is_err());
        assert_eq!(reclaim("nodefs.available=5%"), Ok((Signal::DISK, Amount::percent(5.0))));
        assert_eq!(reclaim("nodefs.available=0"), Ok((Signal::DISK, Amount::Fixed(0))));
    }

    #[test]
    fn images_go_before_the_disk_is_fuller_than_wanted() {
        let of = |high, low| ImageCollection::default().with_thresholds(high, low).check();
        assert_eq!((of(None, None), of(Some(90), None), of(Some(90), Some(50))), (Ok(()), Ok(()), Ok(())));
        let said = "--image-gc-low-threshold 80 must be less than --image-gc-high-threshold 70";
        assert_eq!(of(Some(70), None), Err(said.to_owned()));
        // Explicit thresholds are not capped, even on a disk where the default 5 GiB cap would apply.
        for (high, low) in [(Some(85), None), (None, Some(80))] {
            let images = ImageCollection::default().with_thresholds(high, low);
            assert_eq!((images.least.of(1 << 40), images.aim.of(1 << 40)), ((1 << 40) * 15 / 100, (1 << 40) / 5));
        }
    }
}
