//! Restarts an annotated workload when the data of a ConfigMap or Secret that its pods use changes.
//!
//! The workload records a hash of each, so a change is also noticed if no controller ran at the time. ConfigMaps and
//! Secrets are watched only once a workload has opted in, and are not cached.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use corten_api::api::core::v1::{ConfigMap, Secret};
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Key, Kind, Next, partial_events};
use futures::StreamExt;
use kube::ResourceExt;
use kube::api::Patch;
use kube::core::ApiResource;
use kube::runtime::watcher::{Config, Event};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use crate::context::{Context, Error};

const OPT_IN: &str = "corten.dev/restart-on-config-change";
pub(crate) const HASHES: &str = "corten.dev/config-hashes";
/// The annotation of the pod template that causes a rollout.
const CHANGED_AT: &str = "corten.dev/config-changed-at";
/// Objects can have a megabyte each.
const PAGE_SIZE: u32 = 20;

/// Hashes by `KIND/NAME`; empty for an optional object that does not exist.
type Hashes = BTreeMap<String, String>;
/// Whether each `KIND/NAME` is optional.
type References = BTreeMap<String, bool>;

/// The workloads that have opted in. Their keys have the name `KIND/NAME`.
#[derive(Default)]
struct Users {
    references: Mutex<BTreeMap<Key, References>>,
    added: Notify,
}

pub(crate) async fn run(cx: Context) {
    let users = Arc::new(Users::default());
    enqueue::<Deployment>(&cx);
    enqueue::<StatefulSet>(&cx);
    enqueue::<DaemonSet>(&cx);
    let watches = async {
        users.added.notified().await;
        let kinds = [ApiResource::erase::<ConfigMap>(&()), ApiResource::erase::<Secret>(&())];
        tokio::join!(watch(&cx, &users, &kinds[0]), watch(&cx, &users, &kinds[1]));
    };
    let shared = Arc::clone(&users);
    let workers = cx.clone().run_workers(1, move |cx, key| {
        let users = Arc::clone(&shared);
        async move {
            match key.name.split_once('/').unwrap_or_default() {
                ("Deployment", name) => Box::pin(sync::<Deployment>(&cx, &users, &key, name)).await,
                ("StatefulSet", name) => Box::pin(sync::<StatefulSet>(&cx, &users, &key, name)).await,
                (_, name) => Box::pin(sync::<DaemonSet>(&cx, &users, &key, name)).await,
            }
            .map(|()| Next::Wait)
        }
    });
    tokio::join!(cx.cancel.run_until_cancelled(watches), workers);
}

fn enqueue<K: Kind>(cx: &Context) {
    fn state<K: Kind>(workload: Option<&K>) -> Option<(Option<i64>, [Option<&String>; 2])> {
        let annotations = [OPT_IN, HASHES].map(|key| workload?.annotations().get(key));
        (annotations != [None; 2]).then_some((workload?.meta().generation, annotations))
    }
    let queue = cx.queue.clone();
    cx.informers.get::<K>().on_change(move |old, new| {
        if let Some(Key { namespace, name }) = new.or(old).filter(|_| state(old) != state(new)).map(Key::from_object) {
            queue.add(Key::new(namespace, format!("{}/{name}", K::kind(&()))));
        }
    });
}

async fn watch(cx: &Context, users: &Users, resource: &ApiResource) {
    #[derive(Deserialize)]
    struct Named {
        metadata: ObjectMeta,
    }
    let mut events = partial_events(cx.client.clone(), resource, Config::default().page_size(PAGE_SIZE));
    while let Some(event) = events.next().await {
        if let Ok(Event::InitApply(Named { metadata }) | Event::Apply(Named { metadata })) = event {
            let (namespace, all) = (metadata.namespace.unwrap_or_default(), users.references.lock());
            let name = format!("{}/{}", resource.kind, metadata.name.unwrap_or_default());
            let neighbours = all.range(Key::new(&namespace, "")..).take_while(|(key, _)| key.namespace == namespace);
            neighbours.filter(|(_, used)| used.contains_key(&name)).for_each(|(key, _)| cx.queue.add(key.clone()));
        }
    }
}

