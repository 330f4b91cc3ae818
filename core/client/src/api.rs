//! Typed API client for one kind.
//!
//! The subset of `kube::Api` used here, on top of kube's [`Client`]. The futures of `kube::Api` are generic, so every
//! crate would compile them, and the decoding code, for every kind. Here each call is a thin wrapper around one untyped
//! function.

use std::fmt::Debug;
use std::marker::PhantomData;

use corten_api::Typed;
use corten_api::api::authentication::v1::TokenRequest;
use futures::future::{BoxFuture, TryFutureExt};
use futures::stream::{BoxStream, StreamExt};
use kube::api::{DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::request::{Error as RequestError, Request};
use kube::core::{NamespaceResourceScope, WatchEvent};
use kube::{Client, Error, Resource};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::raw::Raw;

/// Client for one kind, in one namespace or in all. Cheap to clone.
pub struct Api<K> {
    client: Client,
    request: Request,
    kind: PhantomData<fn() -> K>,
}

impl<K> Clone for Api<K> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), request: self.request.clone(), kind: PhantomData }
    }
}

impl<K: Resource<DynamicType = ()>> Api<K> {
    /// Creates a client for a cluster-scoped kind, or for all namespaces.
    #[must_use]
    pub fn all(client: Client) -> Self {
        Self { client, request: Request::new(K::url_path(&(), None)), kind: PhantomData }
    }

    /// Creates a client for one namespace.
    #[must_use]
    pub fn namespaced(client: Client, namespace: &str) -> Self
    where
        K: Resource<Scope = NamespaceResourceScope>,
    {
        Self { client, request: Request::new(K::url_path(&(), Some(namespace))), kind: PhantomData }
    }

    /// The collection that holds this object.
    #[must_use]
    pub fn for_object(client: Client, object: &K) -> Self {
        Self { client, request: Request::new(K::url_path(&(), object.meta().namespace.as_deref())), kind: PhantomData }
    }
}

type Result<T> = std::result::Result<T, Error>;
/// A request, or the error caused by conflicting parameters.
type RequestResult = std::result::Result<http::Request<Vec<u8>>, RequestError>;

#[expect(clippy::missing_errors_doc, reason = "all fail if the server is unreachable or rejects the request")]
impl<K: Typed> Api<K> {
    /// Gets an object.
    pub async fn get(&self, name: &str) -> Result<K> {
        self.call(self.request.get(name, &GetParams::default())).await
    }

    /// Gets an object; `None` if it is not found.
    pub async fn get_opt(&self, name: &str) -> Result<Option<K>> {
        match self.get(name).await {
            Ok(object) => Ok(Some(object)),
            Err(Error::Api(status)) if status.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists the objects that match `params`.
    pub async fn list(&self, params: &ListParams) -> Result<Vec<K>> {
        #[derive(Deserialize)]
        struct List {
            items: Option<Vec<Box<RawValue>>>,
        }
        let text = self.text(self.request.list(params)).await?;
        let list: List = serde_json::from_str(&text).map_err(Error::SerdeError)?;
        list.items.iter().flatten().map(|object| decode(object.get())).collect()
    }

    /// Creates an object.
    pub async fn create(&self, params: &PostParams, object: &K) -> Result<K> {
        self.call(self.request.create(params, encode(object)?)).await
    }

    /// Replaces an object.
    pub async fn replace(&self, name: &str, params: &PostParams, object: &K) -> Result<K> {
        self.call(self.request.replace(name, params, encode(object)?)).await
    }

    /// Patches an object.
    pub async fn patch<P: Serialize + Debug>(&self, name: &str, params: &PatchParams, patch: &Patch<P>) -> Result<K> {
        self.call(self.request.patch(name, params, patch)).await
    }

    /// Patches the status subresource.
    pub async fn patch_status<P: Serialize + Debug>(
        &self,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.patch_subresource("status", name, params, patch).await
    }

    /// Patches a subresource.
    pub async fn patch_subresource<P: Serialize + Debug>(
        &self,
        subresource: &str,
        name: &str,
        params: &PatchParams,
        patch: &Patch<P>,
    ) -> Result<K> {
        self.call(self.request.patch_subresource(subresource, name, params, patch)).await
    }

    /// Deletes an object. Returns the object if the response contains it rather than a `Status`.
    pub async fn delete(&self, name: &str, params: &DeleteParams) -> Result<Option<K>> {
        #[derive(Deserialize)]
        struct Kind {
            kind: Option<String>,
        }
        let text = self.text(self.request.delete(name, params)).await?;
        let kind: Kind = serde_json::from_str(&text).map_err(Error::SerdeError)?;
        if kind.kind.as_deref() == Some("Status") { Ok(None) } else { decode(&text).map(Some) }
    }

    /// Posts to a subresource and discards the response body.
    pub async fn create_subresource(&self, subresource: &str, name: &str, body: &impl Typed) -> Result<()> {
        self.text(self.request.create_subresource(subresource, name, &PostParams::default(), encode(body)?))
            .await
            .map(drop)
    }

    /// Requests a token for a ServiceAccount.
    pub async fn create_token(&self, name: &str, token_request: &TokenRequest) -> Result<TokenRequest> {
        let request = self.request.create_subresource("token", name, &PostParams::default(), encode(token_request)?);
        decode(&self.text(request).await?)
    }

    async fn call(&self, request: RequestResult) -> Result<K> {
        decode(&self.text(request).await?)
    }

    fn text(&self, request: RequestResult) -> BoxFuture<'_, Result<String>> {
        text(&self.client, request)
    }
}

/// Stream of watch events for one object.
pub type Changes<K> = BoxStream<'static, Result<WatchEvent<K>>>;

/// Watches one object: yields a state at least as recent as the call, then every change.
///
/// # Errors
///
/// If the watch cannot be started.
pub async fn changes<K>(client: &Client, namespace: &str, name: &str) -> Result<Changes<K>>
where
    K: Typed + Resource<DynamicType = ()> + 'static,
{
    let path = K::url_path(&(), Some(namespace));
    let url = format!("{path}?watch=true&fieldSelector=metadata.name%3D{name}&resourceVersion=0");
    let events = watch(client, http::Request::get(url).body(Vec::new())).await?;
    let typed = |object: Raw| object.typed().map_err(Error::SerdeError);
    let event = move |event| {
        Ok(match event? {
            WatchEvent::Added(object) => WatchEvent::Added(typed(object)?),
            WatchEvent::Modified(object) => WatchEvent::Modified(typed(object)?),
            WatchEvent::Deleted(object) => WatchEvent::Deleted(typed(object)?),
            WatchEvent::Bookmark(bookmark) => WatchEvent::Bookmark(bookmark),
            WatchEvent::Error(status) => WatchEvent::Error(status),
        })
    };
    Ok(events.map(event).boxed())
}

fn watch(client: &Client, request: http::Result<http::Request<Vec<u8>>>) -> BoxFuture<'_, Result<Changes<Raw>>> {
    let events = async move { client.request_events(request.map_err(Error::HttpError)?).await };
    Box::pin(events.map_ok(|events| events.boxed()))
}

