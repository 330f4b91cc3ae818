//! Obtains and renews certificates by ACME, with HTTP-01 challenges that the proxies answer.
//!
//! Invariant: only a Secret that this controller created is replaced, and only by a new certificate.

mod issue;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corten_base::{Backoff, Timestamp};
use corten_client::{Key, Recorder};
use corten_oidc::Remote;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::plan::Order;
use crate::secret::Tls;
use crate::{Controller, NAMESPACE, REFRESH_INTERVAL};
use issue::Issuer;

/// Marks the Secrets of this controller, with the URL of the server that issued them.
pub(crate) const DIRECTORY_ANNOTATION: &str = "ingress.corten.dev/acme-directory";
const MAX_CONCURRENT_ORDERS: usize = 4;
/// Stays within the five failed validations per hour that Let's Encrypt allows.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(15), 4, Duration::from_hours(1));

/// An ACME server, and the contact of the cluster's account there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeConfig {
    /// The server's directory.
    pub directory: Remote,
    /// The account's email address.
    pub email: String,
}

impl AcmeConfig {
    pub(crate) fn account_secret(&self) -> Key {
        let hash = ring::digest::digest(&ring::digest::SHA256, self.directory.url.as_bytes());
        Key::new(NAMESPACE, format!("corten-acme-{:.10}", hex::encode(hash)))
    }
}

/// The attempts for one Secret and its current hosts.
struct Attempts {
    hosts: BTreeSet<String>,
    backoff: Backoff,
    not_before: Timestamp,
}

pub(crate) async fn run(controller: &Controller, recorder: &Recorder) {
    let Some(config) = &controller.config.acme else { return };
    let (issuer, clock, mut plans) =
        (&Issuer::new(controller, config), &controller.clock, controller.plans.subscribe());
    let (mut attempts, mut active, mut orders) =
        (BTreeMap::<Key, Attempts>::new(), BTreeSet::new(), FuturesUnordered::new());
    loop {
        let (plan, now) = (plans.borrow_and_update().clone().unwrap_or_default(), clock.now());
        attempts.retain(|key, it| plan.orders.get(key).is_some_and(|order| order.hosts == it.hosts));
        let mut wake = now + REFRESH_INTERVAL;
        for (key, order) in plan.orders.iter().filter(|_| plan.answers_challenges) {
            let due = due(order, config).max(attempts.get(key).map_or(Timestamp::MIN, |it| it.not_before));
            if due > now {
                wake = wake.min(due);
            } else if active.len() < MAX_CONCURRENT_ORDERS && active.insert(key.clone()) {
                let (key, order) = (key.clone(), order.clone());
                orders.push(async move { (issuer.issue(&key, &order).await, key, order) });
            }
        }
        drop(plan);
        let (result, key, Order { hosts, object, .. }) = tokio::select! {
            Some(finished) = orders.next() => finished,
            _ = tokio::time::timeout(wake.duration_since(now).unsigned_abs(), plans.changed()) => continue,
        };
        active.remove(&key);
        let names = Vec::from_iter(hosts.iter().cloned()).join(", ");
        // A success waits too, until the plan has the new Secret.
        let mut backoff = attempts.remove(&key).filter(|_| result.is_err()).map_or(BACKOFF, |it| it.backoff);
        let delay = backoff.next_delay();
        match result {
            Ok(()) => recorder.normal(
                clock,
                object.reference(),
                "CertificateIssued",
                format!("Secret {key} has a new certificate for {names:.500}"),
            ),
            Err(why) => {
                let message = format!(
                    "cannot obtain a certificate for {names:.300}: {why:.600}; retrying in {} s",
                    delay.as_secs()
                );
                tracing::warn!("{message}");
                recorder.warning(clock, object.reference(), "CertificateFailed", message);
            }
        }
        attempts.insert(key, Attempts { hosts, backoff, not_before: clock.now() + delay });
    }
}

/// A certificate is renewed at once if it lacks a host or has another issuer.
fn due(order: &Order, config: &AcmeConfig) -> Timestamp {
    let secret = order.current.as_ref().filter(|secret| secret.acme_directory.as_ref() == Some(&config.directory.url));
    let tls =
        secret.and_then(|secret| secret.tls().ok()).filter(|tls| order.hosts.iter().all(|it| tls.names.contains(it)));
    tls.map_or(Timestamp::MIN, Tls::renewal_time)
}
