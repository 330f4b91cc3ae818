//! The rules in the network namespace of a pod that is on [networks](corten_api::networks).
//!
//! They send 127.0.0.11 to the DNS server, and the fixed addresses of its neighbours to their cluster IPs. So an address
//! means something only to the pods of its network, and cannot capture the traffic of others.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corten_api::api::core::v1::Namespace as ApiNamespace;
use corten_api::pod_options::Resolver;
use corten_client::Informers;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use crate::dns::{self, Client, Clients, EMBEDDED_DNS};
use crate::family::{ipv4, single};
use crate::links::{self, Namespace};
use crate::netlink::Socket;
use crate::nftables::Transaction;
use crate::nftables::expressions::REGISTER;
use crate::problems::RETRY_DELAY;
use crate::service_cache::ServiceCache;
use crate::{Config, IpFamily, routing};

const DNS_TABLE: &str = "corten-resolver";
const ADDRESS_TABLE: &str = "corten-addresses";
const LOOPBACK_LINK: u32 = 1;

/// Destination addresses, each with its replacement.
type Redirects = BTreeMap<Ipv4Addr, Ipv4Addr>;

/// The pods that have such rules.
pub(crate) struct Resolvers {
    clients: Clients,
    dns_address: Ipv4Addr,
    dns: Arc<dns::Signals>,
    services: Arc<RwLock<ServiceCache>>,
    pods: Mutex<HashMap<String, Pod>>,
    /// The Services and the namespaces are known.
    is_synced: AtomicBool,
    /// Signals a change of the members of networks.
    pub(crate) changed: Notify,
}

struct Pod {
    client: Client,
    own_addresses: Vec<Ipv4Addr>,
    /// What this process last wrote.
    written: Option<Redirects>,
}

impl Resolvers {
    pub(crate) fn new(config: &Config, services: Arc<RwLock<ServiceCache>>, dns: Arc<dns::Signals>) -> Self {
        let (clients, dns_address) = (Clients::beside(&config.processes.dns_socket()), config.dns_address);
        let (pods, is_synced, changed) = Default::default();
        Self { clients, dns_address, dns, services, pods, is_synced, changed }
    }

    /// Gives an attached pod its view of DNS. Idempotent. Blocks.
    pub(crate) fn add(
        &self,
        uid: &str,
        (address, netns): (Ipv4Addr, Namespace),
        namespace: &str,
        resolver: &Resolver,
    ) -> io::Result<()> {
        let client = Client {
            pod: uid.to_owned(),
            namespace: namespace.to_owned(),
            networks: resolver.networks.keys().cloned().collect(),
            servers: resolver.servers.clone(),
            is_internal: resolver.internal == Some(true),
            netns,
        };
        self.clients.set(address, &client)?;
        let own_addresses: Vec<Ipv4Addr> = resolver.networks.values().flatten().copied().collect();
        configure(&client.netns, address, &own_addresses)?;
        write_table(&client.netns, DNS_TABLE, &[(EMBEDDED_DNS, self.dns_address)].into())?;
        let mut pods = self.pods.lock();
        let pod = pods.entry(uid.to_owned()).insert_entry(Pod { client, own_addresses, written: None }).into_mut();
        if self.is_synced.load(Ordering::Acquire) { self.update(pod) } else { Ok(()) }
    }

    /// Removes the record of an address, unless it is that of the pod `keep`. Blocks.
    pub(crate) fn release(&self, address: Ipv4Addr, keep: Option<&str>) -> io::Result<()> {
        let Some(client) = self.clients.get(address.into()).filter(|client| Some(&*client.pod) != keep) else {
            return Ok(());
        };
        self.pods.lock().remove(&client.pod);
        self.clients.remove(address)
    }

    /// Restores the route that a pod loses with its link. Blocks.
    pub(crate) fn repair(&self, uid: &str, address: Ipv4Addr) -> io::Result<()> {
        self.pods.lock().get(uid).map_or(Ok(()), |pod| configure(&pod.client.netns, address, &[]))
    }

