//! Takes the steps that the schedule decides, for a few namespaces at a time.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use corten_api::well_known::ACME_DIRECTORY_ANNOTATION;
use corten_base::{Clock, Timestamp};
use corten_client::Key;
use corten_routes::Certificate;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::AcmeConfig;
use super::cluster::{Cluster, StoreError};
use super::order::{Failure, Session};
use super::renewal_info::{self, Advice};
use super::schedule::{Held, Step, View, Wanted};
use super::state::{Failures, Names, State, VERSION};
use super::transport::{Http, Transport};
use crate::plan::{Order, Plan};
use crate::secret::{Secret, Tls};
use crate::{REFRESH_INTERVAL, RETRY_DELAY};

/// Marks the Secrets that hold a state.
const STATE_LABEL: &str = "ingress.corten.dev/acme-state";
const MAX_CONCURRENT_NAMESPACES: usize = 4;
const MAX_SLEEP: Duration = Duration::from_hours(24);
const ATTEMPT_TIMEOUT: Duration = Duration::from_mins(20);
/// The delay after a failure that is not an order's.
const FAILURE_DELAY: Duration = Duration::from_secs(15);

pub(super) struct Manager<'a> {
    pub(super) config: &'a AcmeConfig,
    pub(super) cluster: &'a dyn Cluster,
    pub(super) clock: &'a Clock,
    http: Http,
    /// Whether the account has the configured contact. The lock keeps two orders from creating an account each.
    pub(super) has_contact: tokio::sync::Mutex<bool>,
}

/// What is known about one namespace.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) namespace: String,
    pub(super) state: State,
    /// The version of the stored state, if there is one.
    version: Option<String>,
    is_loaded: bool,
    /// Whether the last plan has seen the stored state.
    is_stored: bool,
    /// By the ID of a certificate.
    advice: HashMap<String, Advice>,
    /// The Secrets that were just written, or could not be.
    writes: HashMap<String, Failures>,
    /// The Secrets and hosts of the last step.
    orders: Vec<(Key, Order)>,
    answers_challenges: bool,
    reported_at: Option<Timestamp>,
    /// Nothing needs to be done before this time, unless the orders change.
    wake: Timestamp,
}

impl<'a> Manager<'a> {
    pub(super) fn new(config: &'a AcmeConfig, cluster: &'a dyn Cluster, http: Http, clock: &'a Clock) -> Self {
        Self { config, cluster, clock, http, has_contact: tokio::sync::Mutex::default() }
    }

    /// Never returns.
    pub(super) async fn run(&'a self, mut plans: watch::Receiver<Option<Arc<Plan>>>) {
        // A namespace is `None` while it takes a step.
        let mut all: BTreeMap<String, Option<Progress>> = BTreeMap::new();
        let prefix = self.config.state_secret("").name;
        // These may have no routes any more, and would never be removed.
        for name in self.cluster.list(STATE_LABEL).await.unwrap_or_default() {
            all.extend(name.strip_prefix(&prefix).map(|it| (it.to_owned(), Some(Progress::default()))));
        }
        let mut steps = FuturesUnordered::new();
        loop {
            let (plan, now) = (plans.borrow_and_update().clone(), self.clock.now());
            let mut wake = now + MAX_SLEEP;
            if let Some(plan) = plan {
                for key in plan.orders.keys() {
                    all.entry(key.namespace.clone()).or_insert_with(|| Some(Progress::default()));
                }
                let mut due = Vec::new();
                for (namespace, progress) in &mut all {
                    let Some(progress) = progress else { continue };
                    progress.observe(namespace, &plan, now);
                    if progress.wake <= now {
                        due.push((progress.wake, namespace.clone()));
                    } else {
                        wake = wake.min(progress.wake);
                    }
                }
                due.sort_unstable();
                for (_, namespace) in due.into_iter().take(MAX_CONCURRENT_NAMESPACES - steps.len()) {
                    let progress = all.insert(namespace, None).flatten().unwrap_or_default();
                    steps.push(self.advance(progress));
                }
            }
            tokio::select! {
                Some(progress) = steps.next() => match progress.orders.is_empty() && progress.is_settled() {
                    true => drop(all.remove(&progress.namespace)),
                    false => drop(all.insert(progress.namespace.clone(), Some(progress))),
                },
                _ = tokio::time::timeout(wake.duration_since(now).unsigned_abs(), plans.changed()) => {}
            }
        }
    }

    async fn advance(&'a self, mut progress: Progress) -> Progress {
        let result = Box::pin(self.step(&mut progress)).await;
        let now = self.clock.now();
        progress.wake = result.unwrap_or_else(|error| {
            progress.is_loaded = false;
            let StoreError::Other(why) = error else { return now + RETRY_DELAY };
            tracing::warn!("cannot manage the certificates of namespace {}: {why}", progress.namespace);
            progress.orders.iter().take(1).for_each(|(_, order)| self.cluster.report(&order.object, Err(why.clone())));
            now + FAILURE_DELAY
        });
        progress
    }

