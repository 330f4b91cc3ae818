//! Faults that the network cannot or may not repair.

use std::time::Duration;

use tokio::sync::watch;

/// The time after which a loop that has failed tries again.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) const UNENCRYPTED: &str = "OverlayUnencrypted";
pub(crate) const ADDRESS_OVERLAP: &str = "NodeAddressOverlap";
pub(crate) const NO_IPV6: &str = "IPv6Unavailable";
pub(crate) const NO_IPV6_TO_PEER: &str = "PeerUnreachableOverIPv6";

/// A fault that keeps pods from resolving names or reaching Services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// A CamelCase identifier, as in a node condition.
    pub reason: &'static str,
    /// Description of the fault.
    pub message: String,
    /// The action that fixes it.
    pub remedy: String,
}

impl Problem {
    /// Whether pods reach each other in spite of it.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        [UNENCRYPTED, ADDRESS_OVERLAP, NO_IPV6, NO_IPV6_TO_PEER].contains(&self.reason)
    }
}

/// A reconcile loop that reports problems.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Host,
    Rules,
    Firewall,
    Dns,
    Overlay,
    Policy,
    LoadBalancer,
    /// Must be last: it waits for the others.
    Probe,
}

/// The latest report of each loop.
#[derive(Default)]
pub(crate) struct Problems {
    /// `None` before a source's first report.
    by_source: watch::Sender<[Option<Vec<Problem>>; Source::Probe as usize + 1]>,
    all: watch::Sender<Vec<Problem>>,
}

impl Problems {
    /// Replaces the problems of one source. Subscribers log the new ones.
    pub(crate) fn report(&self, source: Source, problems: impl IntoIterator<Item = Problem>) {
        let problems: Vec<Problem> = problems.into_iter().collect();
        self.by_source.send_if_modified(|by_source| {
            let before = by_source[source as usize].replace(problems.clone());
            let known = before.as_deref().unwrap_or_default();
            for resolved in known.iter().filter(|old| problems.iter().all(|new| new.reason != old.reason)) {
                tracing::info!(reason = resolved.reason, "network problem resolved");
            }
            if known != problems {
                self.all.send_replace(by_source.iter().flatten().flatten().cloned().collect());
            }
            before != Some(problems)
        });
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Vec<Problem>> {
        self.all.subscribe()
    }

    /// Returns once every source has reported.
    pub(crate) async fn complete(&self) {
        let _ = self.by_source.subscribe().wait_for(|all| all.iter().all(Option::is_some)).await; // `self` is the sender
    }

    /// Waits for the first report of every source but the probe, and returns whether all of them are free of problems.
    /// Those of the overlay do not count: they leave the traffic within the node intact.
    pub(crate) async fn loops_are_healthy(&self) -> bool {
        let (mut reports, loops) = (self.by_source.subscribe(), ..Source::Probe as usize);
        let reports = reports.wait_for(|all| all[loops].iter().all(Option::is_some)).await;
        reports.is_ok_and(|all| {
            let mut local = all[loops].iter().enumerate().filter(|(source, _)| *source != Source::Overlay as usize);
            local.all(|(_, problems)| problems.as_ref().is_none_or(Vec::is_empty))
        })
    }
}
