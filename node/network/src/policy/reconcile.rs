//! The loop that keeps the policy table in sync with the API. It watches only NetworkPolicies until there is one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corten_api::api::core::v1::{Namespace, Node, Pod};
use corten_api::api::networking::v1::NetworkPolicy;
use corten_base::{blocking, try_blocking};
use corten_client::{Informer, Informers, Kind};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::cache::{Cache, Policies, UnknownPods};
use super::table::{self, KernelState, Table};
use super::{Enforcer, Status};
use crate::IpFamily;
use crate::netlink::Events;
use crate::problems::{RETRY_DELAY, Source};
use crate::state::State;

/// After a sync, changes from the API wait this many times its duration, which bounds the CPU share of pod churn.
const THROTTLE_FACTOR: u32 = 9;
const MAX_THROTTLE: Duration = Duration::from_millis(500);

/// State shared by the loop and the informers' listeners.
#[derive(Default)]
struct Inputs {
    policies: Mutex<Policies>,
    /// Signals a change of a policy, pod or namespace.
    changed: Notify,
}

/// Returns only if it cannot subscribe to the kernel's notifications.
pub(crate) async fn run(state: &Arc<State>, enforcer: &Arc<Enforcer>, informers: &Informers) -> io::Result<()> {
    enforcer.expect_run();
    let (inputs, policies) = (Arc::new(Inputs::default()), informers.get::<NetworkPolicy>());
    let weak = (Arc::downgrade(&inputs), Arc::downgrade(enforcer));
    policies.on_change(move |before, after| {
        let (Some(inputs), Some(enforcer)) = (weak.0.upgrade(), weak.1.upgrade()) else { return };
        let mut policies = inputs.policies.lock();
        if policies.set(before, after) {
            // From now on new pods wait, even if the loop has not woken up yet.
            if matches!(*enforcer.status.borrow(), Status::Unused) {
                enforcer.expect_run();
            }
            inputs.changed.notify_one();
        }
    });
    policies.synced().await;
    loop {
        idle(state, enforcer, &inputs).await;
        enforce(state, enforcer, informers, &inputs).await?;
    }
}

/// Removes the table if the cluster has no policy, and returns once it has one.
async fn idle(state: &State, enforcer: &Enforcer, inputs: &Inputs) {
    while inputs.policies.lock().is_empty() {
        let problem =
            try_blocking(|| table::remove_tables(&IpFamily::ALL)).await.err().map(|error| table::problem(&error));
        let failed = problem.is_some();
        state.problems.report(Source::Policy, problem);
        if failed {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        if let policies = inputs.policies.lock()
            && policies.is_empty()
        {
            enforcer.status.send_replace(Status::Unused);
        }
        inputs.changed.notified().await;
    }
}

/// Reconciles the table, and returns once the cluster has no policy.
async fn enforce(
    state: &Arc<State>,
    enforcer: &Enforcer,
    informers: &Informers,
    inputs: &Arc<Inputs>,
) -> io::Result<()> {
    let listening = CancellationToken::new().drop_guard();
    let informers = informers.until(listening.token().clone());
    let cache = Arc::new(Mutex::new(Cache::new(&state.config.node_name, state.config.dns_address.into())));
    let pods = feed::<Pod>(&informers, &cache, inputs, Cache::set_pod);
    let namespaces = feed::<Namespace>(&informers, &cache, inputs, Cache::set_namespace);
    let nodes = feed::<Node>(&informers, &cache, inputs, Cache::set_node);
    loop {
        tokio::select! {
            _ = async { tokio::join!(pods.synced(), namespaces.synced(), nodes.synced()) } => break,
            () = inputs.changed.notified() => if inputs.policies.lock().is_empty() {
                return Ok(());
            },
        }
    }
    let mut table = Table::new(&state.config)?;
    let mut events = Events::nftables(table.port_id()?)?;
    let is_tampered = AtomicBool::new(false);
    loop {
        // Read first: the snapshot must include the address of every pod that has made a request.
        let request = enforcer.requested.load(Ordering::SeqCst);
        let (policies, start) = (inputs.policies.lock().clone(), Instant::now());
        if policies.is_empty() {
            return blocking(move || drop(table)).await.map_err(io::Error::from);
        }
        let (shared, cache) = (Arc::clone(state), Arc::clone(&cache));
        let result;
        (result, table) = blocking(move || (sync(&shared, &mut table, &cache, &policies), table)).await?;
        tracing::debug!(succeeded = result.is_ok(), elapsed = ?start.elapsed(), "synced network policy rules");
        let result = result.map_err(|error| table::problem(&error));
        let failure = result.as_ref().err().cloned();
        state.problems.report(Source::Policy, failure.clone().or_else(|| table.size_problem()));
        let result = result.map_err(|problem| format!("{}; {}", problem.message, problem.remedy));
        enforcer.status.send_replace(Status::Synced { request, result });
        if failure.is_some() {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        let not_before = Instant::now() + MAX_THROTTLE.min(start.elapsed() * THROTTLE_FACTOR);
        let is_relevant = |message: &_| {
            let is_ours = table::is_about_our_tables(message);
            is_tampered.fetch_or(is_ours, Ordering::Relaxed);
            is_ours
        };
        tokio::select! {
            biased;
            () = events.changed(is_relevant) => table.kernel = KernelState::Unverified,
            () = enforcer.addresses_changed.notified() => {}
            () = async {
                tokio::time::sleep_until(not_before).await;
                inputs.changed.notified().await;
            } => {}
        }
        if is_tampered.swap(false, Ordering::Relaxed) {
            tracing::warn!("another program changed the nftables ruleset; restoring the network policy rules");
            table.kernel = KernelState::Outdated;
        }
    }
}

/// Starts an informer, and applies its events to `cache` for as long as that exists.
fn feed<K: Kind>(
    informers: &Informers,
    cache: &Arc<Mutex<Cache>>,
    inputs: &Arc<Inputs>,
    set: fn(&mut Cache, Option<&K>, Option<&K>) -> bool,
) -> Informer<K> {
    let (informer, cache, inputs) = (informers.get::<K>(), Arc::downgrade(cache), Arc::clone(inputs));
    informer.on_change(move |before, after| {
        if cache.upgrade().is_some_and(|cache| set(&mut cache.lock(), before, after)) {
            inputs.changed.notify_one();
        }
    });
    informer
}

/// Writes the table, and returns the local pods whose policies are not known. Blocks.
fn sync(state: &State, table: &mut Table, cache: &Mutex<Cache>, policies: &Policies) -> io::Result<UnknownPods> {
    let addresses = state.addresses.lock();
    let local = |family: &IpFamily| {
        let local = addresses.pods().filter_map(|uid| Some((addresses.get(uid)?.get(*family)?, uid.to_owned())));
        (*family, local.collect())
    };
    let local = Vec::from_iter(state.config.families().iter().map(local));
    drop(addresses);
    let mut cache = cache.lock();
    let views = Vec::from_iter(local.into_iter().map(|(family, local)| cache.view(family, policies.clone(), local)));
    drop(cache);
    let unknown = views[0].unknown_pods();
    table.sync(views).map(|()| unknown)
}
