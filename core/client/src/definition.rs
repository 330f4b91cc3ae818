//! Tells whether a custom resource is served, so that it is watched only then.

use corten_api::json::condition;
use corten_api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use futures::future::ready;
use futures::stream::{BoxStream, StreamExt};
use kube::Client;
use kube::core::ApiResource;
use kube::runtime::watcher::{Config, Event};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::raw::partial_events;

#[derive(Deserialize)]
struct Definition {
    #[serde(default)]
    status: Value,
}

/// Yields whether the definition of a resource is established: after the first list, and when it may have changed.
pub fn definition_states(client: Client, resource: &ApiResource) -> BoxStream<'static, bool> {
    let config = Config::default().fields(&format!("metadata.name={}.{}", resource.plural, resource.group));
    let events = partial_events(client, &ApiResource::erase::<CustomResourceDefinition>(&()), config);
    let is_established = |Definition { status }| condition(&json!({"status": status}), "Established").is_some();
    let mut is_listed = false;
    let state = move |event| match event {
        Ok(Event::InitApply(definition)) => {
            is_listed = is_established(definition);
            None
        }
        Ok(Event::InitDone) => Some(std::mem::take(&mut is_listed)),
        Ok(Event::Apply(definition)) => Some(is_established(definition)),
        Ok(Event::Delete(_)) => Some(false),
        Ok(Event::Init) | Err(_) => None,
    };
    events.map(state).filter_map(ready).boxed()
}
