//! The API objects in a snapshot of the store.

use std::collections::BTreeMap;

use bytes::Bytes;
use corten_store::Backup;
use serde_json::Value;

use crate::json::namespace;

pub(crate) const NODES: &str = "minions";
pub(crate) const PODS: &str = "pods";
pub(crate) const VOLUMES: &str = "persistentvolumes";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";
/// The ConfigMap in which `corten compose down` records the nodes of bind mounts.
pub(crate) const BIND_RECORD: &str = "compose-bind-mounts";

/// A key of the store, and its new object; `None` deletes it.
pub type Edit = (Bytes, Option<Value>);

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
        serde_json::from_slice(self.0.get(format!("/registry/{resource}/{name}").as_bytes())?).ok()
    }

    /// Returns the objects of all kinds in a namespace.
    pub(crate) fn in_namespace(&self, name: &str) -> Vec<Value> {
        let candidates =
            self.0.iter().filter(|(key, _)| key.rsplit(|byte| *byte == b'/').nth(1) == Some(name.as_bytes()));
        let objects = candidates.filter_map(|(_, value)| serde_json::from_slice::<Value>(value).ok());
        objects.filter(|object| namespace(object) == name && object["kind"].is_string()).collect()
    }

    /// Creates them from objects whose `kind` is the name of their resource.
    #[cfg(test)]
    pub(crate) fn from_json(objects: Value) -> Self {
        let entry = |object: &Value| {
            let name = format!("{}/{}", namespace(object), crate::json::name(object));
            let key = format!("/registry/{}/{}", crate::json::text(&object["kind"]), name.trim_start_matches('/'));
            (key.into(), object.to_string().into())
        };
        Self(crate::json::items(&objects).iter().map(entry).collect())
    }
}
