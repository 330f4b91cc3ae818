//! Leader election.
//!
//! A Lease in `kube-system` names the leader, and candidates watch it. A released lease is acquired immediately, as is
//! one that a dead process left with the candidate's own identity. Any other lease is acquired when it expires.
//!
//! Behaviour: k8s.io/client-go/tools/leaderelection, except for the watch. Invariant: a leader stops before another
//! candidate can acquire its lease, regardless of clock skew. Each candidate measures expiry on its own monotonic
//! clock, from the last change it observed.

use std::time::Duration;

use corten_api::api::coordination::v1::{Lease, LeaseSpec};
use corten_api::meta::{MicroTime, ObjectMeta};
use corten_base::{Clock, chain};
use futures::StreamExt;
use kube::Client;
use kube::api::PostParams;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::Api;
use crate::raw;

const NAMESPACE: &str = "kube-system";
/// A lease expires after this many seconds without renewal.
const LEASE_DURATION_SECONDS: i32 = 15;
/// Half the lease duration, to minimize writes in an idle cluster.
const RENEW_INTERVAL: Duration = Duration::from_secs(7);
/// A leader that cannot renew its lease within this time stops; it then has `STOP_TIMEOUT` to do so.
const RENEW_DEADLINE: Duration = Duration::from_secs(12);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// A leader election candidate.
pub struct Candidate {
    client: Client,
    api: Api<Lease>,
    lease: &'static str,
    identity: String,
    clock: Clock,
}

/// A lease held by this candidate, and the start time of its last renewal.
struct Term {
    lease: Lease,
    since: Instant,
}

impl Candidate {
    /// Creates a candidate for a lease such as `kube-scheduler`. `identity` must be unique among running processes.
    #[must_use]
    pub fn new(client: Client, lease: &'static str, identity: &str, clock: Clock) -> Self {
        let api = Api::namespaced(client.clone(), NAMESPACE);
        Self { client, api, lease, identity: identity.to_owned(), clock }
    }

    /// Runs `work` whenever this candidate is the leader, until `cancel` fires. Each run gets a token that is cancelled
    /// when it must stop. If a run finishes on its own, this function returns too.
    pub async fn lead<F: Future<Output = ()>>(self, cancel: CancellationToken, work: impl Fn(CancellationToken) -> F) {
        while let Some(mut term) = cancel.run_until_cancelled(self.acquire()).await {
            tracing::debug!(lease = self.lease, "leading");
            let stop = cancel.child_token();
            let mut running = Box::pin(work(stop.clone()));
            let lost = tokio::select! {
                biased;
                () = cancel.cancelled() => false,
                () = self.renew_loop(&mut term) => true,
                () = &mut running => return self.release(term).await,
            };
            stop.cancel();
            // Work that does not stop in time is dropped.
            let _ = tokio::time::timeout(STOP_TIMEOUT, &mut running).await;
            drop(running);
            if !lost {
                return self.release(term).await;
            }
            tracing::warn!(lease = self.lease, "failed to renew lease; leadership lost");
        }
    }

    /// Returns once this candidate has acquired the lease.
    async fn acquire(&self) -> Term {
        let (mut seen, mut since) = (self.get_lease().await, Instant::now());
        let mut duration = self.expiry_duration(seen.as_ref());
        let mut changes = None;
        loop {
            let remaining = duration.saturating_sub(since.elapsed());
            let current = if remaining.is_zero() {
                match self.try_acquire(seen.as_ref()).await {
                    Ok(term) => return term,
                    Err(error) => tracing::debug!(lease = self.lease, error = chain(&error), "failed to acquire lease"),
                }
                tokio::time::sleep(RETRY_PERIOD).await;
                self.get_lease().await
            } else {
                let watch = || raw::object_events::<Lease>(self.client.clone(), NAMESPACE, self.lease);
                tokio::select! {
                    () = tokio::time::sleep(remaining) => continue,
                    change = changes.get_or_insert_with(watch).next() => match change {
                        Some(Ok(lease)) => lease,
                        _ => continue,
                    },
                }
            };
            if version(current.as_ref()) != version(seen.as_ref()) {
                // Keep the duration if the lease was deleted: its holder still leads and recreates it.
                if current.is_some() {
                    duration = self.expiry_duration(current.as_ref());
                }
                (seen, since) = (current, Instant::now());
            }
        }
    }

    /// Reads the current lease, retrying on errors.
    async fn get_lease(&self) -> Option<Lease> {
        loop {
            match self.api.get_opt(self.lease).await {
                Ok(lease) => return lease,
                Err(error) => tracing::debug!(lease = self.lease, error = chain(&error), "cannot read the lease"),
            }
            tokio::time::sleep(RETRY_PERIOD).await;
        }
    }

