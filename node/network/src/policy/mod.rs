//! NetworkPolicy enforcement for the pods of this node.
//!
//! `spec` and `cache` reduce the API objects, `profile` and `plan` compute the contents of the nftables table (pure),
//! and `encode` and `table` write it. `reconcile` is the loop, and this file holds new pods back until it has run.
//!
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/network-policies/>

mod blocks;
mod cache;
mod conntrack;
mod encode;
mod plan;
mod profile;
mod reconcile;
mod spec;
mod table;

use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};

pub(crate) use self::cache::Origin;
use self::cache::UnknownPods;
pub(crate) use self::reconcile::run;
pub(crate) use self::table::remove_tables;

/// How long a pod of the API waits for its rules before its attach fails.
const ADMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long any other pod waits before it starts without its rules.
const STANDALONE_TIMEOUT: Duration = Duration::from_secs(3);

/// State shared by [`crate::Network`] and the policy loop.
#[derive(Default)]
pub(crate) struct Enforcer {
    status: watch::Sender<Status>,
    /// The number of the latest request for a sync.
    requested: AtomicU64,
    /// Signals that a local pod got or lost its address.
    addresses_changed: Notify,
}

/// Progress of the policy loop.
#[derive(Default)]
enum Status {
    /// The network is used without its loops.
    #[default]
    NotStarted,
    /// The caches are incomplete. The kernel has the rules of the previous process, if any.
    Starting,
    /// The cluster has no policy, and the kernel no table.
    Unused,
    /// The outcome of the latest sync, which covers all requests up to `request`.
    Synced { request: u64, result: Result<UnknownPods, String> },
}

impl Enforcer {
    /// Makes [`Self::admit`] wait for the policy loop from now on.
    pub(crate) fn expect_run(&self) {
        self.status.send_replace(Status::Starting);
    }

    /// Returns once the policies that select a pod are in force for its address, which the loop reads from
    /// `state.addresses`. The pod has no link yet, unless it is being adopted.
    pub(crate) async fn admit(&self, pod: &str, address: Ipv4Addr) -> io::Result<()> {
        let request = self.requested.fetch_add(1, Ordering::SeqCst) + 1;
        let mut status = self.status.subscribe();
        if status.borrow().obstacle(pod, request).is_none() {
            return Ok(());
        }
        self.addresses_changed.notify_one();
        let needs_api = Origin::of(pod) == Origin::Api;
        let timeout = if needs_api { ADMIT_TIMEOUT } else { STANDALONE_TIMEOUT };
        let is_ready = |status: &Status| status.obstacle(pod, request).is_none();
        if tokio::time::timeout(timeout, status.wait_for(is_ready)).await.is_ok() {
            return Ok(());
        }
        match status.borrow().obstacle(pod, request) {
            Some(obstacle) if needs_api => {
                Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {timeout:?}: {obstacle}")))
            }
            Some(reason) => {
                tracing::warn!(pod, %address, reason, "starting a pod before its network policies are in force");
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Removes the rules of the pods whose addresses were released.
    pub(crate) fn release(&self) {
        self.addresses_changed.notify_one();
    }
}

impl Status {
    /// The reason why a pod that asked for sync `request` cannot start yet.
    fn obstacle(&self, pod: &str, request: u64) -> Option<&str> {
        match self {
            Self::NotStarted | Self::Unused => None,
            Self::Starting => Some("policies, pods and namespaces are not loaded yet; check the API server connection"),
            Self::Synced { request: done, .. } if *done < request => Some("the rules are still being written"),
            Self::Synced { result: Err(error), .. } => Some(error),
            Self::Synced { result: Ok(unknown), .. } => unknown.get(pod).map(String::as_str),
        }
    }
}
