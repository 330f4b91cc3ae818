//! Untyped watches: all kinds share one implementation that handles raw JSON.

use std::borrow::Cow;
use std::sync::OnceLock;
use std::time::Duration;

use corten_api::meta::ObjectMeta;
use corten_api::{Typed, scan};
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
pub(crate) struct Raw<const ONLY_METADATA: bool = false> {
    text: Box<RawValue>,
    /// Parsed lazily; never needed for list items.
    metadata: OnceLock<ObjectMeta>,
}

impl<const ONLY_METADATA: bool> Raw<ONLY_METADATA> {
    /// Decodes the object.
    pub(crate) fn typed<K: Typed>(&self) -> serde_json::Result<K> {
        K::from_json(self.text.get().as_bytes())
    }

    /// Returns the JSON without `managedFields`, which nothing here reads and which is often half of an object. Writing
    /// such an object back is safe: the server preserves `managedFields` when it is omitted.
    fn without_managed_fields(&self) -> Cow<'_, [u8]> {
        let json = self.text.get().as_bytes();
        match scan::find(json, &["metadata", "managedFields"]) {
            Some(range) => [&json[..range.start], b"null", &json[range.end..]].concat().into(),
            None => json.into(),
        }
    }

    /// Decodes the object without `managedFields`, and returns the length of that JSON too.
    fn decode<K: Kind>(&self) -> serde_json::Result<(K, usize)> {
        let json = self.without_managed_fields();
        Ok((K::from_json(&json)?, json.len()))
    }

    fn decode_or_log<K: Kind>(&self) -> Option<(K, usize)> {
        self.decode().inspect_err(|error| tracing::error!(kind = %K::kind(&()), %error, "cannot decode object")).ok()
    }

    fn parse_metadata(&self) -> ObjectMeta {
        let json = self.text.get().as_bytes();
        let range = scan::find(json, &["metadata", "resourceVersion"]);
        let resource_version = range.and_then(|range| serde_json::from_slice(&json[range]).ok());
        ObjectMeta { resource_version, ..ObjectMeta::default() }
    }
}

impl<'de, const ONLY_METADATA: bool> Deserialize<'de> for Raw<ONLY_METADATA> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self { text: Box::deserialize(deserializer)?, metadata: OnceLock::new() })
    }
}

impl<const ONLY_METADATA: bool> Resource for Raw<ONLY_METADATA> {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn metadata_api() -> bool {
        ONLY_METADATA
    }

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

/// Watches all objects of a kind that `config` selects. They have no `managedFields`.
///
/// A list with an undecodable object is an error, because skipping the object would make it look deleted. An
/// undecodable watch event is skipped.
pub fn events<K: Kind>(client: Client, config: watcher::Config) -> Events<Event<K>> {
    decoded(sized_events(client, config), |(object, _)| Ok(object))
}

/// Like [`events`], in one namespace, and with the length of each object's JSON.
pub fn namespaced_events<K: Kind>(
    client: Client,
    namespace: &str,
    config: watcher::Config,
) -> Events<Event<(K, usize)>> {
    Watch::new(Api::namespaced_with(client, namespace, &ApiResource::erase::<K>(&())), config).into_stream()
}

/// Like [`events`], with the length of each object's JSON.
pub(crate) fn sized_events<K: Kind>(client: Client, config: watcher::Config) -> Events<Event<(K, usize)>> {
    Watch::new(Api::all_with(client, &ApiResource::erase::<K>(&())), config).into_stream()
}

/// Watches any resource, and decodes only the fields that `T` has.
pub fn partial_events<T: serde::de::DeserializeOwned + 'static>(
    client: Client,
    kind: &ApiResource,
    config: watcher::Config,
) -> Events<Event<T>> {
    let events = Watch::new(Api::all_with(client, kind), config).start();
    decoded(events, |object| serde_json::from_str(object.text.get()))
}

/// Watches the metadata of any resource, without `managedFields`.
pub fn metadata_events(client: Client, kind: &ApiResource) -> Events<Event<ObjectMeta>> {
    #[derive(Deserialize)]
    struct Object {
        #[serde(default)]
        metadata: ObjectMeta,
    }
    let events = watcher(Api::<Raw<true>>::all_with(client, kind), watcher::Config::default()).default_backoff();
    decoded(events.boxed(), |object| Ok(serde_json::from_slice::<Object>(&object.without_managed_fields())?.metadata))
}

fn decoded<T: 'static, U: 'static>(
    events: Events<Event<T>>,
    decode: fn(T) -> serde_json::Result<U>,
) -> Events<Event<U>> {
    let decode =
        move |object| decode(object).map_err(|error| watcher::Error::WatchFailed(kube::Error::SerdeError(error)));
    let convert = move |event| match event? {
        Event::Init => Ok(Event::Init),
        Event::InitDone => Ok(Event::InitDone),
        Event::InitApply(object) => decode(object).map(Event::InitApply),
        Event::Apply(object) => decode(object).map(Event::Apply),
        Event::Delete(object) => decode(object).map(Event::Delete),
    };
    events.map(convert).boxed()
}

/// Watches one object; yields `None` while it does not exist.
pub(crate) fn object_events<K: Kind>(client: Client, namespace: &str, name: &str) -> Events<Option<K>> {
    let object = watch_one(client, &ApiResource::erase::<K>(&()), namespace, name);
    object.map_ok(|object| Some(object?.decode_or_log()?.0)).boxed()
}

fn watch_one(client: Client, kind: &ApiResource, namespace: &str, name: &str) -> Events<Option<Raw>> {
    watch_object(Api::namespaced_with(client, namespace, kind), name).backoff(WatchBackoff::default()).boxed()
}

struct Watch {
    api: Api<Raw>,
    config: watcher::Config,
    /// Started lazily.
    events: Option<Events<Event<Raw>>>,
    /// The last list could not be decoded.
    needs_relist: bool,
}

impl Watch {
    fn new(api: Api<Raw>, config: watcher::Config) -> Self {
        Self { api, config, events: None, needs_relist: false }
    }

    fn start(&self) -> Events<Event<Raw>> {
        watcher(self.api.clone(), self.config.clone()).backoff(WatchBackoff::default()).boxed()
    }

    fn into_stream<K: Kind>(self) -> Events<Event<(K, usize)>> {
        stream::unfold(self, async |mut watch| Some((watch.next().await?, watch))).boxed()
    }

    async fn next<K: Kind>(&mut self) -> Option<Result<Event<(K, usize)>, watcher::Error>> {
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
                Event::InitApply(object) => match object.decode() {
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

    #[test]
    fn only_managed_fields_are_dropped() {
        let kept = json!({"managedFields": "[]"});
        let mut object =
            json!({"data": kept, "metadata": {"labels": kept, "managedFields": [{}], "resourceVersion": "7"}});
        let raw: Raw = serde_json::from_str(&object.to_string()).unwrap();
        object["metadata"]["managedFields"].take();
        assert_eq!(raw.decode::<ConfigMap>().unwrap().0, ConfigMap::from_value(object).unwrap());
        assert_eq!(raw.meta().resource_version.as_deref(), Some("7"));
    }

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
