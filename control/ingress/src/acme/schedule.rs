//! Decides what the certificates of one namespace need next. Pure.
//!
//! Secrets that have a host in common get the same certificate, so that no host is ordered twice. A host that fails is
//! left out of it, but only once it is clear that its current certificate cannot be renewed.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use corten_base::Timestamp;

use super::state::{Names, State};
use crate::secret::{MAX_NAMES, Tls};

/// The longest time for which a failing host holds back the renewal of the others.
const MAX_GRACE: Duration = Duration::from_hours(3 * 24);
/// The failures after which it no longer holds back a host that has no certificate.
const CONCLUSIVE_FAILURES: u32 = 3;

/// A Secret that routes need.
pub(super) struct Wanted<'a> {
    pub(super) hosts: &'a Names,
    pub(super) current: Option<Held<'a>>,
    /// The end of the delay after it was written, or could not be.
    pub(super) writable_at: Timestamp,
}

/// A certificate that clients accept.
#[derive(Clone, Copy)]
pub(super) struct Held<'a> {
    pub(super) tls: &'a Tls,
    pub(super) renew_at: Timestamp,
    /// Whether it is from the ACME server, and may be copied to other Secrets.
    pub(super) is_own: bool,
}

/// Its indexes are those of the wanted Secrets.
pub(super) enum Step<'a> {
    Store(usize, &'a Tls),
    /// Begins or continues an order for these Secrets.
    Order(Names, Vec<usize>),
    /// Nothing changes before this time.
    Wait(Timestamp),
}

pub(super) struct View<'a> {
    pub(super) state: &'a State,
    pub(super) wanted: &'a [Wanted<'a>],
    /// The certificates in the state.
    pub(super) issued: &'a [Held<'a>],
    /// Whether a host's challenge can be answered now.
    pub(super) is_answerable: &'a (dyn Fn(&str) -> bool + Sync),
    pub(super) now: Timestamp,
}

