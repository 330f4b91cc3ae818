//! Root CA publisher: creates the `kube-root-ca.crt` ConfigMap in every namespace.

use std::collections::BTreeMap;

use corten_api::api::core::v1::{ConfigMap, Namespace};
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;

use crate::context::{Context, Error, ignore_already_exists, ignore_not_found};

const CONFIG_MAP_NAME: &str = "kube-root-ca.crt";
const CA_KEY: &str = "ca.crt";
const DESCRIPTION: (&str, &str) = (
    "kubernetes.io/description",
    "The certificate authority of this cluster's API server, for clients within the cluster.",
);

pub(crate) async fn run(cx: Context) {
    let namespaces = cx.informers.get::<Namespace>();
    let maps = cx.informers.filtered::<ConfigMap>(&format!("metadata.name={CONFIG_MAP_NAME}"));
    cx.enqueue_if(&namespaces, |_| true);
    let queue = cx.queue.clone();
    maps.on_change(move |old, _| {
        old.into_iter().for_each(|map| queue.add(Key::new("", map.namespace().unwrap_or_default())));
    });
    tokio::join!(namespaces.synced(), maps.synced());
    cx.run_workers(4, move |cx, key| sync(cx, namespaces.clone(), maps.clone(), key)).await;
}

async fn sync(
    cx: Context,
    namespaces: Informer<Namespace>,
    maps: Informer<ConfigMap>,
    key: Key,
) -> Result<Next, Error> {
    let alive = namespaces.by_key(&key).is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_none());
    if !alive {
        return Ok(Next::Wait);
    }
    let data = BTreeMap::from([(CA_KEY.to_owned(), cx.config.root_ca_pem.clone())]);
    let api: Api<ConfigMap> = Api::namespaced(cx.client.clone(), &key.name);
    match maps.get(&key.name, CONFIG_MAP_NAME) {
        None => {
            let metadata = ObjectMeta {
                name: Some(CONFIG_MAP_NAME.to_owned()),
                annotations: Some(BTreeMap::from([(DESCRIPTION.0.to_owned(), DESCRIPTION.1.to_owned())])),
                ..ObjectMeta::default()
            };
            let map = ConfigMap { metadata, data: Some(data), ..ConfigMap::default() };
            ignore_already_exists(api.create(&PostParams::default(), &map).await)?;
        }
        Some(map) if map.data.as_ref() != Some(&data) => {
            // Remove all other keys.
            let extra_keys = map.data.iter().flat_map(BTreeMap::keys).filter(|key| *key != CA_KEY);
            let mut patch = json!({"data": data});
            extra_keys.for_each(|key| patch["data"][key] = serde_json::Value::Null);
            ignore_not_found(api.patch(CONFIG_MAP_NAME, &PatchParams::default(), &Patch::Merge(patch)).await)?;
        }
        Some(_) => {}
    }
    Ok(Next::Wait)
}
