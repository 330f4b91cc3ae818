//! The reconcile loops. Each runs once at the start, then whenever the API or the kernel reports a change.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU16;
use std::time::Duration;

use corten_base::blocking;
use corten_client::{Informers, NodeAnnotations};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use crate::ipam::{IpAllocator, PodAddresses};
use crate::last_address::LastAddress;
use crate::netlink::Socket;
use crate::problems::{Problems, Source};
use crate::service_cache::{Protocol, ServiceCache};
use crate::services::host_ports::HostPorts;
use crate::services::{self, ServiceProxy};
use crate::{
    Config, Problem, UnreachableNode, dns, firewall, host, ipv6, links, overlay, policy, policy_routing, probe,
    resolvers,
};

/// Delay after a failure.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// State shared by [`crate::Network`] and the loops.
pub(crate) struct State {
    pub(crate) config: Config,
    /// Why `config` lacks the IPv6 ranges of the cluster.
    pub(crate) missing_ipv6: Option<Problem>,
    pub(crate) addresses: Mutex<IpAllocator>,
    pub(crate) last_address: LastAddress,
    /// The pods that this process has attached, by UID.
    attached: Mutex<HashMap<String, (PodAddresses, links::Namespace)>>,
    /// The Services of the current [`run`].
    pub(crate) services: Arc<RwLock<ServiceCache>>,
    /// Whether `services` has been complete, or a pod has waited for that in vain.
    pub(crate) has_services: watch::Sender<bool>,
    /// Held during a write of the service rules, which continues on its thread when [`run`] is cancelled.
    pub(crate) rule_sync: Arc<tokio::sync::Mutex<()>>,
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
    /// The verdict of failure detection.
    pub(crate) unreachable: watch::Sender<Vec<UnreachableNode>>,
    /// The peers for whose sake this node should get no new pods.
    pub(crate) cut_off_from: watch::Sender<Vec<String>>,
    /// The Node annotations that describe this node's rules to the others.
    pub(crate) annotations: watch::Sender<NodeAnnotations>,
    pub(crate) lineage: std::sync::OnceLock<crate::CurrentLineage>,
    pub(crate) firewall: firewall::Signals,
    pub(crate) policy: policy::Enforcer,
    pub(crate) resolvers: resolvers::Resolvers,
    pub(crate) problems: Problems,
}

impl State {
    pub(crate) fn new(mut config: Config) -> Self {
        let missing_ipv6 = config.is_dual_stack().then(ipv6::check_support).flatten();
        if missing_ipv6.is_some() {
            config.cluster_ranges.truncate(1);
            config.service_ranges.truncate(1);
        }
        let (addresses, attached, host_ports, host, changed, names_changed, dns_port, problems) = Default::default();
        Self {
            last_address: LastAddress::new(&config.data_dir),
            config,
            missing_ipv6,
            addresses,
            attached,
            services: Arc::default(),
            has_services: watch::Sender::default(),
            rule_sync: Arc::default(),
            host_ports,
            host,
            changed,
            names_changed,
            dns_port,
            dns_replacement: Mutex::default(),
            lineage: std::sync::OnceLock::new(),
            unreachable: watch::Sender::default(),
            cut_off_from: watch::Sender::default(),
            annotations: watch::Sender::default(),
            firewall: firewall::Signals::default(),
            policy: policy::Enforcer::default(),
            resolvers: resolvers::Resolvers::default(),
            problems,
        }
    }

    /// Sets or removes an annotation of this node's Node.
    pub(crate) fn annotate(&self, key: &'static str, value: Option<String>) {
        self.annotations.send_if_modified(|all| {
            let is_changed = !all.contains(&(key, value.clone()));
            all.retain(|(other, _)| *other != key);
            all.push((key, value));
            is_changed
        });
    }

    pub(crate) fn services_changed(&self) {
        self.changed.notify_one();
        self.names_changed.notify_one();
    }

