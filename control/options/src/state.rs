//! Reads and writes the cluster options.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use corten_admin_api::config::{Changes, Value};
use corten_admin_api::files::Files;
use corten_api::api::core::v1::{ConfigMap, Secret};
use corten_api::meta::ObjectMeta;
use corten_api::node_network::internal_ips;
use corten_api::status::Status;
use corten_apiserver::{Identity, Server};
use corten_client::Api;
use corten_config::cluster::{self, CONFIG_MAP, CheckChange, Document, NAMESPACE, OPTION_LABEL, Source};
use corten_config::{Configuration, Options};
use corten_server::turns::Turns;
use corten_server::{Membership, SECRETS_PREFIX, ServerContext, object, unavailable};
use corten_store::{Snapshot, cluster_version};
use kube::api::{DeleteParams, PostParams};

use crate::agreement;

/// Replaced files that are kept, so that `corten undo` can return to them.
const MAX_UNUSED_SECRETS: usize = 10;

/// The callbacks that check and apply the options of the components.
pub struct Components {
    /// Fails if they cannot run with these options.
    pub check: fn(&Options) -> anyhow::Result<()>,
    /// The same for a change that is not stored yet.
    pub check_change: CheckChange,
    /// Applies the live options of the API server.
    pub apply: fn(&Server, &Options) -> anyhow::Result<()>,
    /// Returns the addresses of this machine.
    pub host_addresses: fn() -> Vec<IpAddr>,
}

/// This server's access to the cluster options.
pub(crate) struct ClusterOptions {
    pub(crate) cx: Arc<ServerContext>,
    pub(crate) components: Components,
}

/// The shared state at one revision of the store.
pub(crate) struct State {
    pub(crate) cluster_version: u32,
    object: Option<ConfigMap>,
    pub(crate) document: Option<Document>,
    /// The revision of `document`.
    pub(crate) revision: u64,
    pub(crate) servers: Membership,
    pub(crate) turns: Turns,
}

impl State {
    pub(crate) fn document_or_initial(&self) -> Document {
        self.document.clone().unwrap_or_else(Document::initial)
    }

    /// Returns the document after these changes, with this server's values for the options that can now be settled.
    pub(crate) fn after(&self, changes: &Changes, source: &Source, config: &Configuration) -> Document {
        let mut document = self.document_or_initial();
        document.apply(changes, source);
        let effective = config.effective.0.iter();
        let mut values: BTreeMap<String, Value> =
            effective.filter_map(|(name, resolved)| Some((name.clone(), resolved.value.clone().ok()?))).collect();
        values.extend(config.network().ranges.options().map(|(name, text)| (name.to_owned(), Value::Text(text))));
        let differing = agreement::differing(&self.servers.members, &document.unsettled);
        document.settle(&values, &differing, changes, &config.node().name);
        document
    }
}

impl ClusterOptions {
    /// Reads the current state.
    pub(crate) async fn read(&self) -> Result<State, Status> {
        let snapshot = self.cx.store.read().await.map_err(anyhow::Error::from);
        self.observe(snapshot.map_err(|error| unavailable(error.context("cannot read the store")))?).await
    }

    /// Reads the state from a snapshot.
    pub(crate) async fn observe(&self, snapshot: Snapshot) -> Result<State, Status> {
        let object = read_object(&snapshot);
        let document = object.as_ref().map(|object| parse(object, &snapshot));
        let revision = snapshot.get(object_key().as_bytes()).map_or(0, |entry| entry.mod_revision);
        let (cluster_version, turns) = (cluster_version::of(&snapshot), Turns::read(&snapshot));
        let servers = self.cx.membership(snapshot).await?;
        Ok(State { cluster_version, object, document, revision, servers, turns })
    }

    /// Fails if no server could run with `new`.
    pub(crate) fn validate(&self, old: &Document, new: &Document) -> Result<(), Status> {
        let config = self.cx.started();
        let (ranges, nodes) = (config.network().ranges, self.cx.nodes.list());
        let mut addresses: Vec<IpAddr> = nodes.iter().flat_map(|node| internal_ips(node)).collect();
        // No Node lists an IPv6 address before the cluster has IPv6, and the ranges cannot be corrected afterwards.
        if old.complete(ranges).ipv6.is_none() && new.complete(ranges).ipv6.is_some() {
            addresses.extend((self.components.host_addresses)().into_iter().filter(IpAddr::is_ipv6));
        }
        let version = cluster_version::of(&self.cx.store.snapshot());
        cluster::validate(old, new, ranges, &addresses, &config.paths().run_dir, self.components.check_change)
            .and_then(|()| crate::versions::check_change(old, new, version))
            .and_then(|()| crate::overlay::check_change(old, new, &nodes))
            .and_then(|()| crate::dual_stack::check_change(old.complete(ranges), new.complete(ranges), version, &nodes))
            .map_err(|error| Status::failure(422, "Invalid", format!("{error:#}")))
    }

    /// Replaces the document of `state` as `user`. Returns false if someone else has changed it since.
    pub(crate) async fn write(&self, state: &State, mut document: Document, user: Identity) -> Result<bool, Status> {
        self.validate(&state.document_or_initial(), &document)?;
        let secrets = Api::<Secret>::namespaced(self.cx.client(Identity::controller_manager())?, NAMESPACE);
        let config_maps = Api::<ConfigMap>::namespaced(self.cx.client(user)?, NAMESPACE);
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
            Ok(_) => unused_secrets(&self.cx.store.snapshot(), &document),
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
}

pub(crate) fn object_key() -> String {
    format!("/registry/configmaps/{NAMESPACE}/{CONFIG_MAP}")
}

fn secret_key(name: &str) -> String {
    format!("{SECRETS_PREFIX}{NAMESPACE}/{name}")
}

pub(crate) fn read_object(snapshot: &Snapshot) -> Option<ConfigMap> {
    object(snapshot, &object_key())
}

/// A Secret that can change would change the configuration without a check.
pub(crate) fn parse(config_map: &ConfigMap, snapshot: &Snapshot) -> Document {
    Document::parse(config_map, |name| {
        let secret: Secret = object(snapshot, &secret_key(name))?;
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