    /// Does one thing, and returns the time of the next step.
    async fn step(&'a self, progress: &mut Progress) -> Result<Timestamp, StoreError> {
        let orders = progress.orders.clone();
        let own = Vec::from_iter(orders.iter().filter_map(|(_, order)| self.own_certificate(order)));
        self.refresh(progress, &own).await?;
        let now = self.clock.now();
        if self.check_renewal_info(progress, &own).await {
            return Ok(now);
        }
        let issued = Vec::from_iter(progress.state.orders.iter().filter_map(|attempt| {
            Tls::parse(Certificate { chain: attempt.chain.clone()?, key: attempt.key.clone()? }).ok()
        }));
        let issued = Vec::from_iter(issued.iter().map(|tls| Held { tls, renew_at: tls.renewal_time(), is_own: true }));
        let wanted = Vec::from_iter(orders.iter().map(|(key, order)| Wanted {
            hosts: &order.hosts,
            current: self.held(order, &progress.advice),
            writable_at: progress.writes.get(&key.name).map_or(Timestamp::MIN, |failures| failures.retry_at),
        }));
        let (state, namespace) = (progress.state.clone(), progress.namespace.clone());
        let answers_challenges = progress.answers_challenges;
        let is_answerable = |host: &str| answers_challenges || self.config.dns.zone(&namespace, host).is_some();
        match (View { state: &state, wanted: &wanted, issued: &issued, is_answerable: &is_answerable, now }).next() {
            Step::Store(index, tls) => self.store(progress, &orders[index], tls).await,
            Step::Order(names, needy) => {
                self.order(progress, &names, &Vec::from_iter(needy.iter().map(|index| &orders[*index]))).await?;
            }
            Step::Wait(time) => {
                self.report_failures(progress);
                let report = progress.reported_at.filter(|_| !state.is_empty()).map(|time| time + REFRESH_INTERVAL);
                return Ok(progress.advice.values().map(|it| it.check_at).chain(report).fold(time, Timestamp::min));
            }
        }
        Ok(self.clock.now())
    }

    /// Reads the state if it may have changed, and removes what is outdated from it.
    async fn refresh(&self, progress: &mut Progress, own: &[&Tls]) -> Result<(), StoreError> {
        let now = self.clock.now();
        if !progress.is_loaded {
            let key = self.config.state_secret(&progress.namespace);
            let secret = self.cluster.get(&key).await?;
            let data = secret.as_ref().and_then(|secret| secret.data.as_ref()?.get("state"));
            let state =
                data.map(|data| serde_json::from_slice::<State>(&data.0).ok().filter(|it| it.version == VERSION));
            let unknown = || StoreError::Other(format!("Secret {key} is damaged or from a later release; delete it"));
            progress.state = state.map(|state| state.ok_or_else(unknown)).transpose()?.unwrap_or_default();
            progress.version = secret.and_then(|secret| secret.metadata.resource_version);
            progress.state.set_options(format!("{:.16}", crate::names::hash(&format!("{:?}", self.config))), now);
            progress.is_loaded = true;
        }
        let before = progress.state.clone();
        progress.state.prune(own, now);
        if progress.state != before { self.save(progress).await } else { Ok(()) }
    }

    pub(super) async fn save(&self, progress: &mut Progress) -> Result<(), StoreError> {
        let key = self.config.state_secret(&progress.namespace);
        if progress.state.is_empty() {
            let Some(version) = progress.version.take() else { return Ok(()) };
            return self.cluster.delete(&key, &version).await;
        }
        let data = json!({"state": progress.state.encode()});
        let mut secret = self.secret(&key, progress.version.as_deref(), "Opaque", &data);
        secret["metadata"]["labels"] = json!({STATE_LABEL: "true"});
        progress.version = Some(self.cluster.write(&key, secret, false).await?);
        Ok(())
    }

