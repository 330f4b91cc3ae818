//! The request as webhooks and policies see it, and the way back for their changes.
//!
//! The write pipeline has the storage version, keeps `managedFields` aside, and sets server-owned metadata before
//! admission. A [`View`] has the matched version, and only the metadata that upstream has set by that phase.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use corten_api::codec::{self, StrictErrors};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::schema::{Schema, TypeRef};
use corten_api::selector::Labels;
use corten_api::status::Status;
use corten_kinds::{AnyKind, KindRef, Subresource};
use serde_json::{Value, json};

use super::internal_error;
use super::matching::Version;
use crate::admission::{Admission, AdmissionOperation, AdmissionRequest, Origin, is};
use crate::encoding::decode;
use crate::http::route::subresource_name;
use crate::{meta, storage};

/// The label that every namespace has.
const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// A request during one phase of dynamic admission.
pub(super) struct Subject<'a> {
    pub(super) admission: &'a Admission,
    pub(super) request: &'a AdmissionRequest<'a>,
    is_mutating: bool,
    /// The new object in the pipeline's form, with the changes so far.
    object: Option<Cow<'a, Value>>,
    changes: u32,
    /// The views of `object` that were needed so far.
    views: Vec<Arc<View>>,
    equivalents: OnceLock<Vec<KindRef>>,
    namespace: OnceLock<Value>,
}

/// The request in one API version.
pub(super) struct View {
    version: Version,
    /// Null for a deletion.
    pub(super) object: Value,
    /// Null except for updates and deletions.
    pub(super) old: Value,
    /// The `AdmissionRequest` without `uid` and the objects.
    pub(super) attributes: Value,
}

/// The handling of unknown fields that a mutation adds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnknownFields {
    Prune,
    Reject,
}

/// The type of the object under admission.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// An object of the request's kind.
    Resource,
    /// An object of the request's kind, which is presented as its Scale.
    Scale,
    /// An object that is not stored: a Binding, an Eviction, a TokenRequest or the options of a connection.
    Body,
}

impl<'a> Subject<'a> {
    pub(super) fn before_strategy(
        admission: &'a Admission,
        request: &'a AdmissionRequest<'a>,
        object: Option<&'a Value>,
    ) -> Self {
        Self { is_mutating: true, ..Self::after_strategy(admission, request, object) }
    }

    pub(super) fn after_strategy(
        admission: &'a Admission,
        request: &'a AdmissionRequest<'a>,
        object: Option<&'a Value>,
    ) -> Self {
        let (object, equivalents, namespace) = (object.map(Cow::Borrowed), OnceLock::new(), OnceLock::new());
        Self { admission, request, is_mutating: false, object, changes: 0, views: Vec::new(), equivalents, namespace }
    }

    /// Returns how often the object was changed.
    pub(super) fn changes(&self) -> u32 {
        self.changes
    }

    pub(super) fn into_changed(self) -> Option<Value> {
        self.object.filter(|_| self.changes > 0).map(Cow::into_owned)
    }

