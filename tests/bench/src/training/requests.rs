//! The requests of controllers and tools: every verb on several kinds, in each encoding, while watches run.

use std::sync::Arc;

use anyhow::{Context, Result};
use corten_api::protobuf::Protobuf;
use futures::future::{try_join, try_join_all};
use http::Method;
use serde_json::{Value, json};

use crate::clients::{Call, Clients, Watcher};
use crate::load::{JSON, PROTOBUF, Target};

const CLIENTS: usize = 12;
const WATCHES: [&str; 3] = ["", "allowWatchBookmarks=true", "labelSelector=tier%3Dbackend"];
const WATCHERS: usize = 12;
/// A create, an apply, a patch and a delete.
const WRITES_PER_OBJECT: usize = 4;
const LISTS: [&str; 4] = ["", "resourceVersion=0", "limit=50", "labelSelector=tier%3Dbackend"];
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const METADATA: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";

/// Takes `count` objects of each kind through their lifecycle, in the namespace `training`.
pub(super) async fn send(target: &Target, count: usize) -> Result<()> {
    let kinds: Vec<(String, Value)> = serde_saphyr::from_str(include_str!("../../manifests/training.yaml"))?;
    for (path, template) in &kinds {
        for media_type in [JSON, PROTOBUF] {
            let open = |query| Watcher::open(target, path, query, media_type);
            let mut watchers = try_join_all(WATCHES.into_iter().cycle().take(WATCHERS).map(open)).await?;
            let events = try_join_all(watchers.iter_mut().map(|watcher| watcher.wait_for(count * WRITES_PER_OBJECT)));
            let requests = lifecycle(target, path, template, media_type, count);
            try_join(events, requests).await.with_context(|| format!("{path} as {media_type}"))?;
        }
    }
    Ok(())
}

async fn lifecycle(
    target: &Target,
    path: &str,
    template: &Value,
    media_type: &'static str,
    count: usize,
) -> Result<()> {
    let mut clients = Clients::with_count(target, CLIENTS).await?;
    let each = |call: &dyn Fn(String, Value) -> Result<Call>| -> Result<Arc<[Call]>> {
        let for_number = |number| {
            let (name, mut object) = (format!("orders-{number}"), template.clone());
            object["metadata"]["name"] = name.as_str().into();
            call(format!("{path}/{name}"), object)
        };
        (0..count).map(for_number).collect()
    };
    let creates = each(&|_, object| {
        let mut call = Call::post(path, &object);
        if media_type == PROTOBUF {
            let text = |field: &str| object[field].as_str().unwrap_or_default();
            call.body = Protobuf::shared().encode(text("apiVersion"), text("kind"), &call.body)?.into();
        }
        Ok(call)
    })?;
    let applies = each(&|path, mut object| {
        object["metadata"]["labels"]["release"] = "stable".into();
        Ok(Call { method: Method::PATCH, ..Call::post(&format!("{path}?fieldManager=training&force=true"), &object) })
    })?;
    let annotation = json!({"metadata": {"annotations": {"checksum/config": "0123456789abcdef"}}});
    let patches = each(&|path, _| Ok(Call { method: Method::PATCH, ..Call::post(&path, &annotation) }))?;
    let gets = each(&|path, _| Ok(Call::empty(Method::GET, path)))?;
    let lists = LISTS.map(|query| Call::empty(Method::GET, format!("{path}?{query}"))).into();
    // The second apply changes nothing, as most do.
    for writes in [&creates, &applies, &applies, &patches] {
        for calls in [writes, &gets, &lists] {
            clients.send(media_type, calls).await?;
        }
    }
    for accept in [TABLE, METADATA] {
        clients.send(accept, &lists).await?;
    }
    clients.send(media_type, &each(&|path, _| Ok(Call::empty(Method::DELETE, path)))?).await.map(drop)
}