    /// Asks about one certificate. Returns whether any needed that.
    async fn check_renewal_info(&self, progress: &mut Progress, own: &[&Tls]) -> bool {
        let now = self.clock.now();
        let current = own.iter().filter(|tls| now < tls.not_after);
        let current: BTreeMap<_, _> = current.filter_map(|tls| Some((tls.id.as_deref()?, *tls))).collect();
        progress.advice.retain(|id, _| current.contains_key(&**id));
        let is_due = |(id, _): &(&str, &Tls)| progress.advice.get(*id).is_none_or(|advice| advice.check_at <= now);
        let Some((id, tls)) = current.iter().map(|(id, tls)| (*id, *tls)).find(is_due) else { return false };
        let transport = Transport::new(&self.http, self.clock);
        let previous = progress.advice.get(id).and_then(|advice| advice.renew_at);
        let advice = renewal_info::check(&transport, &self.config.directory.url, (id, tls), previous, now).await;
        // A slow or failing server must leave time for the other steps.
        let advice = advice.unwrap_or_else(|kept| {
            let check_at = self.clock.now() + FAILURE_DELAY;
            for id in current.keys() {
                let other = progress.advice.entry((*id).to_owned()).or_insert(Advice { renew_at: None, check_at });
                other.check_at = other.check_at.max(check_at);
            }
            kept
        });
        let advice = Advice { check_at: advice.check_at + self.clock.since(now), ..advice };
        progress.advice.insert(id.to_owned(), advice);
        true
    }

    async fn store(&self, progress: &mut Progress, (key, order): &(Key, Order), tls: &Tls) {
        let written = self.write_certificate(key, order, &tls.certificate, false).await;
        let now = self.clock.now();
        let failures = progress.writes.entry(key.name.clone()).or_default();
        let outcome = match written {
            Err(StoreError::Other(why)) => {
                failures.add(now);
                return self.cluster.report(&order.object, Err(why));
            }
            Err(StoreError::Conflict) => None,
            Ok(()) => Some(format!("Secret {key} has a new certificate for {:.500}", tls.names.join(", "))),
        };
        // The plan has the new Secret by then.
        *failures = Failures::pause(now + RETRY_DELAY);
        outcome.into_iter().for_each(|message| self.cluster.report(&order.object, Ok(message)));
    }

    async fn order(
        &'a self,
        progress: &mut Progress,
        names: &Names,
        needy: &[&(Key, Order)],
    ) -> Result<(), StoreError> {
        // A certificate that cannot be stored would still count against the server's rate limits.
        let mut probe = Ok(());
        for (key, order) in needy {
            probe = self
                .write_certificate(key, order, &Certificate { chain: String::new(), key: String::new() }, true)
                .await;
            if !matches!(probe, Err(StoreError::Other(_))) {
                break;
            }
        }
        if let Err(StoreError::Conflict) = probe {
            return probe;
        }
        let attempt = progress.state.attempt_mut(names);
        attempt.failures.add(self.clock.now());
        attempt.failures.error.clear();
        if attempt.chain.take().is_some() {
            (attempt.url, attempt.key) = (None, None);
        }
        self.save(progress).await?;
        let replaced = needy.iter().filter_map(|(_, order)| self.own_certificate(order));
        let mut replaced = replaced.filter(|tls| tls.names.iter().any(|name| names.contains(name)));
        let replaces = replaced.find_map(|tls| {
            tls.id.clone().filter(|id| progress.advice.get(id).is_some_and(|it| it.renew_at.is_some()))
        });
        let transport = Transport::new(&self.http, self.clock);
        let obtain = async {
            probe?;
            Session { manager: self, progress, transport: &transport, names }.obtain(replaces.as_deref()).await
        };
        let result = tokio::time::timeout(ATTEMPT_TIMEOUT, Box::pin(obtain)).await;
        let result = result.unwrap_or(Err(Failure::Interrupted("the order timed out".to_owned())));
        record(&mut progress.state, names, result, transport.retry_after(), self.clock.now())?;
        progress.reported_at = None;
        self.report_failures(progress);
        self.save(progress).await
    }

    /// Repeats the cause of each delay for as long as it lasts, because events expire.
    fn report_failures(&self, progress: &mut Progress) {
        let now = self.clock.now();
        if progress.reported_at.is_some_and(|time| now < time + REFRESH_INTERVAL) {
            return;
        }
        progress.reported_at = Some(now);
        let state = &progress.state;
        for (_, order) in &progress.orders {
            let held = self.held(order, &progress.advice).filter(|held| now < held.renew_at);
            let lacks = |host: &&String| held.is_none_or(|held| !held.tls.is_valid_for(host));
            let failure = order.hosts.iter().filter(lacks).find_map(|host| {
                let attempts = state.orders.iter().filter(|it| it.names.contains(host)).map(|it| &it.failures);
                let failures = state.hosts.get(host).into_iter().chain(attempts).filter(|it| !it.error.is_empty());
                Some((host, failures.max_by_key(|failures| failures.retry_at)?))
            });
            let Some((host, Failures { error, retry_at, .. })) = failure else { continue };
            let message = format!("cannot obtain a certificate for {host}: {error}; retrying at {retry_at:.0}");
            self.cluster.report(&order.object, Err(message));
        }
    }

