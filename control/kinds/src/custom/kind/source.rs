//! A stored CustomResourceDefinition, as the kinds of its versions share it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use corten_api::schema::CustomSchema;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::CustomKind;
use crate::custom::structural::Structural;

/// A CustomResourceDefinition without its schemas, which are nearly all of its size.
#[derive(Clone, Debug)]
pub struct DefinitionSummary(Arc<Value>);

#[derive(Deserialize, Serialize)]
struct Outline {
    metadata: Metadata,
    spec: Spec,
    #[serde(default)]
    status: Value,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: Value,
    uid: Value,
    generation: Value,
    deletion_timestamp: Value,
    finalizers: Value,
    annotations: Annotations,
}

#[derive(Default, Deserialize, Serialize)]
struct Annotations {
    #[serde(rename = "api-approved.kubernetes.io", skip_serializing_if = "Option::is_none")]
    approval: Option<String>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Spec {
    group: Value,
    names: Value,
    scope: Value,
    versions: Vec<Version>,
    conversion: Value,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Version {
    name: Value,
    served: bool,
    storage: bool,
    deprecated: bool,
    deprecation_warning: Value,
    subresources: Value,
    additional_printer_columns: Value,
    selectable_fields: Value,
}

impl DefinitionSummary {
    /// Parses a stored definition; `None` if it is damaged.
    #[must_use]
    pub fn parse(source: &[u8]) -> Option<Self> {
        let outline: Outline = serde_json::from_slice(source).ok()?;
        serde_json::to_value(outline).ok().map(|value| Self(Arc::new(value)))
    }

    /// Whether the condition `Established` is true.
    #[must_use]
    pub fn is_established(&self) -> bool {
        let mut conditions = self.0["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True")
    }

    /// Whether the definition is being deleted.
    #[must_use]
    pub fn is_terminating(&self) -> bool {
        self.0["metadata"]["deletionTimestamp"].is_string()
    }

    /// The API group.
    #[must_use]
    pub fn group(&self) -> &str {
        self.0["spec"]["group"].as_str().unwrap_or_default()
    }

    /// The resource name.
    #[must_use]
    pub fn plural(&self) -> &str {
        self.0["spec"]["names"]["plural"].as_str().unwrap_or_default()
    }

    pub(super) fn versions(&self) -> &[Value] {
        self.0["spec"]["versions"].as_array().map_or(&[], Vec::as_slice)
    }
}

impl std::ops::Deref for DefinitionSummary {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.0
    }
}

/// One spec of a definition. Its schemas are compiled when an object first needs them.
pub struct CustomDefinition {
    summary: DefinitionSummary,
    serial: u64,
    revision: u64,
    /// The stored JSON, shared with the store.
    source: Mutex<Bytes>,
    compiled: OnceLock<Compiled>,
}

/// The schemas of all versions, in the order of the spec.
pub(super) struct Compiled {
    pub(super) structurals: Vec<Structural>,
    pub(super) graph: CustomSchema,
}

impl CustomDefinition {
    /// Creates the definition that was stored as `source` at `revision`.
    #[must_use]
    pub fn new(summary: DefinitionSummary, source: Bytes, revision: u64) -> Arc<Self> {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(1);
        let serial = NEXT_SERIAL.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self { summary, serial, revision, source: Mutex::new(source), compiled: OnceLock::new() })
    }

    /// Takes over a later revision of the stored object if it defines the same kinds, and returns whether it does.
    pub fn adopt(&self, summary: &DefinitionSummary, source: &Bytes) -> bool {
        let same = |parent: &str, field: &str| summary[parent][field] == self.summary[parent][field];
        let mut current = self.source.lock();
        let is_same = same("metadata", "uid") && same("status", "acceptedNames") && spec(&current) == spec(source);
        if is_same {
            current.clone_from(source);
        }
        is_same
    }

    /// Returns the kinds of all versions, served or not.
    #[must_use]
    pub fn kinds(self: &Arc<Self>) -> Vec<CustomKind> {
        (0..self.summary.versions().len()).map(|index| CustomKind::new(Arc::clone(self), index)).collect()
    }

    /// The name of the CustomResourceDefinition.
    #[must_use]
    pub fn name(&self) -> &str {
        self.summary["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// The UID of the CustomResourceDefinition.
    #[must_use]
    pub fn uid(&self) -> &str {
        self.summary["metadata"]["uid"].as_str().unwrap_or_default()
    }

    /// Distinguishes this spec from all others in the process.
    #[must_use]
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// Objects stored after this revision are already pruned and defaulted by this spec.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns `spec.conversion.webhook`, if that is the conversion strategy.
    #[must_use]
    pub fn conversion_webhook(&self) -> Option<&Value> {
        let conversion = &self.summary["spec"]["conversion"];
        (conversion["strategy"] == "Webhook").then(|| &conversion["webhook"])
    }

    /// Returns the position in the spec of the version that an `apiVersion` names.
    #[must_use]
    pub fn version_index(&self, api_version: &str) -> Option<usize> {
        let version = api_version.strip_prefix(self.summary.group())?.strip_prefix('/')?;
        self.summary.versions().iter().position(|candidate| candidate["name"] == version)
    }

    /// Prunes a stored object by the schema of its own version and, if `with_defaults`, applies the defaults.
    pub fn normalize(&self, object: &mut Value, with_defaults: bool) {
        let Some(index) = object["apiVersion"].as_str().and_then(|version| self.version_index(version)) else { return };
        let structural = &self.compiled().structurals[index];
        // Malformed embedded metadata must not make a stored object unreadable.
        let _ = structural.prune(object);
        if with_defaults {
            structural.apply_defaults(object);
        }
    }

    /// The schema graph of all versions.
    #[must_use]
    pub fn graph(&self) -> &CustomSchema {
        &self.compiled().graph
    }

    pub(super) fn summary(&self) -> &DefinitionSummary {
        &self.summary
    }

    pub(super) fn compiled(&self) -> &Compiled {
        self.compiled.get_or_init(|| {
            let schemas = self.schemas();
            let structurals = schemas.iter().map(Structural::new).collect();
            Compiled { structurals, graph: CustomSchema::build(schemas.iter()) }
        })
    }

    /// Parses the `openAPIV3Schema` of every version.
    pub(super) fn schemas(&self) -> Vec<Value> {
        let source = self.source.lock().clone();
        let mut definition: Value = serde_json::from_slice(&source).unwrap_or_default();
        let mut take =
            |index| definition.pointer_mut(&format!("/spec/versions/{index}/schema/openAPIV3Schema")).map(Value::take);
        (0..self.summary.versions().len()).map(|index| take(index).unwrap_or_default()).collect()
    }
}

/// Returns the JSON text of a definition's spec.
fn spec(source: &[u8]) -> Option<&str> {
    #[derive(Deserialize)]
    struct WithSpec<'a> {
        #[serde(borrow)]
        spec: &'a RawValue,
    }
    serde_json::from_slice::<WithSpec<'_>>(source).ok().map(|object| object.spec.get())
}
