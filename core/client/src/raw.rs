//! Untyped watches: all kinds share one implementation that handles raw JSON.

use std::borrow::Cow;
use std::sync::OnceLock;
use std::time::Duration;

use corten_api::Typed;
use corten_api::meta::ObjectMeta;
use corten_base::Backoff;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use kube::core::{ApiResource, DynamicResourceScope};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event, watch_object, watcher};
use kube::{Api, Client, Resource};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::Kind;

/// Delay before relisting after a list contained an undecodable object.
const RELIST_DELAY: Duration = Duration::from_secs(10);

/// The delays between attempts to restart a watch. The limit is low, so that a node converges soon after a partition.
struct WatchBackoff(Backoff);

impl Default for WatchBackoff {
    fn default() -> Self {
        Self(Backoff::new(Duration::from_millis(400), 2, Duration::from_secs(3)))
    }
}

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.0.next_delay())
    }
}

impl kube::runtime::utils::Backoff for WatchBackoff {
    fn reset(&mut self) {
        self.0.reset();
    }
}

/// An object as raw JSON. Only the resourceVersion is parsed, which a watch needs to resume.
#[derive(Clone, Debug)]
pub(crate) struct Raw {
    text: Box<RawValue>,
    /// Parsed lazily; never needed for list items.
    metadata: OnceLock<ObjectMeta>,
}

impl Raw {
    /// Decodes the object.
    pub(crate) fn typed<K: Typed>(&self) -> serde_json::Result<K> {
        K::from_json(self.text.get().as_bytes())
    }

    /// Decodes the object, or logs the error.
    fn decode_or_log<K: Kind>(&self) -> Option<K> {
        self.typed().inspect_err(|error| tracing::error!(kind = %K::kind(&()), %error, "cannot decode object")).ok()
    }

    fn parse_metadata(&self) -> ObjectMeta {
        #[derive(Default, Deserialize)]
        struct Object {
            metadata: Metadata,
        }

        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata {
            resource_version: Option<String>,
        }

        let object: Object = serde_json::from_str(self.text.get()).unwrap_or_default();
        ObjectMeta { resource_version: object.metadata.resource_version, ..ObjectMeta::default() }
    }
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self { text: Box::deserialize(deserializer)?, metadata: OnceLock::new() })
    }
}

impl Resource for Raw {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(kind: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&kind.kind)
    }

    fn group(kind: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&kind.group)
    }

    fn version(kind: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&kind.version)
    }

    fn plural(kind: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&kind.plural)
    }

    fn meta(&self) -> &ObjectMeta {
        self.metadata.get_or_init(|| self.parse_metadata())
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.meta();
        self.metadata.get_mut().expect("initialized above")
    }
}

/// A stream of watch events that restarts after an error and runs until dropped.
pub type Events<T> = BoxStream<'static, Result<T, watcher::Error>>;

/// Watches all objects of a kind that `config` selects.
///
/// A list with an undecodable object is an error, because skipping the object would make it look deleted. An
/// undecodable watch event is skipped.
#[must_use]
pub fn events<K: Kind>(client: Client, config: watcher::Config) -> Events<Event<K>> {
    let watch = Watch { client, kind: ApiResource::erase::<K>(&()), config, events: None, needs_relist: false };
    stream::unfold(watch, async |mut watch| Some((watch.next().await?, watch))).boxed()
}

/// Watches any resource, and decodes only the fields that `T` has.
#[must_use]
pub fn partial_events<T: serde::de::DeserializeOwned + 'static>(
    client: Client,
    kind: &ApiResource,
    config: watcher::Config,
) -> Events<Event<T>> {
    let decode = |object: Raw| {
        let decoded = serde_json::from_str(object.text.get());
        decoded.map_err(|error| watcher::Error::WatchFailed(kube::Error::SerdeError(error)))
    };
    let convert = move |event| match event? {
        Event::Init => Ok(Event::Init),
        Event::InitDone => Ok(Event::InitDone),
        Event::InitApply(object) => decode(object).map(Event::InitApply),
        Event::Apply(object) => decode(object).map(Event::Apply),
        Event::Delete(object) => decode(object).map(Event::Delete),
    };
    Watch { client, kind: kind.clone(), config, events: None, needs_relist: false }.start().map(convert).boxed()
}

