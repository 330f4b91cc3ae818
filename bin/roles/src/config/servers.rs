//! Reads and writes what the servers share: the cluster options, their records and the turn to restart.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use anyhow::Context;
use bytes::Bytes;
use corten_admin_api::config::{Changes, Value};
use corten_admin_api::files::Files;
use corten_api::api::core::v1::{ConfigMap, Node, Secret};
use corten_api::meta::ObjectMeta;
use corten_api::node_network::{internal_ip, internal_ips};
use corten_api::status::Status;
use corten_apiserver::{Identity, Server};
use corten_base::Clock;
use corten_client::{Api, Informer};
use corten_config::Configuration;
use corten_config::cluster::{self, CONFIG_MAP, Document, NAMESPACE, OPTION_LABEL, Source};
use corten_pki::Pki;
use corten_store::{Snapshot, Store, cluster_version};
use kube::api::{DeleteParams, PostParams};

use super::LiveConfig;
use super::records::{self, Member, Record};
use crate::turns::{self, Turns};

/// Followed by the name of a server, the key of its [`Record`].
pub(crate) const RECORDS: &str = "/registry/corten/servers/";
/// Replaced files that are kept, so that `corten undo` can return to them.
const MAX_UNUSED_SECRETS: usize = 10;

/// This server's access to the shared state.
pub(super) struct Servers {
    pub(super) live: LiveConfig,
    pub(super) server: Weak<Server>,
    pub(super) store: Store,
    pub(super) nodes: Informer<Node>,
    pub(super) pki: Arc<Pki>,
    pub(super) clock: Clock,
    /// Held during a request that changes options, which a restart must not interrupt.
    pub(super) writing: tokio::sync::Mutex<()>,
}

/// The shared state at one revision of the store.
pub(super) struct State {
    pub(super) store_revision: u64,
    pub(super) cluster_version: u32,
    object: Option<ConfigMap>,
    pub(super) document: Option<Document>,
    /// The revision of `document`.
    pub(super) revision: u64,
    pub(super) members: Vec<Member>,
    /// The names in records that belong to no member.
    pub(super) former_members: Vec<String>,
    pub(super) restarting: Option<String>,
    pub(super) turns: Turns,
}

impl State {
    pub(super) fn document_or_initial(&self) -> Document {
        self.document.clone().unwrap_or_else(Document::initial)
    }

    /// Returns the document after these changes, with this server's values for the options that can now be settled.
    pub(super) fn after(&self, changes: &Changes, source: &Source, config: &Configuration) -> Document {
        let mut document = self.document_or_initial();
        document.apply(changes, source);
        let effective = config.effective.0.iter();
        let mut values: BTreeMap<String, Value> =
            effective.filter_map(|(name, resolved)| Some((name.clone(), resolved.value.clone().ok()?))).collect();
        values.extend(config.network().ranges.options().map(|(name, text)| (name.to_owned(), Value::Text(text))));
        let differing = records::differing(&self.members, &document.unsettled);
        document.settle(&values, &differing, changes, &config.node().name);
        document
    }
}

impl Servers {
    pub(super) fn name(&self) -> &str {
        &self.live.started().node().name
    }

    pub(super) fn server(&self) -> Result<Arc<Server>, Status> {
        self.server.upgrade().ok_or_else(Status::no_such_path)
    }

    pub(super) fn client(&self, user: Identity) -> Result<kube::Client, Status> {
        Ok(kube::Client::new(self.server()?.service(user), "default"))
    }

    /// Reads the state from a snapshot.
    pub(super) async fn observe(&self, snapshot: Snapshot) -> Result<State, Status> {
        let record = |(key, entry): (&Bytes, &corten_store::Entry)| {
            Some((
                String::from_utf8_lossy(&key[RECORDS.len()..]).into_owned(),
                serde_json::from_slice(&entry.value).ok()?,
            ))
        };
        let mut records: BTreeMap<String, Record> = snapshot.prefix(RECORDS.as_bytes()).filter_map(record).collect();
        let object = read_object(&snapshot);
        let mut state = State {
            store_revision: snapshot.revision(),
            cluster_version: cluster_version::of(&snapshot),
            document: object.as_ref().map(|object| parse(object, &snapshot)),
            object,
            revision: snapshot.get(object_key().as_bytes()).map_or(0, |entry| entry.mod_revision),
            members: Vec::new(),
            former_members: Vec::new(),
            restarting: snapshot
                .get(turns::OPTIONS.as_bytes())
                .map(|entry| String::from_utf8_lossy(&entry.value).into_owned()),
            turns: Turns::read(&snapshot),
        };
        // The store must copy on write while a snapshot is held.
        drop(snapshot);
        let alive = self.server()?.servers();
        for (name, address) in self.addresses(&records, &alive).await {
            let is_alive = name == self.name() || alive.contains(&address);
            state.members.push(Member { record: records.remove(&name), name, address, is_alive });
        }
        state.former_members = records.into_keys().collect();
        Ok(state)
    }

