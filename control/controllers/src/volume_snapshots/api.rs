//! The snapshot API's kinds, and writes to them. They are custom resources, handled as JSON.

use corten_api::json::{items, name, namespace};
use corten_client::{Client, Key};
use kube::api::{DeleteParams, GetParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::{ApiResource, GroupVersionKind, Request};
use serde_json::{Value, json};

use crate::context::ignore_not_found;
use crate::finalizers::FIELD_MANAGER;

pub(crate) const GROUP: &str = "snapshot.storage.k8s.io";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Snapshot,
    Content,
    Class,
}

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Snapshot, Self::Content, Self::Class];

    pub(super) fn resource(self) -> ApiResource {
        let (kind, plural) = match self {
            Self::Snapshot => ("VolumeSnapshot", "volumesnapshots"),
            Self::Content => ("VolumeSnapshotContent", "volumesnapshotcontents"),
            Self::Class => ("VolumeSnapshotClass", "volumesnapshotclasses"),
        };
        ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(GROUP, "v1", kind), plural)
    }

    /// Reads an object from the API server; null if it does not exist.
    pub(crate) async fn get(self, client: &Client, namespace: &str, name: &str) -> kube::Result<Value> {
        // A claim can name anything.
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte)) {
            return Ok(Value::Null);
        }
        let request = self.collection(namespace).get(name, &GetParams::default()).map_err(kube::Error::BuildRequest)?;
        Ok(ignore_not_found(client.request(request).await)?.unwrap_or_default())
    }

    fn collection(self, namespace: &str) -> Request {
        let scope = if namespace.is_empty() { String::new() } else { format!("namespaces/{namespace}/") };
        Request::new(format!("/apis/{GROUP}/v1/{scope}{}", self.resource().plural))
    }
}

/// A write to one object. It fails if the object has changed since it was planned.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) kind: Kind,
    pub(super) key: Key,
    pub(super) change: Change,
    version: Option<String>,
}

#[derive(Debug)]
pub(super) enum Change {
    Create(Value),
    Patch(Value),
    Status(Value),
    Delete,
}

impl Write {
    pub(super) fn new(kind: Kind, object: &Value, change: Change) -> Self {
        let version = object["metadata"]["resourceVersion"].as_str().map(str::to_owned);
        Self { kind, key: key(object), change, version }
    }

    pub(super) fn create(kind: Kind, mut object: Value) -> Self {
        let resource = kind.resource();
        object["apiVersion"] = json!(resource.api_version);
        object["kind"] = json!(resource.kind);
        Self { kind, key: key(&object), change: Change::Create(object), version: None }
    }

    /// Adds or removes a finalizer.
    pub(super) fn finalizer(kind: Kind, object: &Value, finalizer: &str, is_wanted: bool) -> Self {
        let mut all = items(&object["metadata"]["finalizers"]).to_vec();
        all.retain(|other| other != finalizer);
        all.extend(is_wanted.then(|| json!(finalizer)));
        Self::new(kind, object, Change::Patch(json!({"metadata": {"finalizers": all}})))
    }

    /// Returns the response.
    pub(super) async fn send(&self, client: &Client) -> kube::Result<Value> {
        let collection = self.kind.collection(&self.key.namespace);
        let name = &self.key.name;
        let merge = |mut patch: Value| {
            patch["metadata"]["resourceVersion"] = json!(self.version);
            Patch::Merge(patch)
        };
        let request = match &self.change {
            Change::Create(object) => collection.create(&PostParams::default(), object.to_string().into()),
            Change::Patch(patch) => collection.patch(name, &PatchParams::default(), &merge(patch.clone())),
            Change::Status(status) => {
                collection.patch_subresource("status", name, &PatchParams::default(), &merge(json!({"status": status})))
            }
            Change::Delete => {
                let preconditions = Some(Preconditions { uid: None, resource_version: self.version.clone() });
                collection.delete(name, &DeleteParams { preconditions, ..DeleteParams::default() })
            }
        };
        client.request(request.map_err(kube::Error::BuildRequest)?).await
    }
}

/// Creates a CustomResourceDefinition.
pub(super) async fn define(client: &Client, definition: &Value) -> kube::Result<Value> {
    let request = Request::new(DEFINITIONS).create(&PostParams::default(), definition.to_string().into());
    client.request(request.map_err(kube::Error::BuildRequest)?).await
}

/// Gives up the ownership of a definition's fields, so that a server-side apply of upstream's has no conflicts.
pub(super) async fn disown_definition(client: &Client, kind: Kind) -> kube::Result<()> {
    let (collection, name) = (Request::new(DEFINITIONS), format!("{}.{GROUP}", kind.resource().plural));
    let request = collection.get(&name, &GetParams::default()).map_err(kube::Error::BuildRequest)?;
    let mut definition: Value = ignore_not_found(client.request(request).await)?.unwrap_or_default();
    let Some(mut metadata) = definition.get_mut("metadata").map(Value::take) else { return Ok(()) };
    // One immutable field stays: without any entry, the first apply would assign all fields to another manager.
    let kept = json!({"f:spec": {"f:group": {}}});
    let mut entries = metadata["managedFields"].as_array_mut().into_iter().flatten();
    let own = entries.find(|entry| entry["manager"] == FIELD_MANAGER && entry["subresource"].is_null());
    let Some(own) = own.filter(|entry| entry["fieldsV1"] != kept) else { return Ok(()) };
    own["fieldsV1"] = kept;
    let changed = json!({"resourceVersion": metadata["resourceVersion"], "managedFields": metadata["managedFields"]});
    let request = collection.patch(&name, &PatchParams::default(), &Patch::Merge(json!({"metadata": changed})));
    client.request::<Value>(request.map_err(kube::Error::BuildRequest)?).await.map(drop)
}

pub(super) fn key(object: &Value) -> Key {
    Key::new(namespace(object), name(object))
}

pub(super) fn has_finalizer(object: &Value, finalizer: &str) -> bool {
    items(&object["metadata"]["finalizers"]).iter().any(|other| other == finalizer)
}

/// Whether a content is bound to this snapshot.
pub(crate) fn is_content_of(content: &Value, snapshot: &Value) -> bool {
    let reference = &content["spec"]["volumeSnapshotRef"];
    ["namespace", "name", "uid"].iter().all(|field| reference[field] == snapshot["metadata"][field])
}
