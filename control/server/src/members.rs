//! The servers of the cluster.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::Node;
use corten_api::node_network::internal_ip;
use corten_api::status::Status;
use corten_store::{Snapshot, cluster_version};

use crate::context::ServerContext;
use crate::record::{SERVERS, ServerRecord};
use crate::turns;

/// The servers at one revision of the store.
pub struct Membership {
    /// The servers by name.
    pub members: Vec<Member>,
    /// The names in records that belong to no member.
    pub former: Vec<String>,
    /// The server that has the turn to restart for new options or keys.
    pub restarting: Option<String>,
}

/// A server of the cluster.
#[derive(Clone, Debug)]
pub struct Member {
    /// The name of its node.
    pub name: String,
    /// Its node IP.
    pub address: IpAddr,
    /// Whether it can use the store.
    pub is_alive: bool,
    /// An earlier release writes none.
    pub record: Option<ServerRecord>,
}

impl Member {
    /// Returns the highest cluster version that it is known to support.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.record.as_ref().map_or(cluster_version::FIRST, |record| record.version)
    }
}

impl ServerContext {
    /// Returns the servers. One whose record is unreadable counts as of the first release, so it holds back the cluster
    /// version, changes of options and rotations.
    pub async fn membership(&self, snapshot: Snapshot) -> Result<Membership, Status> {
        let records = SERVERS.all(&snapshot).filter_map(|(name, record)| Some((name.to_owned(), record.ok()?)));
        let mut records: BTreeMap<String, ServerRecord> = records.collect();
        let turn = snapshot.get(turns::OPTIONS.as_bytes());
        let restarting = turn.map(|entry| String::from_utf8_lossy(&entry.value).into_owned());
        // The store must copy on write while a snapshot is held.
        drop(snapshot);
        let (alive, mut members) = (self.api()?.servers(), Vec::new());
        for (name, address) in self.addresses(&records, &alive).await {
            let is_alive = name == self.name() || alive.contains(&address);
            members.push(Member { record: records.remove(&name), name, address, is_alive });
        }
        Ok(Membership { members, former: records.into_keys().collect(), restarting })
    }

    /// Returns the servers by name. An external etcd has no list of them: there, a server belongs to the cluster from
    /// when it is first seen alive until its Node is deleted.
    async fn addresses(&self, records: &BTreeMap<String, ServerRecord>, alive: &[IpAddr]) -> BTreeMap<String, IpAddr> {
        let config = self.started();
        let mut servers = BTreeMap::new();
        if config.options.uses_external_etcd() {
            self.nodes.synced().await;
            let exists = |(name, record): &(&String, &ServerRecord)| {
                alive.contains(&record.address) || self.nodes.get("", name).is_some()
            };
            servers.extend(records.iter().filter(exists).map(|(name, record)| (name.clone(), record.address)));
            for address in alive.iter().filter(|address| **address != config.node().ip) {
                if !servers.values().any(|known| known == address) {
                    let node = self.node_addresses().into_iter().find(|(_, ip)| address == ip);
                    servers.insert(node.map_or_else(|| address.to_string(), |(name, _)| name), *address);
                }
            }
        } else {
            servers.extend(self.store.peers().await.into_iter().map(|peer| (peer.name, peer.address.ip())));
        }
        servers.insert(config.node().name.clone(), config.node().ip);
        servers
    }

    fn node_addresses(&self) -> Vec<(String, IpAddr)> {
        let address = |node: Arc<Node>| Some((node.metadata.name.clone()?, internal_ip(&node)?));
        self.nodes.list().into_iter().filter_map(address).collect()
    }
}
