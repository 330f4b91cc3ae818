//! Checks the identity providers of routes, so that a wrong issuer or CA is reported before a user meets it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::Backoff;
use corten_oidc::{HttpClient, Provider, Remote};
use futures::{StreamExt, stream};
use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::REFRESH_INTERVAL;
use crate::inputs::ProviderErrors;
use crate::plan::Plans;

const CONCURRENT_CHECKS: usize = 8;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), 2, Duration::from_mins(2));

struct Check {
    issuer: Remote,
    due: Instant,
    backoff: Backoff,
    error: Option<String>,
}

pub(crate) async fn run(internal_ranges: &[IpNet], published: &watch::Sender<ProviderErrors>, mut plans: Plans) {
    let mut checks = BTreeMap::<Arc<str>, Check>::new();
    loop {
        let providers = plans.borrow_and_update().as_ref().map(|plan| plan.table.providers.clone()).unwrap_or_default();
        checks.retain(|key, check| providers.get(key).is_some_and(|provider| provider.issuer == check.issuer));
        for (key, provider) in providers {
            let new = || Check { issuer: provider.issuer.clone(), due: Instant::now(), backoff: BACKOFF, error: None };
            checks.entry(key).or_insert_with(new);
        }
        let due = checks.values_mut().filter(|check| check.due <= Instant::now());
        let started = Vec::from_iter(due.map(|check| check.run(internal_ranges)));
        stream::iter(started).buffer_unordered(CONCURRENT_CHECKS).count().await;
        let errors = checks.iter().filter_map(|(key, check)| Some((Arc::clone(key), check.error.clone()?))).collect();
        published.send_if_modified(|known: &mut ProviderErrors| std::mem::replace(known, errors) != *known);
        let next = checks.values().map(|check| check.due).min().unwrap_or(Instant::now() + REFRESH_INTERVAL);
        let _ = timeout_at(next, plans.changed()).await;
    }
}

impl Check {
    async fn run(&mut self, internal_ranges: &[IpNet]) {
        let ranges = internal_ranges.to_vec();
        let client = HttpClient::restricted(&self.issuer, move |address| ranges.iter().any(|it| it.contains(&address)));
        self.error = async { Provider::new(self.issuer.url.clone(), client?).check().await }.await.err();
        if self.error.is_none() {
            self.backoff.reset();
        }
        self.due = Instant::now() + if self.error.is_some() { self.backoff.next_delay() } else { REFRESH_INTERVAL };
    }
}
