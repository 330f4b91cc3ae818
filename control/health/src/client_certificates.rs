//! The client certificates that are in use and expire soon. The store has them, because a client may use any server.

use std::net::IpAddr;
use std::time::Duration;

use corten_admin_api::alerts::ClientCertificate;
use corten_apiserver::{CertificateUse, Identity, stored_revocation};
use corten_base::Timestamp;
use corten_store::{Record, Snapshot, Store};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

pub(crate) static CERTIFICATES: Record<Vec<Entry>> =
    Record::new("the expiring client certificates", "/registry/corten-alerts/v1/client-certificates", 1);
/// The server's own certificates are renewed long before this.
pub(crate) const EXPIRY_WARNING: Duration = Duration::from_hours(30 * 24);
/// A certificate with a shorter lifetime is meant to expire.
const MIN_LIFETIME: Duration = Duration::from_hours(14 * 24);
/// The time after which a certificate is no longer in use. It covers a weekly job.
const MAX_IDLE: Duration = Duration::from_hours(8 * 24);
/// The precision of the last use, which limits the writes.
const USE_PRECISION: Duration = Duration::from_hours(1);
const MAX_ENTRIES: usize = 50;
const MAX_REPORTED: usize = 10;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Entry {
    user: String,
    expiry: Timestamp,
    last_use: Timestamp,
    address: IpAddr,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum State {
    InUse,
    /// Its user connected with a later certificate at this time.
    Replaced(Timestamp),
    /// It was used after that, so the user has several clients, and a later certificate proves nothing.
    Shared,
}

/// Returns the earliest certificate of each user, for the users whose access ends first.
pub(super) fn expiring(snapshot: &Snapshot, now: Timestamp) -> Vec<ClientCertificate> {
    // An unreadable record must not keep the rest of the cluster from being diagnosed.
    let mut entries = CERTIFICATES.read(snapshot).ok().flatten().unwrap_or_default();
    entries
        .retain(|entry| stored_revocation(snapshot, &entry.user).is_none_or(|revoked| revoked.time < entry.last_use));
    select(entries, now)
}

/// Records the connections to this server. Without an expiring certificate, it writes nothing.
pub(super) async fn record(store: Store, mut uses: Receiver<CertificateUse>) {
    loop {
        match uses.recv().await {
            Ok(used) => {
                let saved = CERTIFICATES.update(&store, |entries| *entries = update(std::mem::take(entries), &used));
                if let Err(error) = saved.await {
                    tracing::debug!(%error, "cannot record the use of a client certificate");
                }
            }
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }
}

fn update(mut entries: Vec<Entry>, used: &CertificateUse) -> Vec<Entry> {
    entries.retain(|entry| !entry.is_idle(used.time));
    entries.iter_mut().filter(|entry| entry.user == used.user).for_each(|entry| entry.observe(used));
    if expires_soon(used) && !entries.iter().any(|entry| entry.user == used.user && entry.expiry == used.not_after) {
        entries.push(Entry {
            user: used.user.clone(),
            expiry: used.not_after,
            last_use: used.time,
            address: used.address,
            state: State::InUse,
        });
    }
    entries.sort_by_key(|entry| (entry.is_replaced(), entry.expiry));
    entries.truncate(MAX_ENTRIES);
    entries
}

/// Clients that rotate their certificates do so before the last tenth of the lifetime.
fn expires_soon(used: &CertificateUse) -> bool {
    let lifetime = used.not_after.duration_since(used.not_before).unsigned_abs();
    lifetime >= MIN_LIFETIME && used.not_after < used.time + EXPIRY_WARNING.min(lifetime / 10)
}

fn select(entries: Vec<Entry>, now: Timestamp) -> Vec<ClientCertificate> {
    let mut selected: Vec<ClientCertificate> = Vec::new();
    for entry in entries.into_iter().filter(|entry| !entry.is_replaced() && !entry.is_idle(now)) {
        if selected.len() < MAX_REPORTED && selected.iter().all(|other| other.user != entry.user) {
            let is_admin = entry.is_admin();
            let Entry { user, expiry, last_use, address, .. } = entry;
            selected.push(ClientCertificate { user, is_admin, expiry, last_use, address });
        }
    }
    selected
}

impl Entry {
    /// Takes a connection of its user.
    fn observe(&mut self, used: &CertificateUse) {
        if used.not_after == self.expiry {
            let has_returned = matches!(self.state, State::Replaced(time) if used.time > time);
            if has_returned {
                self.state = State::Shared;
            }
            if has_returned || used.time - USE_PRECISION > self.last_use {
                self.last_use = used.time;
                self.address = used.address;
            }
        }
        // Each server has a current certificate of the administrator, which says nothing about the copies.
        let is_same_client = !self.is_admin() || used.address == self.address;
        if used.not_after > self.expiry && is_same_client && self.state == State::InUse {
            self.state = State::Replaced(used.time);
        }
    }

    fn is_admin(&self) -> bool {
        self.user == Identity::admin().name
    }

    fn is_replaced(&self) -> bool {
        matches!(self.state, State::Replaced(_))
    }

    /// A time in the future is from a clock that was wrong.
    fn is_idle(&self, now: Timestamp) -> bool {
        now.duration_since(self.last_use).unsigned_abs() > MAX_IDLE
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const ADMIN: &str = "kubernetes-admin";

    fn day(number: i64) -> Timestamp {
        Timestamp::from_second(number * 86_400).unwrap()
    }

    fn used(user: &str, host: u8, validity: Range<i64>, time: i64) -> CertificateUse {
        CertificateUse {
            user: user.to_owned(),
            address: [192, 0, 2, host].into(),
            not_before: day(validity.start),
            not_after: day(validity.end),
            time: day(time),
        }
    }

    /// Returns the number of findings after each use.
    fn run<const N: usize>(uses: [CertificateUse; N]) -> [usize; N] {
        let mut entries = Vec::new();
        uses.map(|used| {
            entries = update(entries.clone(), &used);
            select(entries.clone(), used.time).len()
        })
    }

    #[test]
    fn short_lived_and_rotated_certificates_are_not_reported() {
        assert_eq!(run([used("a", 1, 0..7, 7), used("b", 1, 0..90, 81), used("b", 1, 0..90, 82)]), [0, 0, 1]);
        assert_eq!(run([334, 336].map(|time| used("a", 1, 0..365, time))), [0, 1]);
    }

    #[test]
    fn a_later_certificate_of_the_same_client_ends_the_finding() {
        let new = |user, host| used(user, host, 340..700, 341);
        assert_eq!(run([used("ci", 1, 0..365, 340), new("other", 1), new("ci", 2)]), [1, 1, 0]);
        assert_eq!(run([used(ADMIN, 1, 0..365, 340), new(ADMIN, 2), new(ADMIN, 1)]), [1, 1, 0]);
    }

    #[test]
    fn a_certificate_that_returns_is_reported_until_it_is_idle() {
        let old = |time| used("ci", 1, 0..365, time);
        let new = |time| used("ci", 1, 340..700, time);
        assert_eq!(run([old(340), new(341), old(342), new(350), new(351)]), [1, 0, 1, 1, 0]);
    }

    #[test]
    fn the_record_and_its_writes_are_bounded() {
        let uses = Vec::from_iter((0..200).map(|number| used(&number.to_string(), 1, 0..365, 340)));
        let entries = uses.iter().fold(Vec::new(), update);
        for used in uses {
            let again = CertificateUse { time: used.time + Duration::from_mins(59), ..used };
            assert_eq!(update(entries.clone(), &again), entries);
        }
        assert_eq!((entries.len(), select(entries, day(340)).len()), (MAX_ENTRIES, MAX_REPORTED));
    }
}
