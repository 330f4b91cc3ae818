//! The loop that keeps the service rules, health checks, announcements and DNS records in sync with the API.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use corten_api::api::core::v1::{Node as ApiNode, Service};
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::networks;
use corten_api::well_known::BALANCER_PORTS_ANNOTATION;
use corten_base::blocking;
use corten_client::{Informers, Key};
use tokio::time::{Instant, sleep_until};

use super::announce::{self, Candidacies};
use super::hold::{Holds, Queue};
use super::listeners::POLL_INTERVAL;
use crate::health::{HealthCheckListeners, NodeHealth};
use crate::netlink::Events;
use crate::problems::{RETRY_DELAY, Source};
use crate::service_cache::forwarded;
use crate::services::{self, ServiceProxy};
use crate::state::State;
use crate::{IpFamily, dns};

/// Fills the service cache from the API, and reconciles the rules and the DNS server once it is complete.
pub(crate) async fn run(state: &Arc<State>, informers: &Informers, table: ServiceProxy) -> io::Result<()> {
    let (services, slices) = (informers.get::<Service>(), informers.get::<EndpointSlice>());
    let nodes = informers.get::<ApiNode>();
    let shared = || (Arc::clone(&state.services), Arc::clone(state));
    let (for_services, for_slices, for_nodes) = (shared(), shared(), shared());
    services.on_change(move |before, after| {
        for_services.0.write().set_service(before, after);
        for_services.1.services_changed();
        if [before, after]
            .into_iter()
            .flatten()
            .any(|it| it.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(networks::ANNOTATION)))
        {
            for_services.1.resolvers.changed.notify_one();
        }
    });
    slices.on_change(move |before, after| {
        for_slices.0.write().set_slice(before, after);
        for_slices.1.services_changed();
    });
    nodes.on_change(move |before, after| {
        let (cache, state) = &for_nodes;
        if cache.write().set_node(before, after, &state.config.node_name) {
            state.changed.notify_one();
        }
    });
    tokio::join!(services.synced(), slices.synced(), nodes.synced());
    state.has_services.send_replace(true);
    let has_namespaces = state.resolvers.watch_namespaces(informers).await;
    let dns = dns::Supervisor::open(&state.config, &state.dns, &state.problems, &state.changed, &state.services).await;
    let (candidacies, addresses) = Candidacies::new();
    tokio::select! {
        result = reconcile_service_rules(state, table, candidacies) => result,
        never = announce::run(state, addresses) => match never {},
        never = dns.run() => match never {},
        never = state.resolvers.run(informers, has_namespaces) => match never {},
    }
}

async fn reconcile_service_rules(
    state: &Arc<State>,
    mut table: ServiceProxy,
    mut candidacies: Candidacies,
) -> io::Result<()> {
    let mut events = Events::nftables(table.port_id()?)?;
    let mut health_checks = HealthCheckListeners::new(&state.config);
    // The Services whose rules have been planned, but not yet their health checks and announcements.
    let mut changed = BTreeSet::new();
    let mut next_poll = Instant::now() + POLL_INTERVAL;
    let mut holds = Holds::default();
    let mut queue = Queue::default();
    loop {
        // Before the rules are planned, so that they have every endpoint that ends a hold.
        let held = holds.plan(&state.services.read(), Instant::now());
        let refresh_listeners = Instant::now() >= next_poll;
        if refresh_listeners {
            next_poll = Instant::now() + POLL_INTERVAL;
        }
        let shared = Arc::clone(state);
        let guard = Arc::clone(&state.rule_sync).lock_owned().await;
        let span = tracing::debug_span!("services");
        let sync_span = span.clone();
        let sync = move || {
            let _guard = guard;
            let _entered = sync_span.enter();
            let synced = sync_rules(&shared, &mut table, refresh_listeners);
            if let Err(error) = queue.set(held) {
                tracing::warn!(%error, "cannot hold connections during an update; the kernel may lack nfnetlink_queue");
            }
            (synced, table, queue)
        };
        let (planned, result);
        let started = Instant::now();
        ((planned, result), table, queue) = blocking(sync).await?;
        span.in_scope(|| log_sync(&planned, &result, started));
        changed.extend(planned);
        health_checks
            .set_node(NodeHealth { is_current: result.is_ok(), is_leaving: state.services.read().is_leaving() });
        if let Err(error) = result {
            state.problems.report(Source::Rules, [services::problem(&error)]);
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        // Traffic arrives as soon as a health check passes or an address is announced, so the rules come first.
        health_checks.update(&state.services.read(), &changed, &state.config.node_name);
        candidacies.update(&state.services.read(), &changed, &state.config.node_name);
        changed.clear();
        state.problems.report(Source::Rules, None);
        tokio::select! {
            biased;
            () = events.changed(services::is_about_our_tables) => {
                tracing::warn!("another program changed the nftables ruleset; restoring the service rules");
                table.invalidate();
            }
            () = state.changed.notified() => {}
            () = sleep_until(holds.next_end().unwrap_or(next_poll)), if holds.next_end().is_some() => {}
            () = sleep_until(next_poll), if table.needs_listeners() => {}
        }
    }
}

fn log_sync(planned: &BTreeSet<Key>, result: &io::Result<()>, started: Instant) {
    for service in planned {
        tracing::debug!(%service, "planned rules of a changed Service");
    }
    tracing::debug!(succeeded = result.is_ok(), elapsed = ?started.elapsed(), "synced service rules");
}

/// Plans the changed Services, which it returns, and writes the table.
fn sync_rules(state: &State, table: &mut ServiceProxy, refresh_listeners: bool) -> (BTreeSet<Key>, io::Result<()>) {
    let changed = state.services.write().take_unplanned();
    table.set_services(&state.services.read(), &changed);
    table.set_host_ports(&state.host_ports.lock());
    table.set_dns_port(Some(state.dns.port.load(Ordering::Acquire)).filter(|port| *port != 0));
    let result = table.program(refresh_listeners);
    // After the table, which has the rules that make `route_localnet` safe.
    if result.is_ok() {
        update_loopback_targets(state, table);
        let family = if state.config.is_dual_stack() { IpFamily::of(state.config.node_ip) } else { IpFamily::V4 };
        state.annotate(BALANCER_PORTS_ANNOTATION, forwarded::encode(table.planner(family).local_balancer_ports()));
    }
    (changed, result)
}

fn update_loopback_targets(state: &State, table: &mut ServiceProxy) {
    let is_first = !std::mem::replace(&mut table.has_set_loopback_targets, true);
    let changes = table.planner(IpFamily::V4).take_loopback_changes();
    if changes.is_empty() && !is_first {
        return;
    }
    let result = state.update_host(|desired| {
        let targets = desired.loopback_targets.get_or_insert_default();
        if is_first {
            targets.clear();
        }
        for (address, is_target) in changes {
            _ = if is_target { targets.insert(address) } else { targets.remove(&address) };
        }
    });
    if let Err(error) = result {
        tracing::warn!(%error, "cannot configure pod links for traffic from localhost");
    }
}