    /// Returns the servers by name. An external etcd has no list of them: there, a server belongs to the cluster from
    /// when it is first seen alive until its Node is deleted.
    async fn addresses(&self, records: &BTreeMap<String, Record>, alive: &[IpAddr]) -> BTreeMap<String, IpAddr> {
        let config = self.live.started();
        let mut servers = BTreeMap::new();
        if config.options.uses_external_etcd() {
            self.nodes.synced().await;
            let exists = |(name, record): &(&String, &Record)| {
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

    /// Fails if no server could run with `new`.
    pub(super) fn validate(&self, old: &Document, new: &Document) -> Result<(), Status> {
        let config = self.live.started();
        let (ranges, nodes) = (config.network().ranges, self.nodes.list());
        let mut addresses: Vec<IpAddr> = nodes.iter().flat_map(|node| internal_ips(node)).collect();
        // No Node lists an IPv6 address before the cluster has IPv6, and the ranges cannot be corrected afterwards.
        if old.complete(ranges).ipv6.is_none() && new.complete(ranges).ipv6.is_some() {
            addresses.extend(corten_network::host_addresses().into_keys().filter(IpAddr::is_ipv6));
        }
        let version = cluster_version::of(&self.store.snapshot());
        cluster::validate(old, new, ranges, &addresses, &config.paths().run_dir)
            .and_then(|()| super::overlay::check_change(old, new, &nodes))
            .and_then(|()| super::dual_stack::check_change(old.complete(ranges), new.complete(ranges), version, &nodes))
            .map_err(|error| Status::failure(422, "Invalid", format!("{error:#}")))
    }

    /// Replaces the document of `state` as `user`. Returns false if someone else has changed it since.
    pub(super) async fn write(&self, state: &State, mut document: Document, user: Identity) -> Result<bool, Status> {
        self.validate(&state.document_or_initial(), &document)?;
        let secrets = Api::<Secret>::namespaced(self.client(Identity::controller_manager())?, NAMESPACE);
        let config_maps = Api::<ConfigMap>::namespaced(self.client(user)?, NAMESPACE);
        let mut created = Vec::new();
        let write = async {
            for (name, entry) in document.entries.iter_mut().filter(|(_, entry)| entry.secret.is_none()) {
                if let Some(content) = &entry.secret_content(name) {
                    entry.secret = secrets.create(&PostParams::default(), &secret(name, content)).await?.metadata.name;
                    created.extend(entry.secret.clone());
                }
            }
            let mut object = state.object.clone().unwrap_or_default();
            document.store_in(&mut object);
            match state.object {
                Some(_) => config_maps.replace(CONFIG_MAP, &PostParams::default(), &object).await,
                None => config_maps.create(&PostParams::default(), &object).await,
            }
        };
        let result = write.await;
        // After a timeout, the write may still take effect.
        let unused = match &result {
            Ok(_) => unused_secrets(&self.store.snapshot(), &document),
            Err(kube::Error::Api(status)) if status.code < 500 => created,
            Err(_) => Vec::new(),
        };
        for name in unused {
            if let Err(error) = secrets.delete(&name, &DeleteParams::default()).await {
                tracing::debug!(name, %error, "cannot delete an unused Secret");
            }
        }
        match result {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
            Err(kube::Error::Api(status)) => Err(Status::failure(
                status.code,
                if status.code == 403 { "Forbidden" } else { "Invalid" },
                status.message,
            )),
            Err(error) => Err(Status::internal(error)),
        }
    }

    /// Reads the current state.
    pub(super) async fn read(&self) -> anyhow::Result<State> {
        let snapshot = self.store.read().await.context("cannot read the store")?;
        self.observe(snapshot).await.map_err(|status| anyhow::anyhow!(status.message))
    }
}

/// Whether a server has the turn to restart for new options or keys.
pub(crate) fn is_restarting_for_options(snapshot: &Snapshot) -> bool {
    snapshot.get(turns::OPTIONS.as_bytes()).is_some()
}

pub(super) fn object_key() -> String {
    format!("/registry/configmaps/{NAMESPACE}/{CONFIG_MAP}")
}

pub(super) fn secret_key(name: &str) -> String {
    format!("{}{NAMESPACE}/{name}", crate::SECRETS_PREFIX)
}

pub(super) fn read_object(snapshot: &Snapshot) -> Option<ConfigMap> {
    corten_api::Typed::from_json(&snapshot.get(object_key().as_bytes())?.value).ok()
}

/// A Secret that can change would change the configuration without a check.
pub(super) fn parse(object: &ConfigMap, snapshot: &Snapshot) -> Document {
    Document::parse(object, |name| {
        let secret: Secret = corten_api::Typed::from_json(&snapshot.get(secret_key(name).as_bytes())?.value).ok()?;
        secret.data.filter(|_| secret.immutable == Some(true))
    })
}

fn secret(option: &str, content: &Files) -> Secret {
    let metadata = ObjectMeta {
        generate_name: Some(format!("{CONFIG_MAP}-{option}-")),
        labels: Some([(OPTION_LABEL.to_owned(), option.to_owned())].into()),
        ..ObjectMeta::default()
    };
    Secret { metadata, data: Some(content.clone()), immutable: Some(true), ..Secret::default() }
}

/// Returns the oldest of the Secrets that Corten created and no longer uses.
fn unused_secrets(snapshot: &Snapshot, document: &Document) -> Vec<String> {
    let prefix = secret_key(&format!("{CONFIG_MAP}-"));
    let unused = |(_, entry): (&Bytes, &corten_store::Entry)| {
        let ObjectMeta { name, labels, .. } = <Secret as corten_api::Typed>::from_json(&entry.value).ok()?.metadata;
        let is_unused = labels?.contains_key(OPTION_LABEL) && document.entries.values().all(|used| used.secret != name);
        Some((entry.create_revision, name.filter(|_| is_unused)?))
    };
    let by_age: BTreeMap<u64, String> = snapshot.prefix(prefix.as_bytes()).filter_map(unused).collect();
    by_age.into_values().rev().skip(MAX_UNUSED_SECRETS).collect()
}