impl<'a> View<'a> {
    pub(super) fn next(&self) -> Step<'a> {
        let mut orders = Vec::new();
        for group in groups(self.wanted) {
            let own = group.iter().filter_map(|index| self.wanted[*index].current).filter(|held| held.is_own);
            let donors = Vec::from_iter(own.chain(self.issued.iter().copied()));
            let mut needy = Vec::new();
            for (index, wanted) in group.iter().map(|index| (*index, &self.wanted[*index])) {
                let better = donors.iter().filter(|donor| self.is_better(donor, wanted));
                match better.max_by_key(|donor| (self.covered(Some(donor), wanted).count(), donor.tls.not_before)) {
                    Some(donor) if wanted.writable_at <= self.now => return Step::Store(index, donor.tls),
                    Some(_) => {}
                    None => needy.extend(self.needs_order(wanted).then_some(index)),
                }
            }
            let expiry = needy.iter().filter_map(|it| Some(self.wanted[*it].current?.tls.not_after)).min();
            orders.extend(self.order(&group, &needy).map(|names| (expiry.unwrap_or(Timestamp::MAX), names, needy)));
        }
        // Renewals come first, so that new hosts cannot use up their quota.
        match orders.into_iter().min_by_key(|(expiry, ..)| *expiry) {
            Some((_, names, needy)) => Step::Order(names, needy),
            None => Step::Wait(self.times().filter(|time| *time > self.now).min().unwrap_or(Timestamp::MAX)),
        }
    }

    /// Returns the hosts of a Secret for which a certificate is valid.
    fn covered<'b>(
        &self,
        held: Option<&Held<'b>>,
        wanted: &'b Wanted<'_>,
    ) -> impl Iterator<Item = &'b String> + use<'b> {
        let tls = held.map(|held| held.tls).filter(|tls| self.now < tls.not_after);
        wanted.hosts.iter().filter(move |host| tls.is_some_and(|tls| tls.is_valid_for(host)))
    }

    fn is_due(&self, wanted: &Wanted<'_>) -> bool {
        wanted.current.is_none_or(|held| held.renew_at <= self.now)
    }

    /// Whether a host has no failure, or is to be tried again.
    fn is_eligible(&self, host: &str) -> bool {
        self.state.hosts.get(host).is_none_or(|failures| failures.retry_at <= self.now)
    }

    fn is_better(&self, donor: &Held<'_>, wanted: &Wanted<'_>) -> bool {
        let [new, old] = [Some(donor), wanted.current.as_ref()].map(|held| Vec::from_iter(self.covered(held, wanted)));
        let is_failing = |host: &&String| self.state.hosts.contains_key(*host);
        let lost = Vec::from_iter(old.iter().copied().filter(|host| !new.contains(host)));
        let gains = new.iter().any(|host| !old.contains(host) && (lost.is_empty() || !is_failing(host)));
        let is_newer = wanted.current.is_some_and(|it| !it.is_own || it.tls.not_before < donor.tls.not_before);
        lost.iter().all(is_failing) && (gains || (!new.is_empty() && is_newer && self.is_due(wanted)))
    }

    fn needs_order(&self, wanted: &Wanted<'_>) -> bool {
        let covered = Vec::from_iter(self.covered(wanted.current.as_ref(), wanted));
        wanted.hosts.iter().any(|host| self.is_eligible(host) && (self.is_due(wanted) || !covered.contains(&host)))
    }

    /// Returns the names to order now, if a Secret needs that.
    fn order(&self, group: &[usize], needy: &[usize]) -> Option<Names> {
        needy.first()?;
        let members = || group.iter().map(|index| &self.wanted[*index]);
        let hosts = Names::from_iter(members().flat_map(|wanted| wanted.hosts).cloned());
        hosts.iter().all(|host| (self.is_answerable)(host)).then_some(())?;
        let is_ready = |names: &Names| self.state.attempt(names).is_none_or(|it| it.failures.retry_at <= self.now);
        // The server may already have issued this one.
        let mut finalized = self.state.orders.iter().filter(|it| it.key.is_some() && it.chain.is_none());
        if let Some(attempt) = finalized.find(|attempt| attempt.names.is_subset(&hosts)) {
            return is_ready(&attempt.names).then(|| attempt.names.clone());
        }
        let mut expiries = BTreeMap::new();
        for (wanted, held) in members().filter_map(|wanted| Some((wanted, wanted.current?))) {
            expiries.extend(self.covered(Some(&held), wanted).map(|host| (host, held.tls.not_after)));
        }
        let eligible = Names::from_iter(hosts.into_iter().filter(|host| self.is_eligible(host)));
        let is_awaited = eligible.iter().any(|it| !expiries.contains_key(it) && !self.state.hosts.contains_key(it));
        let may_lose = |host: &str, expiry| {
            self.state.hosts.get(host).is_some_and(|failures| {
                end_of_grace(failures.since, expiry) <= self.now
                    || (is_awaited && failures.count >= CONCLUSIVE_FAILURES)
            })
        };
        if !expiries.iter().all(|(host, expiry)| eligible.contains(*host) || may_lose(host, *expiry)) {
            return None;
        }
        // A refusal that names no host may be due to a new one, which must not keep the others from being renewed.
        let is_due =
            needy.iter().any(|index| self.wanted[*index].current.is_some() && self.is_due(&self.wanted[*index]));
        let renewed = Names::from_iter(eligible.iter().filter(|host| is_due && expiries.contains_key(host)).cloned());
        [eligible, renewed].into_iter().find(|names| !names.is_empty() && is_ready(names))
    }

    /// Returns the times at which a decision can change.
    fn times(&self) -> impl Iterator<Item = Timestamp> {
        let of_secrets = self.wanted.iter().flat_map(|wanted| {
            let of_certificate = wanted.current.into_iter().flat_map(|held| {
                let failures = wanted.hosts.iter().filter_map(|host| self.state.hosts.get(host));
                let ends = failures.map(move |failures| end_of_grace(failures.since, held.tls.not_after));
                ends.chain([held.renew_at, held.tls.not_after])
            });
            of_certificate.chain([wanted.writable_at])
        });
        let failures = self.state.hosts.values().chain(self.state.orders.iter().map(|attempt| &attempt.failures));
        of_secrets.chain(failures.map(|failures| failures.retry_at))
    }
}

fn end_of_grace(first_failure: Timestamp, expiry: Timestamp) -> Timestamp {
    first_failure + Duration::try_from(expiry.duration_since(first_failure) / 2).unwrap_or_default().min(MAX_GRACE)
}

/// Groups the Secrets that are connected by common hosts, as far as one certificate can have their names.
fn groups(all: &[Wanted<'_>]) -> Vec<Vec<usize>> {
    let mut groups: Vec<(Vec<usize>, Names)> = Vec::new();
    let mut group_of: HashMap<String, usize> = HashMap::new();
    for (index, wanted) in all.iter().enumerate() {
        let related = Vec::from_iter(wanted.hosts.iter().filter_map(|host| group_of.get(host).copied()));
        let mut group = (vec![index], wanted.hosts.clone());
        for other in related {
            if groups[other].1.union(&group.1).count() <= MAX_NAMES {
                let (mut members, mut hosts) = std::mem::take(&mut groups[other]);
                members.append(&mut group.0);
                hosts.append(&mut group.1);
                group = (members, hosts);
            }
        }
        group_of.extend(group.1.iter().map(|host| (host.clone(), groups.len())));
        groups.push(group);
    }
    groups.into_iter().map(|(members, _)| members).filter(|members| !members.is_empty()).collect()
}
