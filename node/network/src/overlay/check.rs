//! Reachability checks: test packets to the gateway address of each Ready peer, along the path of pod traffic.
//!
//! A peer is checked when it appears, becomes Ready or changes, when failure detection loses or finds it, and again
//! only while the check fails.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use corten_base::Backoff;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::kernel::PathMtus;
use super::paths::Path;
use super::ping::{self, TIMEOUT};
use super::wireguard::PublicKey;

/// Failed attempts before a peer is reported. They take about ten seconds, in which a starting peer sets up its side.
const MAX_FAILURES: u32 = 4;
const MIN_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(30);
/// Limits the number of open sockets.
const MAX_CONCURRENT: usize = 32;
/// The discard port. A refused connection is a response too, so nothing needs to listen.
const TCP_PORT: u16 = 9;

/// A peer to check. A change of any field restarts the check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) gateway: Ipv4Addr,
    pub(super) ipv6_gateway: Option<IpAddr>,
    /// This node's gateway address.
    pub(super) source: Ipv4Addr,
    pub(super) path: Path,
    pub(super) key: Option<PublicKey>,
    /// The MTU of local pods.
    pub(super) mtu: u32,
    /// The verdict of failure detection.
    pub(super) is_unreachable: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// With the path MTU.
    Reachable(u32),
    /// With the path MTU of IPv4.
    OnlyIpv4(u32),
    Unreachable,
}

type Outcomes = BTreeMap<Target, Outcome>;

/// The running checks and their results.
pub(super) struct Checks {
    tasks: BTreeMap<Target, DropGuard>,
    sender: watch::Sender<Outcomes>,
    outcomes: watch::Receiver<Outcomes>,
    permits: Arc<Semaphore>,
}

impl Default for Checks {
    fn default() -> Self {
        let (sender, outcomes) = watch::channel(Outcomes::new());
        Self { tasks: BTreeMap::new(), sender, outcomes, permits: Arc::new(Semaphore::new(MAX_CONCURRENT)) }
    }
}

impl Checks {
    /// Starts the checks of new targets, and forgets all others.
    pub(super) fn set_targets(&mut self, targets: &[Target]) {
        let targets: BTreeSet<&Target> = targets.iter().collect();
        self.tasks.retain(|target, _| targets.contains(target));
        self.sender.send_if_modified(|outcomes| {
            outcomes.retain(|target, _| targets.contains(target));
            false
        });
        for target in targets {
            self.tasks.entry(target.clone()).or_insert_with(|| {
                let cancel = CancellationToken::new();
                let task = check(target.clone(), self.sender.clone(), Arc::clone(&self.permits));
                tokio::spawn(cancel.clone().run_until_cancelled_owned(task));
                cancel.drop_guard()
            });
        }
    }

    pub(super) fn path_mtus(&self) -> PathMtus {
        let outcomes = self.outcomes.borrow();
        let measured = outcomes.iter().filter_map(|(target, outcome)| match outcome {
            Outcome::Reachable(mtu) | Outcome::OnlyIpv4(mtu) => Some((target.clone(), *mtu)),
            Outcome::Unreachable => None,
        });
        measured.collect()
    }

    pub(super) fn unreachable(&self) -> Vec<&Target> {
        let outcomes = self.outcomes.borrow();
        self.tasks.keys().filter(|target| outcomes.get(target) == Some(&Outcome::Unreachable)).collect()
    }

    /// The peers that respond only over IPv4.
    pub(super) fn without_ipv6(&self) -> Vec<&Target> {
        let outcomes = self.outcomes.borrow();
        self.tasks.keys().filter(|target| matches!(outcomes.get(target), Some(Outcome::OnlyIpv4(_)))).collect()
    }

    /// The names of the peers that have passed their check, or may still do so.
    pub(super) fn not_failing(&self) -> BTreeSet<&str> {
        let outcomes = self.outcomes.borrow();
        let usable = self.tasks.keys().filter(|target| outcomes.get(target) != Some(&Outcome::Unreachable));
        usable.map(|target| target.name.as_str()).collect()
    }

    /// Returns when a check has a new result. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let _ = self.outcomes.changed().await; // `self` has a sender
    }
}

async fn check(target: Target, outcomes: watch::Sender<Outcomes>, permits: Arc<Semaphore>) {
    let publish = |outcome| outcomes.send_modify(|all| _ = all.insert(target.clone(), outcome));
    let mtu = retry(&permits, || attempt(&target), || publish(Outcome::Unreachable)).await;
    if mtu < target.mtu {
        tracing::info!(node = target.name, mtu, "limiting the size of packets to a node with a smaller path MTU");
    }
    publish(Outcome::Reachable(mtu));
    if let Some(gateway) = target.ipv6_gateway {
        let attempt = || async move { responds_to_tcp(gateway).await.then_some(()) };
        retry(&permits, attempt, || publish(Outcome::OnlyIpv4(mtu))).await;
        publish(Outcome::Reachable(mtu));
    }
}

/// Repeats an attempt until it succeeds. Calls `report` once it has failed for a while.
async fn retry<T, F: Future<Output = Option<T>>>(permits: &Semaphore, attempt: impl Fn() -> F, report: impl Fn()) -> T {
    let mut backoff = Backoff::new(MIN_RETRY, 2, MAX_RETRY);
    let mut failures = 0_u32;
    loop {
        let permit = permits.acquire().await;
        let start = tokio::time::Instant::now();
        if let Some(result) = attempt().await {
            return result;
        }
        drop(permit);
        // Without a route, an attempt fails at once.
        tokio::time::sleep_until(start + TIMEOUT).await;
        failures = failures.saturating_add(1);
        if failures == MAX_FAILURES {
            report();
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Returns the path MTU if the peer responds.
async fn attempt(target: &Target) -> Option<u32> {
    let measure = || ping::path_mtu(target.source, target.gateway, target.mtu);
    if let Ok(mtu) = measure().await {
        return Some(mtu);
    }
    // Some hosts ignore echo requests.
    if !responds_to_tcp(target.gateway.into()).await {
        return None;
    }
    // Others have only just set up their side.
    Some(measure().await.unwrap_or(target.mtu))
}

pub(super) async fn responds_to_tcp(gateway: IpAddr) -> bool {
    let connected = tokio::time::timeout(TIMEOUT, TcpStream::connect((gateway, TCP_PORT))).await;
    connected.is_ok_and(|result| result.err().is_none_or(|error| error.kind() == io::ErrorKind::ConnectionRefused))
}
