//! Leader election when leaders stop, crash, are partitioned or have skewed clocks.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_api::api::coordination::v1::Lease;
use corten_base::{Clock, Timestamp};
use corten_client::Candidate;
use corten_testkit::{Cluster, Link};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const LEASE: &str = "kube-scheduler";

/// Records the current leader and panics if two lead at once.
#[derive(Clone, Default)]
struct LeaderTracker(Arc<Mutex<Option<String>>>);

/// Marks a candidate as leader until dropped.
struct LeaderGuard(LeaderTracker);

impl Drop for LeaderGuard {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

impl LeaderTracker {
    fn enter(&self, name: &str) -> LeaderGuard {
        let before = self.0.lock().replace(name.to_owned());
        assert_eq!(before, None, "{name} leads, too");
        LeaderGuard(self.clone())
    }

    fn leader(&self) -> Option<String> {
        self.0.lock().clone()
    }

    /// Waits until `name` leads and returns how long that took.
    async fn until(&self, name: &str) -> Duration {
        let start = tokio::time::Instant::now();
        while self.leader().as_deref() != Some(name) {
            assert!(start.elapsed() < Duration::from_secs(60), "{name} does not lead, but {:?}", self.leader());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        start.elapsed()
    }
}

/// A leader election candidate.
struct Process {
    link: Link,
    cancel: CancellationToken,
    task: JoinHandle<()>,
}

fn start(cluster: &Cluster, tracker: &LeaderTracker, name: &'static str, clock: Clock) -> Process {
    let (link, cancel, tracker) = (Link::default(), CancellationToken::new(), tracker.clone());
    let candidate = Candidate::new(cluster.connect(&link), LEASE, name, clock);
    let task = tokio::spawn(candidate.lead(cancel.clone(), move |stop| {
        let tracker = tracker.clone();
        async move {
            let _leading = tracker.enter(name);
            stop.cancelled().await;
        }
    }));
    Process { link, cancel, task }
}

fn clock(time: &str) -> Result<Clock> {
    Ok(Clock::virtual_from(time.parse::<Timestamp>()?))
}

const SHORT: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn handover_is_immediate_on_stop_and_after_lease_expiry_on_crash() -> Result<()> {
    let (cluster, tracker) = (Cluster::in_process(0).await?, LeaderTracker::default());
    // Clock skew of a day has no effect.
    let (early, late) = (clock("2026-01-01T00:00:00Z")?, clock("2026-01-02T00:00:00Z")?);
    let a = start(&cluster, &tracker, "a", early.clone());
    ensure!(tracker.until("a").await < SHORT);
    let b = start(&cluster, &tracker, "b", late);
    for _ in 0..300 {
        cluster.advance(Duration::from_secs(1)).await;
        ensure!(tracker.leader().as_deref() == Some("a"));
    }
    a.cancel.cancel();
    ensure!(tracker.until("b").await < SHORT, "the lease was released");
    a.task.await?;
    let lease = cluster.api::<Lease>("kube-system").get(LEASE).await?.spec.unwrap_or_default();
    ensure!((lease.holder_identity.as_deref(), lease.lease_transitions) == (Some("b"), Some(1)), "{lease:?}");

    // A killed leader does not release the lease. It can reacquire it immediately; others must wait for expiry.
    b.task.abort();
    let b = start(&cluster, &tracker, "b", early.clone());
    ensure!(tracker.until("b").await < SHORT, "its own lease");
    let _c = start(&cluster, &tracker, "c", early);
    cluster.advance(Duration::from_secs(1)).await;
    b.task.abort();
    let silent = tracker.until("c").await;
    ensure!(silent > Duration::from_secs(5) && silent < Duration::from_secs(16), "{silent:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_stops_before_another_starts() -> Result<()> {
    let (cluster, tracker) = (Cluster::in_process(0).await?, LeaderTracker::default());
    let now = clock("2026-01-01T00:00:00Z")?;
    let a = start(&cluster, &tracker, "a", now.clone());
    tracker.until("a").await;
    let b = start(&cluster, &tracker, "b", now);
    cluster.advance(Duration::from_secs(20)).await;
    // A short partition does not cost the lease.
    a.link.cut();
    cluster.advance(Duration::from_secs(4)).await;
    a.link.restore();
    cluster.advance(Duration::from_secs(30)).await;
    ensure!(tracker.leader().as_deref() == Some("a"));
    a.link.cut();
    // The tracker asserts that there are never two leaders.
    ensure!(tracker.until("b").await < Duration::from_secs(20));
    a.link.restore();
    cluster.advance(Duration::from_secs(60)).await;
    ensure!(tracker.leader().as_deref() == Some("b"), "the former leader must wait");
    b.cancel.cancel();
    ensure!(tracker.until("a").await < SHORT);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn leader_recreates_a_deleted_lease() -> Result<()> {
    let (cluster, tracker) = (Cluster::in_process(0).await?, LeaderTracker::default());
    let now = clock("2026-01-01T00:00:00Z")?;
    let _a = start(&cluster, &tracker, "a", now.clone());
    tracker.until("a").await;
    let _b = start(&cluster, &tracker, "b", now.clone());
    cluster.advance(Duration::from_secs(1)).await;
    let leases = cluster.api::<Lease>("kube-system");
    leases.delete(LEASE, &Default::default()).await?;
    cluster.advance(SHORT).await;
    let _c = start(&cluster, &tracker, "c", now);
    // The tracker asserts that there are never two leaders.
    cluster.advance(Duration::from_secs(60)).await;
    ensure!(tracker.leader().as_deref() == Some("a"));
    let lease = leases.get(LEASE).await?.spec.unwrap_or_default();
    ensure!(lease.holder_identity.as_deref() == Some("a"), "{lease:?}");
    Ok(())
}
