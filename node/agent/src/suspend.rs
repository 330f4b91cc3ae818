//! Graceful stop of all containers for `corten down`.
//!
//! Unlike a node shutdown, this does not fail the pods: the next agent restarts their containers according to their
//! restart policies. Each pod gets its preStop hooks, its stop signals and its full grace period.

use std::time::Duration;

use corten_api::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::api_pod::{grace_of, priority};
use crate::lookup::Lookup;

/// Highest priority of each stage. Critical pods stop last, because others may need them (storage drivers, for
/// example).
const STAGES: [i32; 2] = [1_999_999_999, i32::MAX];
/// Time beyond the longest grace period for killed containers to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Signals pod workers to stop their containers. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Suspension(watch::Sender<Option<i32>>);

impl Suspension {
    /// Changes when a stage begins.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<i32>> {
        self.0.subscribe()
    }

    /// Whether the pod's stage has begun.
    pub(crate) fn includes(&self, pod: &Pod) -> bool {
        self.0.borrow().is_some_and(|highest| priority(pod) <= highest)
    }

    /// Returns when no container runs, or all grace periods have expired.
    pub(crate) async fn run(&self, lookup: &Lookup) {
        let mut changes = lookup.changes();
        for highest in STAGES {
            self.0.send_replace(Some(highest));
            let start = Instant::now();
            while let Some(grace) = self.longest_grace(lookup).await {
                let Some(deadline) = start.checked_add(grace.saturating_add(KILL_TIMEOUT)) else { break };
                if timeout_at(deadline, changes.changed()).await.is_err() {
                    tracing::warn!("some containers are still running after their grace period");
                    break;
                }
            }
        }
    }

    /// The longest grace period among this stage's running pods; `None` if none runs. The runtime is the source,
    /// because a newly started agent may not have adopted its pods yet.
    async fn longest_grace(&self, lookup: &Lookup) -> Option<Duration> {
        let pods =
            lookup.runtime().list().await.inspect_err(|error| tracing::warn!(%error, "cannot list pods")).ok()?;
        let running = pods.iter().filter(|pod| pod.containers.iter().any(|container| container.exit.is_none()));
        let graces = running.filter_map(|pod| match lookup.pod(&pod.namespace, &pod.name) {
            Some(view) => view.pod.spec.as_ref().filter(|_| self.includes(&view.pod)).map(grace_of),
            None => Some(Duration::ZERO),
        });
        graces.max()
    }
}