/// Watches one object; yields `None` while it does not exist.
pub(crate) fn object_events<K: Kind>(client: Client, namespace: &str, name: &str) -> Events<Option<K>> {
    let object = watch_one(client, &ApiResource::erase::<K>(&()), namespace, name);
    object.map_ok(|object| object.as_ref().and_then(Raw::decode_or_log)).boxed()
}

fn watch_one(client: Client, kind: &ApiResource, namespace: &str, name: &str) -> Events<Option<Raw>> {
    watch_object(Api::namespaced_with(client, namespace, kind), name).backoff(WatchBackoff::default()).boxed()
}

struct Watch {
    client: Client,
    kind: ApiResource,
    config: watcher::Config,
    /// Started lazily.
    events: Option<Events<Event<Raw>>>,
    /// The last list could not be decoded.
    needs_relist: bool,
}

impl Watch {
    fn start(&self) -> Events<Event<Raw>> {
        watcher(Api::all_with(self.client.clone(), &self.kind), self.config.clone())
            .backoff(WatchBackoff::default())
            .boxed()
    }

    async fn next<K: Kind>(&mut self) -> Option<Result<Event<K>, watcher::Error>> {
        if std::mem::take(&mut self.needs_relist) {
            tokio::time::sleep(RELIST_DELAY).await;
            self.events = None;
        }
        loop {
            let events = match &mut self.events {
                Some(events) => events,
                None => self.events.insert(self.start()),
            };
            let event = match events.next().await? {
                Ok(event) => event,
                Err(error) => return Some(Err(error)),
            };
            let event = match event {
                Event::Init => Some(Event::Init),
                Event::InitDone => Some(Event::InitDone),
                Event::InitApply(object) => match object.typed() {
                    Ok(object) => Some(Event::InitApply(object)),
                    Err(error) => {
                        self.needs_relist = true;
                        return Some(Err(watcher::Error::InitialListFailed(kube::Error::SerdeError(error))));
                    }
                },
                Event::Apply(object) => object.decode_or_log().map(Event::Apply),
                Event::Delete(object) => object.decode_or_log().map(Event::Delete),
            };
            if event.is_some() {
                return event.map(Ok);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use corten_api::api::core::v1::ConfigMap;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::client;

    #[tokio::test(start_paused = true)]
    async fn undecodable_list_is_an_error_and_is_retried() {
        let map = |data: Value| json!({"metadata": {"name": "a", "resourceVersion": "1"}, "data": data});
        let lists = AtomicUsize::new(0);
        let client = client(move |_, uri| {
            assert!(!uri.contains("watch=true"), "a watch follows a list that is complete");
            let data = if lists.fetch_add(1, Ordering::Relaxed) == 0 { json!("wrong") } else { json!({"key": "x"}) };
            let list =
                json!({"kind": "List", "apiVersion": "v1", "metadata": {"resourceVersion": "7"}, "items": [map(data)]});
            (200, list)
        });
        let events = events::<ConfigMap>(client, watcher::Config::default()).take(5);
        let received: Vec<String> = events
            .map(|event| match event {
                Ok(Event::Init) => "begins".to_owned(),
                Ok(Event::InitApply(map)) => map.metadata.name.unwrap_or_default(),
                Ok(Event::InitDone) => "is complete".to_owned(),
                Ok(_) => "changes".to_owned(),
                Err(_) => "is wrong".to_owned(),
            })
            .collect()
            .await;
        assert_eq!(received, ["begins", "is wrong", "begins", "a", "is complete"]);
    }
}