    /// Stops the updates until the Services are known again.
    pub(crate) fn suspend(&self) {
        self.is_synced.store(false, Ordering::Release);
    }

    /// Adds the namespaces to the synced Services, if any of those is on a network. Returns whether it did.
    pub(crate) async fn watch_namespaces(self: &Arc<Self>, informers: &Informers) -> bool {
        if !self.services.read().has_members() {
            return false;
        }
        let namespaces = informers.get::<ApiNamespace>();
        let shared = Arc::clone(self);
        namespaces.on_change(move |before, after| {
            if shared.services.write().set_namespace(before, after) {
                shared.dns.names_changed.notify_one();
                shared.changed.notify_one();
            }
        });
        namespaces.synced().await;
        true
    }

    /// Keeps the addresses of all pods current. `has_namespaces` is the result of [`Self::watch_namespaces`].
    pub(crate) async fn run(self: &Arc<Self>, informers: &Informers, mut has_namespaces: bool) -> Infallible {
        self.is_synced.store(true, Ordering::Release);
        loop {
            has_namespaces = has_namespaces || self.watch_namespaces(informers).await;
            let shared = Arc::clone(self);
            let update_all = move || {
                let results: Vec<_> = shared.pods.lock().values_mut().map(|pod| shared.update(pod)).collect();
                results.into_iter().collect::<io::Result<()>>()
            };
            match corten_base::try_blocking(update_all).await {
                Ok(()) => self.changed.notified().await,
                Err(error) => {
                    tracing::warn!(%error, "cannot update the fixed addresses of a network");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    fn update(&self, pod: &mut Pod) -> io::Result<()> {
        let mut wanted = Redirects::new();
        let cache = self.services.read();
        for (key, _, member) in cache.members(&pod.client.namespace, &pod.client.networks) {
            let address = member.address.filter(|address| !pod.own_addresses.contains(address));
            if let Some((address, cluster_ip)) =
                address.zip(cache.get(key).and_then(|service| ipv4(service.cluster_ip(IpFamily::V4)?)))
            {
                wanted.entry(address).or_insert(cluster_ip);
            }
        }
        drop(cache);
        if pod.written.as_ref() != Some(&wanted) {
            write_table(&pod.client.netns, ADDRESS_TABLE, &wanted)?;
            pod.written = Some(wanted);
        }
        Ok(())
    }
}

/// Adds the pod's fixed addresses. Its queries get its own address as their source, so that they can leave it.
fn configure(netns: &Namespace, address: Ipv4Addr, own_addresses: &[Ipv4Addr]) -> io::Result<()> {
    let Some(netns) = netns.open_unchanged() else { return Ok(()) };
    let socket = links::in_namespace(&netns, Socket::route)?;
    socket.apply(&[], |batch| {
        routing::add_local_route(batch, LOOPBACK_LINK, EMBEDDED_DNS, address);
        for address in own_addresses {
            routing::add_address(batch, LOOPBACK_LINK, *address, libc::RT_SCOPE_HOST);
        }
    })
}

/// Replaces a table. A namespace that is gone needs none.
fn write_table(netns: &Namespace, name: &'static str, redirects: &Redirects) -> io::Result<()> {
    let Some(netns) = netns.open_unchanged() else { return Ok(()) };
    let mut table = Transaction::deleting(IpFamily::V4, name);
    if !redirects.is_empty() {
        table.create();
        table.chain("output", "nat", libc::NF_INET_LOCAL_OUT, -110);
    }
    for (from, to) in redirects {
        table.rule("output", |rule| {
            rule.destination_in(single(*from), true);
            rule.load_address((*to).into());
            rule.dnat_address(REGISTER);
        });
    }
    let socket = links::in_namespace(&netns, Socket::netfilter)?;
    let result = table.commit(&socket);
    std::thread::spawn(move || drop(socket)); // waits for a grace period
    result
}
