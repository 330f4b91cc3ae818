//! The reconcile loops. Each runs once at the start, then whenever the API or the kernel reports a change.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use corten_api::api::core::v1::{Node as ApiNode, Service};
use corten_api::api::discovery::v1::EndpointSlice;
use corten_base::blocking;
use corten_client::Informers;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::health::{self, HealthCheckListeners};
use crate::ipam::IpAllocator;
use crate::netlink::{Events, Socket};
use crate::problems::{Problems, Source};
use crate::service_cache::ServiceCache;
use crate::services::host_ports::HostPorts;
use crate::services::{self, ServiceProxy};
use crate::{Config, dns, firewall, host, links, policy_routing, probe};

/// Delay after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// State shared by [`crate::Network`] and the loops.
pub(crate) struct State {
    pub(crate) config: Config,
    pub(crate) addresses: Mutex<IpAllocator>,
    /// The pods that this process has attached, by UID.
    attached: Mutex<HashMap<String, (Ipv4Addr, links::Namespace)>>,
    pub(crate) host_ports: Mutex<HostPorts>,
    /// Write-locked during a repair, which must not mistake a partly configured link for a damaged one.
    pub(crate) host: RwLock<host::Desired>,
    /// Signals that the service rules are outdated.
    pub(crate) changed: Notify,
    /// Signals that the DNS server's records are outdated.
    pub(crate) names_changed: Notify,
    /// The port on which the DNS server listens; 0 until it is bound.
    pub(crate) dns_port: AtomicU16,
    /// A pending request to the DNS supervisor, announced through `names_changed`.
    pub(crate) dns_replacement: Mutex<Option<dns::Replacement>>,
    pub(crate) firewall: firewall::Signals,
    pub(crate) problems: Problems,
}

impl State {
    pub(crate) fn new(config: Config) -> Self {
        let (addresses, attached, host_ports, host, changed, names_changed, dns_port, problems) = Default::default();
        Self {
            config,
            addresses,
            attached,
            host_ports,
            host,
            changed,
            names_changed,
            dns_port,
            dns_replacement: Mutex::default(),
            firewall: firewall::Signals::default(),
            problems,
        }
    }

    fn services_changed(&self) {
        self.changed.notify_one();
        self.names_changed.notify_one();
    }

    /// Connects a pod and keeps it connected. Blocks.
    pub(crate) fn attach(&self, pod: String, address: Ipv4Addr, netns: &Path) -> io::Result<()> {
        let _no_repair = self.host.read();
        links::attach(&pod, address, netns, self.config.node_ip)?;
        self.attached.lock().extend(links::Namespace::at(netns).map(|namespace| (pod, (address, namespace))));
        Ok(())
    }

    /// Stops restoring the link of a pod, before it is removed. Blocks.
    pub(crate) fn forget(&self, pod: &str) {
        self.attached.lock().remove(pod);
    }

    /// Recreates deleted pod links, and returns how many.
    fn reattach(&self) -> io::Result<usize> {
        let (socket, attached) = (Socket::route()?, self.attached.lock());
        let pods = attached
            .iter()
            .map(|(pod, (address, namespace))| namespace.reattach(&socket, pod, *address, self.config.node_ip));
        pods.map(|repaired| repaired.map(usize::from)).sum()
    }

    /// Repairs links and routes, and returns how many. Blocks.
    pub(crate) fn reconcile_host(&self) -> io::Result<usize> {
        self.update_host(|_| true)
    }

    /// Applies `update` to the desired state and, if it returns true, repairs links and routes.
    fn update_host(&self, update: impl FnOnce(&mut host::Desired) -> bool) -> io::Result<usize> {
        let mut desired = self.host.write();
        if !update(&mut desired) {
            return Ok(0);
        }
        let pass = || {
            io::Result::Ok(
                host::reconcile(&self.config, &desired, |pod| self.addresses.lock().get(pod))? + self.reattach()?,
            )
        };
        // A pass fails if an address or link disappears between reading and writing.
        pass().or_else(|_| pass())
    }
}

/// Runs all loops. Returns only if one cannot subscribe to the kernel's notifications.
pub(crate) async fn run(state: &Arc<State>, informers: &Informers) -> io::Result<()> {
    let cache = Arc::new(RwLock::new(ServiceCache::default()));
    let (services, slices) = (informers.get::<Service>(), informers.get::<EndpointSlice>());
    let nodes = informers.get::<ApiNode>();
    let shared = || (Arc::clone(&cache), Arc::clone(state));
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
    let table = ServiceProxy::new(&state.config)?;
    let port_id = table.port_id()?;
    let from_api = async {
        tokio::join!(services.synced(), slices.synced(), nodes.synced());
        let dns = dns::Supervisor::open(state, &cache).await;
        tokio::select! {
            result = reconcile_service_rules(state, table, &cache) => result,
            never = dns.run() => match never {},
        }
    };
    tokio::select! {
        result = from_api => result,
        result = reconcile_links_and_routes(state) => result,
        result = firewall::run(&state.config, port_id, &state.firewall, &state.problems) => result,
        result = probe::run(state, &cache) => result,
    }
}

async fn reconcile_links_and_routes(state: &Arc<State>) -> io::Result<()> {
    let mut events = host::events()?;
    loop {
        let shared = Arc::clone(state);
        let pass =
            move || ([host::enable_forwarding(), policy_routing::reconcile(&shared.config)], shared.reconcile_host());
        let (settings, repaired) = blocking(pass).await?;
        if let Ok(count @ 1..) = repaired {
            tracing::info!(count, "restored pod links and routes");
        }
        let problems = settings.into_iter().filter_map(Result::err);
        state.problems.report(Source::Host, problems.chain(repaired.as_ref().err().map(host::problem)));
        if repaired.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        } else {
            events.changed(|message| host::is_relevant(&state.config, message)).await;
        }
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