    /// Connects a pod and keeps it connected. Blocks.
    pub(crate) fn attach(&self, pod: String, addresses: PodAddresses, netns: &Path) -> io::Result<()> {
        let _no_repair = self.host.read();
        resolvers::release(self, addresses.ipv4, Some(&pod))?;
        links::attach(&pod, addresses, netns, host::Uplink::find(&Socket::route()?, &self.config)?)?;
        self.attached.lock().extend(links::Namespace::at(netns).map(|namespace| (pod, (addresses, namespace))));
        Ok(())
    }

    /// Returns the IPv4 address and the network namespace of a connected pod.
    pub(crate) fn attachment(&self, pod: &str) -> Option<(Ipv4Addr, links::Namespace)> {
        self.attached.lock().get(pod).map(|(addresses, namespace)| (addresses.ipv4, namespace.clone()))
    }

    /// Whether a program in a pod listens on one of these TCP ports; `None` if that cannot be determined. Blocks.
    pub(crate) fn is_listening(&self, pod: &str, ports: &[u16]) -> Option<bool> {
        let netns = self.attached.lock().get(pod)?.1.open().ok()?;
        links::in_namespace(&netns, || services::listeners::has_tcp_listener(ports)).ok()
    }

    /// Lists the TCP and the UDP listeners of a pod, or of the node. Blocks.
    pub(crate) fn sockets(&self, pod: Option<&str>) -> Option<[Option<Vec<SocketAddr>>; 2]> {
        let list = || {
            [Protocol::Tcp, Protocol::Udp].map(|protocol| {
                let all = services::listeners::all(protocol).ok()?;
                Some(all.into_iter().filter(|socket| socket.ip() != dns::EMBEDDED_DNS).collect())
            })
        };
        let Some(pod) = pod else { return Some(list()) };
        let netns = self.attached.lock().get(pod)?.1.open().ok()?;
        links::in_namespace(&netns, || Ok(list())).ok()
    }

    /// Stops restoring the link of a pod, before it is removed. Blocks.
    pub(crate) fn forget(&self, pod: &str) {
        self.attached.lock().remove(pod);
        let address = self.addresses.lock().get(pod).map(|addresses| addresses.ipv4);
        // The next pod with this address tries again.
        let _ = address.map(|address| resolvers::release(self, address, None));
    }

    /// Recreates deleted pod links and corrects the MTU of the others, and returns how many.
    fn reattach(&self) -> io::Result<usize> {
        let (socket, attached) = (Socket::route()?, self.attached.lock());
        let uplink = host::Uplink::find(&socket, &self.config)?;
        let mut count = 0;
        for (pod, (addresses, namespace)) in attached.iter() {
            if namespace.repair(&socket, pod, *addresses, uplink)? {
                resolvers::repair(self, pod, addresses.ipv4)?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Repairs links and routes, and returns how many. Blocks.
    pub(crate) fn reconcile_host(&self) -> io::Result<usize> {
        self.update_host(|_| true)
    }

    /// Applies `update` to the desired state and, if it returns true, repairs links and routes.
    pub(crate) fn update_host(&self, update: impl FnOnce(&mut host::Desired) -> bool) -> io::Result<usize> {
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
    // A write of the previous run would otherwise see the emptied cache, and remove the rules of all Services.
    drop(state.rule_sync.lock().await);
    let cache = Arc::clone(&state.services);
    resolvers::suspend(state);
    *cache.write() = ServiceCache::default();
    let table = ServiceProxy::new(&state.config)?;
    let port_id = table.port_id()?;
    tokio::select! {
        result = services::run(state, informers, table, &cache) => result,
        result = overlay::run(state, informers, port_id) => result,
        result = policy::run(state, informers) => result,
        result = reconcile_links_and_routes(state) => result,
        result = firewall::run(&state.config, port_id, &state.firewall, &state.problems) => result,
        result = probe::run(state, &cache) => result,
    }
}

async fn reconcile_links_and_routes(state: &Arc<State>) -> io::Result<()> {
    let mut events = host::events(&state.config)?;
    loop {
        let shared = Arc::clone(state);
        let pass = move || {
            (
                [host::enable_forwarding(&shared.config), policy_routing::reconcile(&shared.config)],
                shared.reconcile_host(),
            )
        };
        let (settings, repaired) = blocking(pass).await?;
        tracing::debug!(succeeded = repaired.is_ok(), "checked pod links and routes");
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
