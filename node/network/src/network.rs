//! [`Network`], the crate's public interface.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_api::pod_options::Resolver;
use corten_base::try_blocking;
use corten_client::{Informers, NodeAnnotations};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::family::cidr;
use crate::ipam::PodAddresses;
use crate::netlink::Socket;
use crate::processes::{DNS_SOCKET, WIREGUARD_SOCKET};
use crate::services::listeners;
use crate::state::State;
use crate::{
    Bridges, Config, Error, HostPort, IpFamily, Problem, Protocol, Range, UnreachableNode, bridge, dns, firewall, host,
    ipv6, links, overlay, policy, policy_routing, probe, reconcile, services,
};

/// How long `attach` waits for the node's pod CIDR to be assigned.
const RANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the first pods wait for the endpoints of Services, whose addresses they must not get.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's network.
pub struct Network {
    state: Arc<State>,
    policy: Arc<policy::Enforcer>,
    ranges: watch::Sender<Vec<Range>>,
    bridges: Bridges,
}

impl Network {
    /// Sets up forwarding, the DNS address and the nftables table, and repairs the routes of existing pods.
    pub async fn open(config: Config) -> Result<Arc<Self>, Error> {
        let state = Arc::new(State::new(config));
        let shared = Arc::clone(&state);
        try_blocking(move || {
            // An error recurs below, with its remedy.
            if !shared.config.is_dual_stack() && services::has_table(IpFamily::V6).unwrap_or(false) {
                remove_ipv6()?;
            }
            for (pod, addresses) in links::pods(&Socket::route()?, shared.config.families())? {
                shared.addresses.lock().reserve(&pod, addresses);
            }
            if let Some(last) = shared.last_address.load() {
                shared.addresses.lock().continue_after(last);
            }
            overlay::block_plain_text(&shared.config)?;
            let _ = host::enable_forwarding(&shared.config); // `run` reports a failure
            shared.reconcile_host()
        })
        .await
        .map_err(|error| Error::cannot("set up links and routes", error))?;
        let shared = Arc::clone(&state);
        try_blocking(move || services::open(&shared.config)).await.map_err(|error| {
            let Problem { message, remedy, .. } = services::problem(&error);
            Error { message: format!("{message}; {remedy}") }
        })?;
        Ok(Arc::new(Self {
            bridges: Bridges::new(Arc::clone(&state)),
            state,
            policy: Arc::default(),
            ranges: watch::Sender::default(),
        }))
    }

    /// The networks of Docker containers.
    #[must_use]
    pub fn bridges(&self) -> Bridges {
        self.bridges.clone()
    }

    /// Allocates IPs and creates a veth pair for a pod's network namespace. Idempotent by UID, also across processes,
    /// except that a pod gains an IPv6 address once the node has such a range.
    pub async fn attach(&self, pod_uid: &str, netns: &Path) -> Result<Vec<IpAddr>, Error> {
        self.connect(pod_uid, netns).instrument(tracing::debug_span!("attach", uid = %pod_uid)).await
    }

    async fn connect(&self, pod_uid: &str, netns: &Path) -> Result<Vec<IpAddr>, Error> {
        let addresses = self.addresses_for(pod_uid).await?;
        let address = addresses.ipv4;
        tracing::debug!(%address, "allocated pod IP");
        self.policy
            .admit(pod_uid, address)
            .await
            .map_err(|error| Error::cannot(format_args!("apply the network policies of pod {pod_uid}"), error))?;
        tracing::debug!("network policies are in place");
        let (pod, netns, state) = (pod_uid.to_owned(), netns.to_owned(), Arc::clone(&self.state));
        // On failure the IP stays allocated, since a partly configured link may use it. `detach` or `retain` releases
        // it.
        try_blocking(move || {
            // A pod also starts on a full disk.
            let _ = state.last_address.save(|| state.addresses.lock().last().unwrap_or(address));
            state.attach(pod, addresses, &netns)
        })
        .await
        .map_err(|error| Error::cannot(format_args!("connect pod {pod_uid}"), error))?;
        tracing::debug!("created pod link");
        Ok(addresses.all().collect())
    }

