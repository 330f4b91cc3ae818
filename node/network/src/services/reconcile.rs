//! The loop that keeps the service rules and DNS records in sync with the API.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use corten_api::api::core::v1::{Node as ApiNode, Service};
use corten_api::api::discovery::v1::EndpointSlice;
use corten_base::blocking;
use corten_client::Informers;
use parking_lot::RwLock;

use crate::dns;
use crate::health::{self, HealthCheckListeners};
use crate::netlink::Events;
use crate::problems::Source;
use crate::reconcile::{RETRY_DELAY, State};
use crate::service_cache::ServiceCache;
use crate::services::{self, ServiceProxy};

/// Fills `cache` from the API, and reconciles the rules and the DNS server once it is complete.
pub(crate) async fn run(
    state: &Arc<State>,
    informers: &Informers,
    table: ServiceProxy,
    cache: &Arc<RwLock<ServiceCache>>,
) -> io::Result<()> {
    let (services, slices) = (informers.get::<Service>(), informers.get::<EndpointSlice>());
    let nodes = informers.get::<ApiNode>();
    let shared = || (Arc::clone(cache), Arc::clone(state));
    let (for_services, for_slices, for_nodes) = (shared(), shared(), shared());
    services.on_change(move |before, after| {
        for_services.0.write().set_service(before, after);
        for_services.1.services_changed();
    });
    slices.on_change(move |before, after| {
        for_slices.0.write().set_slice(before, after);
        for_slices.1.services_changed();
    });
    let name = state.config.node_name.clone();
    nodes.on_change(move |_, after| {
        if let Some(this_node) = after.filter(|node| node.metadata.name.as_ref() == Some(&name))
            && for_nodes.0.write().set_node(this_node)
        {
            for_nodes.1.changed.notify_one();
        }
    });
    tokio::join!(services.synced(), slices.synced(), nodes.synced());
    state.problems.report(Source::LoadBalancer, None);
    let dns = dns::Supervisor::open(state, cache).await;
    tokio::select! {
        result = reconcile_service_rules(state, table, cache) => result,
        never = dns.run() => match never {},
    }
}

async fn reconcile_service_rules(
    state: &Arc<State>,
    mut table: ServiceProxy,
    cache: &Arc<RwLock<ServiceCache>>,
) -> io::Result<()> {
    let mut events = Events::nftables(table.port_id()?)?;
    let mut health_checks = HealthCheckListeners::default();
    loop {
        let (shared, shared_cache) = (Arc::clone(state), Arc::clone(cache));
        let result;
        (result, table) = blocking(move || (sync_rules(&shared, &mut table, &shared_cache), table)).await?;
        let listeners = match result {
            Ok(listeners) => listeners,
            Err(error) => {
                state.problems.report(Source::Rules, [services::problem(&error)]);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        // A load balancer sends traffic as soon as its health check passes, so the rules come first.
        health_checks.sync(health::plan(&cache.read(), &state.config.node_name));
        state.problems.report(Source::Rules, None);
        tokio::select! {
            biased;
            () = events.changed(services::is_about_our_tables) => {
                tracing::warn!("another program changed the nftables ruleset; restoring the service rules");
                table.invalidate();
            }
            () = state.changed.notified() => {}
            () = listeners.changed() => {}
        }
    }
}

fn sync_rules(
    state: &State,
    table: &mut ServiceProxy,
    cache: &RwLock<ServiceCache>,
) -> io::Result<services::listeners::Listeners> {
    let host_ports = state.host_ports.lock().clone();
    let dns_port = Some(state.dns_port.load(Ordering::Acquire)).filter(|port| *port != 0);
    let (tables, listeners) = table.plan(&cache.read(), &host_ports, dns_port);
    let result = table.program(tables);
    // After the table, which has the rules that make `route_localnet` safe.
    let targets = table.loopback_targets();
    if let Err(error) = state.update_host(|desired| desired.loopback_targets.replace(targets.clone()) != Some(targets))
    {
        tracing::warn!(%error, "cannot configure pod links for traffic from localhost");
    }
    result.map(|()| listeners)
}