async fn sync<K: Kind>(cx: &Context, users: &Users, key: &Key, name: &str) -> Result<(), Error> {
    users.references.lock().remove(key);
    let Some(workload) = cx.informers.get::<K>().get(&key.namespace, name) else { return Ok(()) };
    let recorded = workload.annotations().get(HASHES);
    let (hashes, changed) = match workload.annotations().get(OPT_IN).map(String::as_str) {
        Some("true") => {
            let used = references(&workload.to_value()?["spec"]["template"]["spec"]);
            users.references.lock().insert(key.clone(), used.clone());
            users.added.notify_one();
            let old = recorded.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
            let (new, changed) = plan(&used, &old, &read_hashes(cx, &key.namespace, &used).await?);
            (Some(serde_json::to_string(&new)?), changed)
        }
        None | Some("false") => (None, Vec::new()),
        Some(other) => {
            let message = format!(r#"{OPT_IN} is "{other:.50}": use "true" or "false""#);
            cx.warning(&*workload, "InvalidAnnotation", message);
            return Ok(());
        }
    };
    if hashes.as_ref() == recorded {
        return Ok(());
    }
    let mut patch =
        json!({"metadata": {"resourceVersion": workload.resource_version(), "annotations": {HASHES: hashes}}});
    if !changed.is_empty() {
        patch["spec"]["template"]["metadata"]["annotations"][CHANGED_AT] = json!(cx.config.clock.now());
    }
    if cx.patch(&*workload, Patch::Merge(patch)).await?.is_some() && !changed.is_empty() {
        let message = format!("Restarting the pods because {} changed", changed.join(", "));
        cx.normal(&*workload, "ConfigChanged", message);
    }
    Ok(())
}

/// Hashes the objects that exist. A Secret's UID is the salt, so that readers of the workload cannot guess its data.
async fn read_hashes(cx: &Context, namespace: &str, used: &References) -> Result<Hashes, Error> {
    let mut hashes = Hashes::new();
    for id in used.keys() {
        let content = match id.split_once('/').unwrap_or_default() {
            ("Secret", name) => {
                let secret = Api::<Secret>::namespaced(cx.client.clone(), namespace).get_opt(name).await?;
                secret.map(|secret| json!([secret.metadata.uid, secret.data]))
            }
            (_, name) => {
                let map = Api::<ConfigMap>::namespaced(cx.client.clone(), namespace).get_opt(name).await?;
                map.map(|map| json!([map.data, map.binary_data]))
            }
        };
        hashes.extend(content.map(|content| (id.clone(), hex::encode(&Sha256::digest(content.to_string())[..8]))));
    }
    Ok(hashes)
}

/// Returns the hashes to record, and the objects that have changed. A deletion restarts nothing, because the new pods
/// might not start. Neither does a new reference, which comes with a rollout of its own.
fn plan(used: &References, old: &Hashes, current: &Hashes) -> (Hashes, Vec<String>) {
    let hash = |(id, is_optional): (&String, &bool)| {
        Some((id.clone(), current.get(id).or(old.get(id)).cloned().or(is_optional.then(String::new))?))
    };
    let changed = current.iter().filter(|(id, hash)| old.get(*id).is_some_and(|old| old != *hash));
    (used.iter().filter_map(hash).collect(), changed.map(|(id, _)| id.clone()).collect())
}

/// Returns what a pod reads through its environment and volumes.
fn references(spec: &Value) -> References {
    fn items<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        value[field].as_array().into_iter().flatten()
    }
    let containers = items(spec, "initContainers").chain(items(spec, "containers"));
    let variables = containers.flat_map(|it| items(it, "envFrom").chain(items(it, "env").map(|env| &env["valueFrom"])));
    let volumes = items(spec, "volumes").flat_map(|volume| items(&volume["projected"], "sources").chain([volume]));
    let named = variables.chain(volumes).filter_map(Value::as_object).flatten().filter_map(|(field, source)| {
        let kind = match field.as_str() {
            "configMap" | "configMapRef" | "configMapKeyRef" => "ConfigMap",
            "secret" | "secretRef" | "secretKeyRef" => "Secret",
            _ => return None,
        };
        // The names in volumes are not validated, and become part of a URL.
        let name = source["name"].as_str().or(source["secretName"].as_str())?;
        let is_valid = name.starts_with(char::is_alphanumeric)
            && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-.".contains(&it));
        is_valid.then(|| (format!("{kind}/{name}"), source["optional"] == true))
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_come_from_the_environment_and_volumes() {
        let used = references(&json!({
            "imagePullSecrets": [{"name": "pull"}],
            "initContainers": [{"envFrom": [{"configMapRef": {"name": "a"}}]}],
            "containers": [{"env": [{"value": "x"}, {"valueFrom": {"secretKeyRef": {"name": "b"}}}]}],
            "volumes": [
                {"secret": {"secretName": "c"}},
                {"secret": {"secretName": "../other"}},
                {"projected": {"sources": [{"configMap": {"name": "d"}}]}},
            ],
        }));
        assert_eq!(Vec::from_iter(used.keys()), ["ConfigMap/a", "ConfigMap/d", "Secret/b", "Secret/c"]);
    }

    #[test]
    fn only_new_data_of_a_known_reference_restarts() {
        for (is_optional, old, current, recorded, restarts) in [
            (false, None, Some("1"), Some("1"), false),
            (false, Some("1"), Some("1"), Some("1"), false),
            (false, Some("1"), Some("2"), Some("2"), true),
            (false, Some("1"), None, Some("1"), false),
            (false, None, None, None, false),
            (true, None, None, Some(""), false),
            (true, Some(""), Some("1"), Some("1"), true),
        ] {
            let hashes = |hash: Option<&str>| Hashes::from_iter(hash.map(|hash| ("a".to_owned(), hash.to_owned())));
            let (new, changed) = plan(&[("a".to_owned(), is_optional)].into(), &hashes(old), &hashes(current));
            assert_eq!((new, !changed.is_empty()), (hashes(recorded), restarts), "{old:?} to {current:?}");
        }
    }
}