    /// Gives an attached pod of this namespace its view of DNS at 127.0.0.11, until it is detached. Idempotent.
    pub async fn add_resolver(&self, pod_uid: &str, namespace: &str, resolver: &Resolver) -> Result<(), Error> {
        let state = Arc::clone(&self.state);
        let owned = (pod_uid.to_owned(), namespace.to_owned(), resolver.clone());
        try_blocking(move || {
            let attachment = state.attachment(&owned.0).ok_or_else(|| std::io::Error::other("it has no link"))?;
            state.resolvers.add(&owned.0, attachment, &owned.1, &owned.2)
        })
        .await
        .map_err(|error| Error::cannot(format_args!("redirect 127.0.0.11 in pod {pod_uid}"), error))
    }

    /// Replaces the host ports of an attached pod. They are closed when the pod is detached.
    pub fn expose(&self, pod_uid: &str, ports: &[HostPort]) -> Result<(), Error> {
        for HostPort { address, port, .. } in ports {
            if let Some(why) = address.and_then(|address| self.check_host_ip(address).err()) {
                return Err(Error::cannot(format_args!("open port {port} to pod {pod_uid}"), why));
            }
        }
        let mut all = self.state.host_ports.lock();
        let before = all.remove(pod_uid);
        if !ports.is_empty() {
            let addresses = self.state.addresses.lock().get(pod_uid);
            let addresses = addresses
                .ok_or_else(|| Error::cannot(format_args!("open ports to pod {pod_uid}"), "it has no link"))?;
            all.insert(pod_uid.to_owned(), (addresses, ports.to_vec()));
        }
        if before.as_ref() != all.get(pod_uid) {
            tracing::debug!(uid = pod_uid, ports = ports.len(), "host ports changed");
            self.state.changed.notify_one();
        }
        Ok(())
    }

    /// Whether a program in an attached pod listens on one of these TCP ports, or on any if there are none; `None` if that cannot be determined.
    pub async fn is_listening(&self, pod_uid: &str, ports: &[u16]) -> Option<bool> {
        let (pod, ports, state) = (pod_uid.to_owned(), ports.to_vec(), Arc::clone(&self.state));
        corten_base::blocking(move || in_pod(&state, &pod, || listeners::has_tcp_listener(&ports))).await.ok()?
    }

    /// Lists the TCP and the UDP listeners of an attached pod, or of the node. Each is `None` if the kernel cannot.
    pub async fn sockets(&self, pod_uid: Option<String>) -> Option<[Option<Vec<SocketAddr>>; 2]> {
        let state = Arc::clone(&self.state);
        let list = || {
            Ok([Protocol::Tcp, Protocol::Udp].map(|protocol| {
                let all = listeners::all(protocol).ok()?;
                Some(all.into_iter().filter(|socket| socket.ip() != dns::EMBEDDED_DNS).collect())
            }))
        };
        corten_base::blocking(move || pod_uid.map_or_else(|| list().ok(), |pod| in_pod(&state, &pod, list)))
            .await
            .ok()?
    }

    fn check_host_ip(&self, address: IpAddr) -> Result<(), String> {
        let config = &self.state.config;
        if !config.families().contains(&IpFamily::of(address)) {
            Err(format!("{address} needs a dual-stack cluster"))
        } else if address == IpFamily::V6.localhost() {
            Err(format!("the kernel cannot forward {address} to a pod; use 127.0.0.1"))
        } else if address == config.dns_address || std::net::UdpSocket::bind((address, 0)).is_err() {
            // Otherwise a pod could intercept traffic for other hosts.
            Err(format!("{address} is not an address of this node"))
        } else {
            Ok(())
        }
    }

    async fn addresses_for(&self, pod: &str) -> Result<PodAddresses, Error> {
        let failed = |why: &str| Error::cannot(format_args!("allocate an IP for pod {pod}"), why);
        if policy::Origin::of(pod) == policy::Origin::Api {
            let mut has_services = self.state.has_services.subscribe();
            let _ = tokio::time::timeout(SERVICES_TIMEOUT, has_services.wait_for(|has| *has)).await;
            self.state.has_services.send_replace(true);
        }
        let allocate = || {
            let endpoints = self.state.services.read().endpoint_addresses();
            self.state.addresses.lock().allocate(pod, &endpoints)
        };
        if let Some(addresses) = allocate() {
            return Ok(addresses);
        }
        let mut ranges = self.ranges.subscribe();
        match tokio::time::timeout(RANGE_TIMEOUT, ranges.wait_for(|ranges| !ranges.is_empty())).await {
            Ok(_) => allocate().ok_or_else(|| failed("the node's pod CIDR is exhausted")),
            Err(_) => Err(failed("the node has no pod CIDR yet")),
        }
    }

