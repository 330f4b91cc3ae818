//! One version of a custom resource, as a kind.

mod columns;
mod declaration;
mod scale;
mod source;
mod strategy;

use std::any::Any;
use std::sync::{Arc, OnceLock};

use corten_api::json::text;
use corten_api::names::{Names, Scope, compare_versions};
use corten_api::schema::{Schema, TypeRef};
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use super::json_path::JsonPath;
use super::structural::Structural;
use crate::kind::{scale_object, selector_value};
use crate::{AnyKind, ColumnHead, Operation, Row, Subresource, WriteContext};
use declaration::Declaration;
pub use source::{CustomDefinition, DefinitionSummary};

/// One version of a custom resource.
pub struct CustomKind {
    definition: Arc<CustomDefinition>,
    /// Position of the version in the spec.
    index: usize,
    declaration: Declaration,
    api_version: String,
    storage: String,
    subresources: Vec<Subresource>,
    deprecation: Option<String>,
    column_paths: OnceLock<Vec<Option<JsonPath>>>,
}

impl dyn AnyKind {
    /// Returns the kind as a version of a custom resource, unless it is built in.
    #[must_use]
    pub fn custom(&self) -> Option<&CustomKind> {
        (self as &dyn Any).downcast_ref()
    }
}

impl CustomKind {
    fn new(definition: Arc<CustomDefinition>, index: usize) -> Self {
        let declaration = Declaration::new(definition.summary().clone(), index);
        let (names, versions) = (&declaration.get().names, definition.summary().versions());
        let has = |name: &str| versions[index]["subresources"][name].is_object();
        let subresources = [("status", Subresource::Status), ("scale", Subresource::Scale)];
        Self {
            api_version: names.api_version(),
            storage: format!("{}/{}", names.group, names.plural),
            subresources: subresources.into_iter().filter(|(name, _)| has(name)).map(|(_, one)| one).collect(),
            deprecation: deprecation(names, versions, index),
            column_paths: OnceLock::new(),
            declaration,
            definition,
            index,
        }
    }

    /// The definition of this kind.
    #[must_use]
    pub fn definition(&self) -> &CustomDefinition {
        &self.definition
    }

    /// Returns the version at another position in the spec.
    #[must_use]
    pub fn sibling(&self, index: usize) -> Self {
        Self::new(Arc::clone(&self.definition), index)
    }

    /// `GROUP/VERSION`.
    #[must_use]
    pub fn api_version(&self) -> &str {
        &self.api_version
    }

    /// Whether the API serves this version.
    #[must_use]
    pub fn is_served(&self) -> bool {
        self.version()["served"] == true
    }

    /// Whether objects are stored in this version.
    #[must_use]
    pub fn is_storage_version(&self) -> bool {
        self.version()["storage"] == true
    }

    /// The name of the version in which objects are stored.
    #[must_use]
    pub fn storage_version(&self) -> &str {
        let mut versions = self.definition.summary().versions().iter();
        versions.find(|version| version["storage"] == true).map_or("", |version| text(&version["name"]))
    }

    /// Returns the path of the replicas that the `scale` subresource reads, if the object does not have them.
    #[must_use]
    pub fn missing_replicas(&self, object: &Value) -> Option<&str> {
        let paths = self.scale_paths()?;
        scale::read(paths, object).0.is_none().then(|| text(&paths["specReplicasPath"]))
    }

    fn version(&self) -> &Value {
        &self.definition.summary().versions()[self.index]
    }

    fn structural(&self) -> &Structural {
        &self.definition.compiled().structurals[self.index]
    }

    fn scale_paths(&self) -> Option<&Value> {
        self.version()["subresources"].get("scale").filter(|paths| paths.is_object())
    }
}

/// Returns the warning of a deprecated version. The default names the best newer version.
fn deprecation(names: &Names<'_>, versions: &[Value], index: usize) -> Option<String> {
    if versions[index]["deprecated"] != true {
        return None;
    }
    if let Some(warning) = versions[index]["deprecationWarning"].as_str() {
        return Some(warning.to_owned()).filter(|warning| !warning.is_empty());
    }
    let Names { group, version, kind, .. } = names;
    let current = versions.iter().filter(|other| other["served"] == true && other["deprecated"] != true);
    let best = current.map(|other| text(&other["name"])).min_by(|left, right| compare_versions(left, right));
    let advice =
        best.filter(|best| compare_versions(best, version).is_lt()).map(|best| format!("; use {group}/{best} {kind}"));
    Some(format!("{group}/{version} {kind} is deprecated{}", advice.unwrap_or_default()))
}

impl AnyKind for CustomKind {
    fn names(&self) -> &Names<'_> {
        &self.declaration.get().names
    }

    fn list_kind(&self) -> String {
        text(&self.definition.summary()["status"]["acceptedNames"]["listKind"]).to_owned()
    }

    fn schema(&self) -> Option<(&Schema, TypeRef)> {
        let graph = self.definition.graph();
        Some((&graph.schema, graph.versions[self.index]))
    }

    fn openapi_schema(&self) -> Option<Value> {
        self.definition.schemas().into_iter().nth(self.index)
    }

    fn updates_unconditionally(&self) -> bool {
        false
    }

    fn deprecation(&self) -> Option<&str> {
        self.deprecation.as_deref()
    }

    fn scope(&self) -> Scope {
        if self.definition.summary()["spec"]["scope"] == "Cluster" { Scope::Cluster } else { Scope::Namespaced }
    }

    fn subresources(&self) -> &[Subresource] {
        &self.subresources
    }

    fn storage(&self) -> &str {
        &self.storage
    }

    fn verbs(&self) -> &'static [&'static str] {
        &["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"]
    }

    fn columns(&self) -> &[ColumnHead<'_>] {
        &self.declaration.get().columns
    }

    fn row(&self, object: &[u8], now: Timestamp) -> Result<Row, Status> {
        let object: Value = serde_json::from_slice(object).map_err(Status::internal)?;
        let paths = self.column_paths.get_or_init(|| columns::paths(self.version()));
        let cells =
            self.columns().iter().zip(paths).map(|(head, path)| columns::cell(head, path.as_ref(), &object, now));
        Ok(Row { cells: cells.collect(), conditions: None })
    }

    fn process(&self, new: Value, operation: Operation<'_>, cx: &WriteContext<'_>) -> Result<Value, Status> {
        self.prepare_and_validate(new, operation, cx)
    }

    fn fields(&self, object: &Value) -> Vec<String> {
        let value = |path: &&str| selector_value(path.split('.').fold(object, |value, segment| &value[segment]));
        self.field_names().iter().map(value).collect()
    }

    fn field_names(&self) -> &[&str] {
        &self.declaration.get().fields
    }

    fn unknown_field(&self, name: &str) -> String {
        format!("field label not supported: {name}")
    }

    fn scale(&self, object: &Value) -> Option<Value> {
        let (desired, current, selector) = scale::read(self.scale_paths()?, object);
        Some(scale_object(&object["metadata"], desired.unwrap_or(0), current, selector))
    }

    fn set_scale(&self, object: &mut Value, replicas: i64) {
        if let Some(paths) = self.scale_paths() {
            scale::write(paths, object, replicas);
        }
    }
}