    /// Returns how long to wait for an unrenewed lease to expire; zero if it is free or held by this candidate.
    fn expiry_duration(&self, lease: Option<&Lease>) -> Duration {
        let spec = lease.and_then(|lease| lease.spec.as_ref());
        if holder(lease).is_none_or(|holder| *holder == self.identity) {
            return Duration::ZERO;
        }
        let seconds = spec.and_then(|spec| spec.lease_duration_seconds).unwrap_or(LEASE_DURATION_SECONDS);
        Duration::from_secs(seconds.unsigned_abs().into())
    }

    /// Acquires the lease unless it has changed since `before`.
    async fn try_acquire(&self, before: Option<&Lease>) -> Result<Term, kube::Error> {
        let (since, now) = (Instant::now(), MicroTime(self.clock.now()));
        let transitions = before.and_then(|lease| lease.spec.as_ref()?.lease_transitions).unwrap_or(0);
        let spec = LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: Some(LEASE_DURATION_SECONDS),
            acquire_time: Some(now.clone()),
            renew_time: Some(now),
            lease_transitions: Some(transitions.saturating_add(i32::from(before.is_some()))),
            ..LeaseSpec::default()
        };
        let lease = match before {
            Some(lease) => self.replace(&Lease { spec: Some(spec), ..lease.clone() }).await?,
            None => {
                let metadata = ObjectMeta { name: Some(self.lease.to_owned()), ..ObjectMeta::default() };
                self.api.create(&PostParams::default(), &Lease { metadata, spec: Some(spec) }).await?
            }
        };
        Ok(Term { lease, since })
    }

    async fn replace(&self, lease: &Lease) -> Result<Lease, kube::Error> {
        self.api.replace(self.lease, &PostParams::default(), lease).await
    }

    /// Renews the lease periodically. Returns when it is, or may be, lost.
    async fn renew_loop(&self, term: &mut Term) {
        let mut changes = raw::object_events(self.client.clone(), NAMESPACE, self.lease);
        loop {
            tokio::select! {
                () = tokio::time::sleep_until(term.since + RENEW_INTERVAL) => {}
                // Recreate it before a newly started candidate finds it missing and acquires it.
                () = wait_for_deletion(&mut changes) => {}
            }
            let renewed = self.renew(term.lease.clone());
            match tokio::time::timeout_at(term.since + RENEW_DEADLINE, renewed).await {
                Ok(Some(renewed)) => *term = renewed,
                _ => return,
            }
        }
    }

    /// Retries the renewal until it succeeds or another candidate holds the lease.
    async fn renew(&self, mut lease: Lease) -> Option<Term> {
        loop {
            let since = Instant::now();
            lease.spec.get_or_insert_default().renew_time = Some(MicroTime(self.clock.now()));
            match self.replace(&lease).await {
                Ok(lease) => return Some(Term { lease, since }),
                // The lease was modified (possibly just a label) or deleted.
                Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => match self.get_lease().await {
                    Some(current) if holder(Some(&current)) == Some(&self.identity) => lease = current,
                    Some(_) => return None,
                    None => {
                        if let Ok(term) = self.try_acquire(None).await {
                            return Some(term);
                        }
                    }
                },
                Err(error) => {
                    tracing::debug!(lease = self.lease, error = chain(&error), "cannot renew the lease");
                    tokio::time::sleep(RETRY_PERIOD).await;
                }
            }
        }
    }

    /// Releases the lease, so that another candidate can acquire it immediately.
    async fn release(&self, term: Term) {
        let mut lease = term.lease;
        let spec = lease.spec.get_or_insert_default();
        spec.holder_identity = None;
        spec.lease_duration_seconds = Some(1);
        spec.renew_time = Some(MicroTime(self.clock.now()));
        if let Err(error) = self.replace(&lease).await {
            tracing::debug!(
                lease = self.lease,
                error = chain(&error),
                "failed to release lease; it will expire instead"
            );
        }
    }
}

/// Returns once the lease does not exist.
async fn wait_for_deletion(changes: &mut raw::Events<Option<Lease>>) {
    while let Some(change) = changes.next().await {
        if matches!(change, Ok(None)) {
            return;
        }
    }
    std::future::pending::<()>().await;
}

fn holder(lease: Option<&Lease>) -> Option<&String> {
    lease?.spec.as_ref()?.holder_identity.as_ref().filter(|holder| !holder.is_empty())
}

fn version(lease: Option<&Lease>) -> Option<&String> {
    lease?.metadata.resource_version.as_ref()
}