    /// Removes a pod's host ports and veth pair, and releases its IP. Idempotent.
    pub async fn detach(&self, pod_uid: &str) -> Result<(), Error> {
        self.expose(pod_uid, &[])?;
        let (pod, state) = (pod_uid.to_owned(), Arc::clone(&self.state));
        try_blocking(move || {
            state.forget(&pod);
            links::detach(&pod)
        })
        .await
        .map_err(|error| Error::cannot(format_args!("disconnect pod {pod_uid}"), error))?;
        self.state.addresses.lock().release(pod_uid);
        self.policy.release();
        tracing::debug!(uid = pod_uid, "removed pod link and released its IP");
        Ok(())
    }

    /// Removes the links of all pods whose UID fails `keep`. A link that is still being created counts as its pod's.
    pub async fn retain(&self, keep: impl Fn(&str) -> bool + Send) -> Result<(), Error> {
        let failed = |error| Error::cannot("remove the links of deleted pods", error);
        let mut stale = try_blocking(|| links::pod_links(&Socket::route()?)).await.map_err(failed)?;
        // Read the allocations after listing the links, because a pod's IP is allocated before its link is created.
        links::fill_missing_aliases(&mut stale, self.state.addresses.lock().pods());
        stale.retain(|link| !keep(&link.alias));
        let state = Arc::clone(&self.state);
        let removed = try_blocking(move || {
            stale.iter().for_each(|link| state.forget(&link.alias));
            links::remove(&Socket::route()?, &stale).map(|()| stale)
        })
        .await
        .map_err(failed)?;
        for link in removed {
            self.expose(&link.alias, &[])?;
            self.state.addresses.lock().release(&link.alias);
            self.policy.release();
        }
        Ok(())
    }

    /// Sets the node's pod CIDRs, from which pod IPs are allocated. Those of a family that is not in use are ignored.
    pub async fn set_pod_ranges(&self, ranges: Vec<Range>) -> Result<(), Error> {
        let in_use = self.state.config.families().iter().filter_map(|family| family.find_range(ranges.iter().copied()));
        let ranges: Vec<Range> = in_use.collect();
        if *self.ranges.borrow() == ranges {
            return Ok(());
        }
        tracing::debug!(cidrs = ?Vec::from_iter(ranges.iter().copied().map(cidr)), "pod CIDRs changed");
        let (state, desired) = (Arc::clone(&self.state), ranges.clone());
        // First, because the routes of new pods may need a gateway address.
        let result = try_blocking(move || state.update_host(|host| host.pod_ranges = desired)).await;
        self.state.addresses.lock().set_ranges(ranges.clone());
        self.ranges.send_replace(ranges);
        result.map(drop).map_err(|error| Error::cannot("add the routes for the pod CIDRs", error))
    }

    /// Subscribes to the pod CIDRs that are in use; none until they are set.
    #[must_use]
    pub fn pod_ranges(&self) -> watch::Receiver<Vec<Range>> {
        self.ranges.subscribe()
    }

    /// Makes [`Self::attach`] wait until [`Self::run`] has applied the network policies. Call it before the first attach.
    pub fn expect_run(&self) {
        self.policy.expect_run();
    }

    /// Reconciles service rules, DNS, routes, the overlay and the firewall until `cancel` fires. All of them stay
    /// in place afterwards.
    pub async fn run(&self, informers: &Informers, cancel: CancellationToken) -> Result<(), Error> {
        let result = cancel.run_until_cancelled(Box::pin(reconcile::run(&self.state, &self.policy, informers))).await;
        result.unwrap_or(Ok(())).map_err(|error| Error::cannot("watch the kernel's network state", error))
    }

    /// Makes the elections for pool addresses tell this node's cluster from its copies and from other clusters.
    pub fn use_lineage(&self, current: crate::CurrentLineage) {
        self.state.lineage.get_or_init(|| current);
    }

    /// Sets the stub domains, host entries and rewrites of cluster DNS.
    pub fn set_dns_rules(&self, rules: Vec<corten_api::dns_rule::DnsRule>) {
        *self.state.dns.rules.lock() = rules;
        self.state.dns.names_changed.notify_one();
    }

