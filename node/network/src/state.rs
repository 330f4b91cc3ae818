//! The state that [`crate::Network`] and the reconcile loops share.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use corten_client::NodeAnnotations;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::host_port::HostPorts;
use crate::ipam::{IpAllocator, PodAddresses};
use crate::last_address::LastAddress;
use crate::netlink::Socket;
use crate::problems::Problems;
use crate::resolvers::Resolvers;
use crate::service_cache::ServiceCache;
use crate::uplink::Uplink;
use crate::{Config, Problem, Range, dns, firewall, host, ipv6, links};

/// State shared by [`crate::Network`] and the loops.
pub(crate) struct State {
    pub(crate) config: Config,
    /// Why `config` lacks the IPv6 ranges of the cluster.
    pub(crate) missing_ipv6: Option<Problem>,
    pub(crate) addresses: Mutex<IpAllocator>,
    pub(crate) last_address: LastAddress,
    /// The pods that this process has attached, by UID.
    attached: Mutex<HashMap<String, (PodAddresses, links::Namespace)>>,
    /// The Services of the current run of the loops.
    pub(crate) services: Arc<RwLock<ServiceCache>>,
    /// Whether `services` has been complete, or a pod has waited for that in vain.
    pub(crate) has_services: watch::Sender<bool>,
    /// Held during a write of the service rules, which continues on its thread when the loops are cancelled.
    pub(crate) rule_sync: Arc<tokio::sync::Mutex<()>>,
    pub(crate) host_ports: Mutex<HostPorts>,
    /// Write-locked during a repair, which must not mistake a partly configured link for a damaged one.
    pub(crate) host: RwLock<host::Desired>,
    /// Signals that the service rules are outdated.
    pub(crate) changed: Notify,
    pub(crate) dns: Arc<dns::Signals>,
    /// The verdict of failure detection.
    pub(crate) unreachable: watch::Sender<Vec<UnreachableNode>>,
    /// The peers for whose sake this node should get no new pods.
    pub(crate) cut_off_from: watch::Sender<Vec<String>>,
    /// The Node annotations that describe this node's rules to the others.
    pub(crate) annotations: watch::Sender<NodeAnnotations>,
    pub(crate) lineage: std::sync::OnceLock<crate::CurrentLineage>,
    pub(crate) firewall: firewall::Signals,
    pub(crate) resolvers: Arc<Resolvers>,
    pub(crate) problems: Problems,
}

impl State {
    pub(crate) fn new(mut config: Config) -> Self {
        let missing_ipv6 = config.is_dual_stack().then(ipv6::check_support).flatten();
        if missing_ipv6.is_some() {
            config.cluster_ranges.truncate(1);
            config.service_ranges.truncate(1);
        }
        let (addresses, attached, host_ports, host, changed, problems) = Default::default();
        let (services, dns) = (Arc::default(), Arc::default());
        Self {
            last_address: LastAddress::new(&config.data_dir),
            resolvers: Arc::new(Resolvers::new(&config, Arc::clone(&services), Arc::clone(&dns))),
            config,
            missing_ipv6,
            addresses,
            attached,
            services,
            has_services: watch::Sender::default(),
            rule_sync: Arc::default(),
            host_ports,
            host,
            changed,
            dns,
            lineage: std::sync::OnceLock::new(),
            unreachable: watch::Sender::default(),
            cut_off_from: watch::Sender::default(),
            annotations: watch::Sender::default(),
            firewall: firewall::Signals::default(),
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
        self.dns.names_changed.notify_one();
    }

    /// Connects a pod and keeps it connected. Blocks.
    pub(crate) fn attach(&self, pod: String, addresses: PodAddresses, netns: &Path) -> io::Result<()> {
        let _no_repair = self.host.read();
        self.resolvers.release(addresses.ipv4, Some(&pod))?;
        links::attach(&pod, addresses, netns, Uplink::find(&Socket::route()?, &self.config)?)?;
        self.attached.lock().extend(links::Namespace::at(netns).map(|namespace| (pod, (addresses, namespace))));
        Ok(())
    }

    /// Returns the IPv4 address and the network namespace of a connected pod.
    pub(crate) fn attachment(&self, pod: &str) -> Option<(Ipv4Addr, links::Namespace)> {
        self.attached.lock().get(pod).map(|(addresses, namespace)| (addresses.ipv4, namespace.clone()))
    }

    /// Stops restoring the link of a pod, before it is removed. Blocks.
    pub(crate) fn forget(&self, pod: &str) {
        self.attached.lock().remove(pod);
        let address = self.addresses.lock().get(pod).map(|addresses| addresses.ipv4);
        // The next pod with this address tries again.
        let _ = address.map(|address| self.resolvers.release(address, None));
    }

    /// Recreates deleted pod links and corrects the MTU of the others, and returns how many.
    fn reattach(&self) -> io::Result<usize> {
        let (socket, attached) = (Socket::route()?, self.attached.lock());
        let uplink = Uplink::find(&socket, &self.config)?;
        let mut count = 0;
        for (pod, (addresses, namespace)) in attached.iter() {
            if namespace.repair(&socket, pod, *addresses, uplink)? {
                self.resolvers.repair(pod, addresses.ipv4)?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Repairs links and routes, and returns how many. Blocks.
    pub(crate) fn reconcile_host(&self) -> io::Result<usize> {
        self.update_host(|_| {})
    }

    /// Applies `update` to the desired state, and repairs links and routes.
    pub(crate) fn update_host(&self, update: impl FnOnce(&mut host::Desired)) -> io::Result<usize> {
        let mut desired = self.host.write();
        update(&mut desired);
        let pass = || {
            io::Result::Ok(
                host::reconcile(&self.config, &desired, |pod| self.addresses.lock().get(pod))? + self.reattach()?,
            )
        };
        // A pass fails if an address or link disappears between reading and writing.
        pass().or_else(|_| pass())
    }
}

/// A node that does not respond to this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreachableNode {
    /// Its name.
    pub name: String,
    pub(crate) ranges: Vec<Range>,
    /// The time of the first probe without a response.
    pub since: Instant,
}

impl UnreachableNode {
    /// The addresses of its endpoints: its pod CIDRs and its own.
    #[must_use]
    pub fn ranges(&self) -> Vec<Range> {
        self.ranges.clone()
    }
}