    /// Returns the name in the request; empty while a generated name is still hidden.
    pub(super) fn name(&self) -> &'a str {
        if self.is_mutating && self.request.generates_name { "" } else { self.request.name }
    }

    /// Returns the resource and the subresource of the request, in the version that has these names.
    pub(super) fn resource<'n>(&self, names: &Names<'n>) -> (&'n str, &'static str) {
        match self.request.origin {
            Origin::LegacyBinding(_) => ("bindings", ""),
            _ => (names.plural, self.request.subresource.map_or("", subresource_name)),
        }
    }

    /// Returns the other versions in which the resource is served.
    pub(super) fn equivalents(&self) -> &[KindRef] {
        self.equivalents.get_or_init(|| {
            let requested = self.request.kind;
            let is_equivalent = |kind: &&KindRef| {
                kind.storage() == requested.storage()
                    && !kind.is_virtual()
                    && kind.names() != requested.names()
                    && self.request.subresource.is_none_or(|subresource| kind.subresources().contains(&subresource))
            };
            self.admission.storage.kinds().all().filter(is_equivalent).cloned().collect()
        })
    }

    /// Returns the objects that an `objectSelector` is matched against.
    pub(super) fn labelled_objects(&self) -> impl Iterator<Item = &Value> {
        let new = self.object.as_deref();
        let objects = match self.form() {
            Form::Resource => [new, self.request.old],
            // A Scale has no labels.
            Form::Scale => [Some(&Value::Null), None],
            Form::Body => [new.filter(|_| self.request.operation != AdmissionOperation::Connect), None],
        };
        objects.into_iter().flatten()
    }

    /// Matches a `namespaceSelector`. It selects every cluster-scoped object, and a Namespace by its own labels.
    pub(super) fn is_in_selected_namespace(&self, selector: &Labels) -> bool {
        let namespace = match (self.object.as_deref(), self.request.old) {
            _ if self.request.namespace.is_some() => self.namespace_object(),
            _ if !self.is_namespace() => return true,
            (Some(new), _) if self.request.subresource.is_none() => new,
            (_, old) => old.unwrap_or(&Value::Null),
        };
        let name = self.request.namespace.unwrap_or(self.request.name);
        let labels = &namespace["metadata"]["labels"];
        selector.matches_by(|key| if key == NAMESPACE_NAME_LABEL { Some(name) } else { labels[key].as_str() })
    }

    /// Returns the object's Namespace; null if it is cluster-scoped.
    pub(super) fn namespace_object(&self) -> &Value {
        self.namespace.get_or_init(|| {
            let find = |name| storage::find(&self.admission.storage.snapshot(), "namespaces", None, name).ok()?;
            self.request.namespace.and_then(find).unwrap_or_default()
        })
    }

    /// Returns the namespace attribute of the request. That of a Namespace is its name.
    pub(super) fn namespace_name(&self) -> &'a str {
        if self.is_namespace() { self.name() } else { self.request.namespace.unwrap_or_default() }
    }

    /// Returns a 403 that names the object.
    pub(super) fn forbidden(&self, why: &str) -> Status {
        let prefix = self.object.as_deref().and_then(|object| object["metadata"]["generateName"].as_str());
        let name = Some(self.name()).filter(|name| !name.is_empty()).or(prefix).unwrap_or_default();
        Status::forbidden(self.request.kind.names(), name, why)
    }

    fn is_namespace(&self) -> bool {
        is(self.request.kind.names(), "", "Namespace")
    }

    fn form(&self) -> Form {
        match (self.request.operation, self.request.subresource) {
            (AdmissionOperation::Connect, _) | (AdmissionOperation::Create, Some(_)) => Form::Body,
            (_, Some(Subresource::Scale)) => Form::Scale,
            _ => Form::Resource,
        }
    }

    fn kind<'k>(&'k self, version: &'k Version) -> &'k dyn AnyKind {
        match version {
            Version::Requested => self.request.kind,
            Version::Equivalent(kind) => &**kind,
        }
    }

    /// Returns the request in a version.
    pub(super) async fn view(&mut self, version: Version) -> Result<Arc<View>, Status> {
        let names = self.kind(&version).names();
        if let Some(view) = self.views.iter().find(|view| self.kind(&view.version).names() == names) {
            return Ok(Arc::clone(view));
        }
        let (mut object, mut old) = (self.object.as_deref().cloned().unwrap_or_default(), Value::Null);
        let (request, kind) = (self.request, self.kind(&version));
        match self.form() {
            Form::Body if request.operation == AdmissionOperation::Create => {
                object["metadata"]["namespace"] = json!(request.namespace);
            }
            Form::Body => {}
            Form::Scale => {
                let scale = |object| request.kind.scale(object).unwrap_or_default();
                (object, old) = (scale(&object), request.old.map(scale).unwrap_or_default());
            }
            Form::Resource => {
                if self.is_mutating && !object.is_null() {
                    object = self.as_decoded(&object)?;
                }
                object = self.served(object, request.managed_fields, kind).await?;
                let stored = request.old.and(request.stored).map(serde_json::from_slice).transpose();
                old = self.served(stored.map_err(Status::internal)?.unwrap_or_default(), None, kind).await?;
            }
        }
        let attributes = self.attributes(kind.names(), &object);
        let view = Arc::new(View { version, object, old, attributes });
        self.views.push(Arc::clone(&view));
        Ok(view)
    }

    /// Returns the new object as upstream has it after decoding: defaulted, and without what a create adds later.
    fn as_decoded(&self, object: &Value) -> Result<Value, Status> {
        let mut object = self.request.kind.defaulted(object)?;
        decode::settle_empty(self.request.kind, &mut object);
        if self.request.creates_object() {
            let metadata = meta::metadata(&mut object);
            metadata.retain(|field, value| match field.as_str() {
                "uid" | "creationTimestamp" => false,
                "name" => !(self.request.generates_name && value == self.request.name),
                _ => true,
            });
        }
        Ok(object)
    }

    async fn served(&self, mut object: Value, managers: Option<&Value>, kind: &dyn AnyKind) -> Result<Value, Status> {
        if object.is_null() {
            return Ok(object);
        }
        if let Some(managers) = managers {
            meta::metadata(&mut object).insert("managedFields".to_owned(), managers.clone());
        }
        self.admission.storage.convert(object, kind).await
    }

    fn attributes(&self, matched: &Names<'_>, object: &Value) -> Value {
        let kind = |names: &Names<'_>| {
            let (group, version, kind) =
                if self.form() == Form::Resource { (names.group, names.version, names.kind) } else { type_of(object) };
            json!({"group": group, "version": version, "kind": kind})
        };
        let resource = |names: &Names<'_>| json!({"group": names.group, "version": names.version, "resource": self.resource(names).0});
        let (request, requested) = (self.request, self.request.kind.names());
        let mut attributes = json!({
            "kind": kind(matched), "resource": resource(matched),
            "requestKind": kind(requested), "requestResource": resource(requested),
            "operation": request.operation.as_str(), "userInfo": request.user.to_json(),
            "dryRun": request.dry_run, "options": request.options(),
        });
        let subresource = self.resource(requested).1;
        let optional = [
            ("subResource", subresource),
            ("requestSubResource", subresource),
            ("name", self.name()),
            ("namespace", self.namespace_name()),
        ];
        for (field, value) in optional.into_iter().filter(|(_, value)| !value.is_empty()) {
            attributes[field] = value.into();
        }
        attributes
    }

    /// Returns the type of a view's object; `None` for the options of a connection.
    pub(super) fn schema<'v>(&'v self, view: &'v View) -> Option<(&'v Schema, TypeRef)> {
        if self.form() == Form::Resource {
            return self.kind(&view.version).schema();
        }
        let (group, version, kind) = type_of(&view.object);
        Some((Schema::shared(), Schema::shared().find(group, version, kind)?))
    }

    /// Changes the object in the pipeline's form.
    pub(super) fn edit(&mut self, change: impl FnOnce(&mut Value) -> Result<(), Status>) -> Result<(), Status> {
        let Some(before) = self.object.as_deref().filter(|_| self.request.writes_spec()) else { return Ok(()) };
        let mut after = before.clone();
        change(&mut after)?;
        if self.as_decoded(before)? != self.as_decoded(&after)? {
            self.set(after);
        }
        Ok(())
    }

    /// Replaces the object with the result of a mutation of `view`. `author` names the webhook or the policy.
    pub(super) async fn replace(
        &mut self,
        view: &View,
        mut patched: Value,
        unknown: UnknownFields,
        author: &str,
    ) -> Result<(), Status> {
        let invalid = |why: &str| internal_error(&format!("{author} produced an invalid object: {why}"));
        // A webhook that compares the request with an object of its own removes these fields.
        for field in ["apiVersion", "kind"] {
            if let Some((patched, value)) = patched.as_object_mut().zip(view.object.get(field)) {
                patched.entry(field).or_insert_with(|| value.clone());
            }
        }
        if !patched.is_object() || type_of(&patched) != type_of(&view.object) {
            return Err(invalid("apiVersion and kind cannot be changed"));
        }
        if let Some((schema, root)) = self.schema(view) {
            let mut findings = StrictErrors::default();
            let conformed = match self.kind(&view.version).custom().filter(|_| self.form() == Form::Resource) {
                Some(custom) => custom.conform(&mut patched, &mut findings),
                None => codec::conform(schema, root, &mut patched, &mut findings),
            };
            conformed.map_err(|error| invalid(&error.0))?;
            if unknown == UnknownFields::Reject && !findings.is_empty() {
                return Err(invalid(&findings.strict_message()));
            }
        }
        let Some(current) = self.object.as_deref().filter(|_| patched != view.object) else { return Ok(()) };
        let kind = self.request.kind;
        let new = match self.form() {
            Form::Body => patched,
            Form::Scale => {
                let mut new = current.clone();
                kind.set_scale(&mut new, patched["spec"]["replicas"].as_i64().unwrap_or(0));
                new
            }
            // This subresource has no strategy that would validate other changes.
            Form::Resource if self.request.subresource == Some(Subresource::Finalize) => {
                let mut new = current.clone();
                new["spec"]["finalizers"] =
                    patched["spec"]["finalizers"].as_array().cloned().unwrap_or_default().into();
                new
            }
            Form::Resource => {
                let mut new = self.admission.storage.convert_back(patched, self.kind(&view.version), kind).await?;
                self.restore_metadata(current, &mut new, author)?;
                decode::omit_empty(kind, &mut new);
                new
            }
        };
        self.set(new);
        Ok(())
    }

    /// Rejects a change of the object's identity, and restores the metadata that the server owns. A create can get
    /// another name.
    fn restore_metadata(&self, current: &Value, new: &mut Value, author: &str) -> Result<(), Status> {
        let (before, after) = (&current["metadata"], &new["metadata"]);
        let changed = |field: &str| after[field].as_str().filter(|value| !value.is_empty() && before[field] != *value);
        if self.request.namespace.is_some() && changed("namespace").is_some() {
            return Err(Status::bad_request(format!(
                "the namespace of the provided object does not match the namespace sent on the request: {author} changed it"
            )));
        }
        let creates = self.request.creates_object();
        let mut errs = FieldErrors::default();
        for field in ["name", "uid"].into_iter().filter(|_| !creates) {
            if let Some(value) = changed(field) {
                errs.invalid(
                    format!("metadata.{field}"),
                    value,
                    format!("field is immutable, but {author} changed it"),
                );
            }
        }
        Status::check_fields(self.request.kind.names(), self.request.name, &errs)?;
        let name = match (after["name"].as_str().unwrap_or_default(), after["generateName"].as_str()) {
            _ if !creates => self.request.name.to_owned(),
            ("", Some(prefix)) if self.request.generates_name && before["generateName"] == prefix => {
                before["name"].as_str().unwrap_or_default().to_owned()
            }
            ("", Some(prefix)) if !prefix.is_empty() => meta::generate_name(prefix, self.admission.storage.random()),
            (name, _) => name.to_owned(),
        };
        let metadata = meta::metadata(new);
        metadata.insert("name".to_owned(), name.into());
        metadata.shift_remove("managedFields");
        for field in meta::SERVER_OWNED {
            meta::set(metadata, field, before.get(field).cloned());
        }
        Ok(())
    }

    fn set(&mut self, object: Value) {
        self.object = Some(Cow::Owned(object));
        self.changes += 1;
        self.views.clear();
    }
}

/// Returns the group, version and kind of an object.
fn type_of(object: &Value) -> (&str, &str, &str) {
    let api_version = object["apiVersion"].as_str().unwrap_or_default();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    (group, version, object["kind"].as_str().unwrap_or_default())
}