/// Sends a request and returns the response body. Boxed, so that it is compiled here and not at every call site.
fn text(client: &Client, request: RequestResult) -> BoxFuture<'_, Result<String>> {
    Box::pin(async move { client.request_text(request.map_err(Error::BuildRequest)?).await })
}

fn decode<T: Typed>(text: &str) -> Result<T> {
    T::from_json(text.as_bytes()).map_err(Error::SerdeError)
}

fn encode(object: &impl Typed) -> Result<Vec<u8>> {
    object.to_json().map_err(Error::SerdeError)
}

#[cfg(test)]
mod tests {
    use corten_api::api::core::v1::ConfigMap;
    use corten_api::meta::ObjectMeta;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::client;

    fn api(code: u16, response: Value) -> Api<ConfigMap> {
        Api::namespaced(client(move |_, _| (code, response.clone())), "default")
    }

    #[tokio::test]
    async fn responses_are_decoded() {
        let map = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a"}});
        let success = json!({"kind": "Status", "apiVersion": "v1", "status": "Success"});
        let missing =
            json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 404, "reason": "NotFound"});
        let params = DeleteParams::default();
        let deleted = api(200, map.clone()).delete("a", &params).await.expect("a deletion");
        assert_eq!(deleted.and_then(|map| map.metadata.name).as_deref(), Some("a"));
        assert_eq!(api(200, success).delete("a", &params).await.expect("a deletion"), None);
        assert_eq!(api(404, missing.clone()).get_opt("a").await.expect("a response"), None);
        assert!(api(404, missing).get("a").await.is_err());
        let list = async |items| api(200, json!({"items": items})).list(&ListParams::default()).await.expect("a list");
        assert_eq!(list(json!([map, map])).await.len(), 2);
        assert_eq!(list(Value::Null).await, Vec::<ConfigMap>::new());
        assert!(api(200, json!([])).create(&PostParams::default(), &ConfigMap::default()).await.is_err());
    }

    #[tokio::test]
    async fn requests_use_the_object_path() {
        let echo = |method: &http::Method, uri: &str| (200, json!({"metadata": {"name": format!("{method} {uri}")}}));
        let all: Api<ConfigMap> = Api::namespaced(client(echo), "here");
        let name = |map: ConfigMap| map.metadata.name.unwrap_or_default();
        let map = ConfigMap { metadata: ObjectMeta::default(), ..ConfigMap::default() };
        let patch = Patch::Merge(json!({}));
        assert_eq!(name(all.get("a").await.expect("a")), "GET /api/v1/namespaces/here/configmaps/a");
        let replaced = all.replace("a", &PostParams::default(), &map).await.expect("a");
        assert_eq!(name(replaced), "PUT /api/v1/namespaces/here/configmaps/a?");
        let patched = all.patch_status("a", &PatchParams::default(), &patch).await.expect("a");
        assert_eq!(name(patched), "PATCH /api/v1/namespaces/here/configmaps/a/status?");
    }
}