    async fn write_certificate(
        &self,
        key: &Key,
        order: &Order,
        Certificate { chain, key: private_key }: &Certificate,
        dry_run: bool,
    ) -> Result<(), StoreError> {
        let version = order.current.as_ref().and_then(|secret| secret.resource_version.as_deref());
        let data = json!({"tls.crt": format!("{chain}\n"), "tls.key": format!("{private_key}\n")});
        self.cluster.write(key, self.secret(key, version, "kubernetes.io/tls", &data), dry_run).await.map(drop)
    }

    pub(super) fn secret(&self, key: &Key, version: Option<&str>, secret_type: &str, data: &Value) -> Value {
        let annotations = json!({ACME_DIRECTORY_ANNOTATION: self.config.directory.url});
        let metadata = json!({"name": key.name, "resourceVersion": version, "annotations": annotations});
        json!({"metadata": metadata, "type": secret_type, "stringData": data})
    }

    /// Returns the certificate of a Secret, if it is from the configured server.
    fn own_certificate<'b>(&self, order: &'b Order) -> Option<&'b Tls> {
        let is_own = |secret: &&Arc<Secret>| secret.acme_directory.as_ref() == Some(&self.config.directory.url);
        order.current.as_ref().filter(is_own)?.tls().ok()
    }

    /// A certificate of another ACME server, such as one for tests, counts as none.
    fn held<'b>(&self, order: &'b Order, advice: &HashMap<String, Advice>) -> Option<Held<'b>> {
        if let Some(tls) = self.own_certificate(order) {
            let advised = tls.id.as_ref().and_then(|id| advice.get(id)?.renew_at);
            return Some(Held { tls, renew_at: advised.unwrap_or_else(|| tls.renewal_time()), is_own: true });
        }
        // cert-manager renews earlier than this, in case it still runs.
        let tls = order.current.as_ref().filter(|secret| secret.acme_directory.is_none())?.tls().ok()?;
        Some(Held { tls, renew_at: tls.not_after - tls.lifetime() / 4, is_own: false })
    }
}

impl Progress {
    /// Takes the namespace's orders from a plan. A change of them is acted on at once.
    fn observe(&mut self, namespace: &str, plan: &Plan, now: Timestamp) {
        namespace.clone_into(&mut self.namespace);
        let orders = plan.orders.range(Key::new(namespace, "")..).take_while(|(key, _)| key.namespace == namespace);
        let version = |order: &Order| order.current.as_ref().map(|secret| secret.resource_version.clone());
        let summary = |(key, order): (&Key, &Order)| (key.clone(), order.hosts.clone(), version(order));
        // Deleting the state ends its delays.
        if std::mem::replace(&mut self.is_stored, plan.order_states.contains(namespace)) != self.is_stored {
            self.is_loaded = false;
            self.wake = self.wake.min(now);
        }
        let can_now_answer =
            !std::mem::replace(&mut self.answers_challenges, plan.answers_challenges) && plan.answers_challenges;
        if can_now_answer
            || orders.clone().map(summary).ne(self.orders.iter().map(|(key, order)| summary((key, order))))
        {
            self.wake = self.wake.min(now);
            self.writes.retain(|name, _| plan.orders.contains_key(&Key::new(namespace, name)));
        }
        self.orders = orders.map(|(key, order)| (key.clone(), order.clone())).collect();
    }

    fn is_settled(&self) -> bool {
        self.is_loaded && self.state.is_empty()
    }
}

/// Records the result of an attempt.
fn record(
    state: &mut State,
    names: &Names,
    result: Result<String, Failure>,
    retry_after: Option<Duration>,
    now: Timestamp,
) -> Result<(), StoreError> {
    let attempt = state.attempt_mut(names);
    let result = result.and_then(|chain| {
        let certificate = Certificate { chain: chain.trim().to_owned(), key: attempt.key.clone().unwrap_or_default() };
        Tls::parse(certificate).map_err(|why| Failure::Refused(format!("the server's certificate is unusable: {why}")))
    });
    match result {
        Ok(tls) => {
            attempt.chain = Some(tls.certificate.chain.clone());
            state.hosts.retain(|host, _| !names.contains(host));
        }
        Err(Failure::Stale) => return Err(StoreError::Conflict),
        Err(Failure::Interrupted(why)) => attempt.failures.explain(&why, retry_after, now),
        Err(Failure::Refused(why)) => {
            attempt.failures.explain(&why, retry_after, now);
            (attempt.url, attempt.key) = (None, None);
        }
        Err(Failure::Hosts(hosts)) => {
            state.orders.retain(|attempt| attempt.names != *names);
            for (host, why) in hosts {
                let failures = state.hosts.entry(host).or_default();
                failures.add(now);
                failures.explain(&why, retry_after, now);
            }
        }
    }
    Ok(())
}
