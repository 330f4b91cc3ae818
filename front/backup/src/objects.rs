//! The API objects in a snapshot of the store.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use corten_api::Typed;
use corten_api::api::core::v1::Node;
use corten_api::node_network::internal_ip;
use corten_api::well_known::SERVER_LABEL;
use corten_store::Backup;
use serde_json::Value;

use crate::json::{kind, namespace};

pub(crate) const NODES: &str = "minions";
pub(crate) const PODS: &str = "pods";
pub(crate) const VOLUMES: &str = "persistentvolumes";
pub(crate) const NAMESPACES: &str = "namespaces";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";
/// The ConfigMap in which `corten compose down` records the nodes of bind mounts.
pub(crate) const BIND_RECORD: &str = "compose-bind-mounts";

/// A key of the store, and its new object; `None` deletes it.
pub type Edit = (Bytes, Option<Value>);

/// Returns the addresses of the servers' nodes in a snapshot.
#[must_use]
pub fn server_addresses(snapshot: &Backup) -> Vec<IpAddr> {
    let objects = Objects::of(snapshot);
    let nodes = objects.list(NODES).filter_map(|node| Node::from_value(node).ok());
    let servers = nodes.filter(|node| node.metadata.labels.as_ref().is_some_and(|all| all.contains_key(SERVER_LABEL)));
    servers.filter_map(|node| internal_ip(&node)).collect()
}

/// Returns the key of an object. `name` is `NAMESPACE/NAME` for a namespaced one.
pub(crate) fn key(resource: &str, name: &str) -> Bytes {
    format!("/registry/{resource}/{name}").into()
}

/// Objects are parsed when they are asked for.
pub(crate) struct Objects(BTreeMap<Bytes, Bytes>);

impl Objects {
    pub(crate) fn of(snapshot: &Backup) -> Self {
        Self(snapshot.values().map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    /// Returns the keys and objects of a resource, by its name in the store.
    pub(crate) fn entries(&self, resource: &str) -> impl Iterator<Item = (&Bytes, Value)> + use<'_> {
        let prefix = Bytes::from(format!("/registry/{resource}/"));
        let entries = self.0.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix));
        entries.filter_map(|(key, value)| Some((key, serde_json::from_slice(value).ok()?)))
    }

    pub(crate) fn list(&self, resource: &str) -> impl Iterator<Item = Value> + use<'_> {
        self.entries(resource).map(|(_, object)| object)
    }

    /// `name` is `NAMESPACE/NAME` for a namespaced object.
    pub(crate) fn get(&self, resource: &str, name: &str) -> Option<Value> {
        self.at(&key(resource, name))
    }

    pub(crate) fn at(&self, key: &Bytes) -> Option<Value> {
        serde_json::from_slice(self.0.get(key)?).ok()
    }

    pub(crate) fn apply(&mut self, edits: &[Edit]) {
        for (key, object) in edits {
            match object {
                Some(object) => self.0.insert(key.clone(), object.to_string().into()),
                None => self.0.remove(key),
            };
        }
    }

    /// Returns the objects of all kinds in a namespace.
    pub(crate) fn in_namespace(&self, name: &str) -> Vec<Value> {
        self.entries_in(name).map(|(_, object)| object).collect()
    }

    /// Returns them with their keys.
    pub(crate) fn entries_in<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a Bytes, Value)> + use<'a> {
        let candidates =
            self.0.iter().filter(|(key, _)| key.rsplit(|byte| *byte == b'/').nth(1) == Some(name.as_bytes()));
        let objects = candidates.filter_map(|(key, value)| Some((key, serde_json::from_slice::<Value>(value).ok()?)));
        objects.filter(move |(_, object)| namespace(object) == name && !kind(object).is_empty())
    }

    /// Creates them from objects whose `kind` is the name of their resource.
    #[cfg(test)]
    pub(crate) fn from_json(objects: Value) -> Self {
        let entry = |object: &Value| {
            let name = format!("{}/{}", namespace(object), crate::json::name(object));
            let key = format!("/registry/{}/{}", kind(object), name.trim_start_matches('/'));
            (key.into(), object.to_string().into())
        };
        Self(corten_api::json::items(&objects).iter().map(entry).collect())
    }
}