    /// Replaces the DNS server, without a gap, by one that runs from a copy of its program. Needs [`Self::run`].
    pub async fn run_dns_from(&self, program: std::path::PathBuf) -> Result<(), Error> {
        let (done, replaced) = tokio::sync::oneshot::channel();
        *self.state.dns.replacement.lock() = Some(dns::Replacement { program, done });
        self.state.dns.names_changed.notify_one();
        replaced.await.map_err(|_| Error::cannot("replace the DNS server", "its successor did not start"))
    }

    /// The annotations that this node's Node must have.
    #[must_use]
    pub fn annotations(&self) -> watch::Receiver<NodeAnnotations> {
        self.state.annotations.subscribe()
    }

    /// The nodes that do not respond to this one, as [`Self::run`] finds them.
    #[must_use]
    pub fn unreachable_nodes(&self) -> watch::Receiver<Vec<UnreachableNode>> {
        self.state.unreachable.subscribe()
    }

    /// The running nodes that this one cannot exchange pod traffic with, if it is the side that should get no new pods.
    #[must_use]
    pub fn cut_off_from(&self) -> watch::Receiver<Vec<String>> {
        self.state.cut_off_from.subscribe()
    }

    /// The faults that currently keep pods from resolving names or reaching Services.
    #[must_use]
    pub fn problems(&self) -> watch::Receiver<Vec<Problem>> {
        self.state.problems.subscribe()
    }

    /// Returns once [`Self::run`] has attempted everything for the first time, so that [`Self::problems`] is complete.
    pub async fn reconciled(&self) {
        self.state.problems.complete().await;
    }
}

/// Runs `read` in the network namespace of an attached pod. Blocks.
fn in_pod<T: Send>(state: &State, pod: &str, read: impl FnOnce() -> std::io::Result<T> + Send) -> Option<T> {
    links::in_namespace(&state.attachment(pod)?.1.open().ok()?, read).ok()
}

/// Removes what an earlier process has set up for IPv6. The table that shows that there is any goes last. Blocks.
fn remove_ipv6() -> std::io::Result<()> {
    host::remove_ipv6()?;
    policy_routing::purge(&[IpFamily::V6])?;
    overlay::remove_tables(&[IpFamily::V6])?;
    policy::remove_tables(&[IpFamily::V6])?;
    services::remove_tables(&[IpFamily::V6])
}

/// Removes every link, route and rule that this crate created in this network namespace. Idempotent.
pub async fn purge() -> Result<(), Error> {
    try_blocking(|| probe::remove_links().and_then(|()| host::purge()))
        .await
        .map_err(|error| Error::cannot("remove the pods' links", error))?;
    try_blocking(bridge::purge).await.map_err(|error| Error::cannot("remove the networks of containers", error))?;
    try_blocking(overlay::purge).await.map_err(|error| Error::cannot("remove the overlay", error))?;
    try_blocking(|| policy_routing::purge(&IpFamily::ALL))
        .await
        .map_err(|error| Error::cannot("remove the routing rules", error))?;
    try_blocking(services::purge).await.map_err(|error| Error::cannot("remove the service rules", error))?;
    try_blocking(|| policy::remove_tables(&IpFamily::ALL))
        .await
        .map_err(|error| Error::cannot("remove the network policy rules", error))?;
    try_blocking(firewall::purge).await.map_err(|error| Error::cannot("remove the firewall rules", error))
}

/// Lists the problems that a cluster with these pod CIDRs would have in the current network namespace. Changes nothing
/// and needs no running cluster. Blocks.
#[must_use]
pub fn diagnose(cluster_ranges: &[Range], manage_firewall: bool) -> Vec<Problem> {
    let missing_ipv6 = cluster_ranges.iter().any(|range| range.0.is_ipv6()).then(ipv6::check_support).flatten();
    let ranges = Vec::from_iter(cluster_ranges.iter().copied().filter(|it| it.0.is_ipv4() || missing_ipv6.is_none()));
    if let Err(error) = ranges.iter().try_for_each(|range| services::check_support(*range)) {
        return vec![services::problem(&error)];
    }
    host::diagnose().into_iter().chain(firewall::diagnose(ranges, manage_firewall)).chain(missing_ipv6).collect()
}

/// Kills the processes of a run directory, and removes their files.
pub async fn stop_processes(run_dir: &Path) -> std::io::Result<()> {
    overlay::wireguard::stop_process(&run_dir.join(WIREGUARD_SOCKET)).await;
    dns::stop(&run_dir.join(DNS_SOCKET)).await
}
