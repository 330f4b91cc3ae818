//! The typed `Kind` trait, and the adapter that erases its type.

use std::mem::take;
use std::time::Duration;

use corten_api::Typed;
use corten_api::field::FieldErrors;
use corten_api::k8s_openapi::{ClusterResourceScope, Metadata, NamespaceResourceScope, Resource};
use corten_api::meta::ObjectMeta;
use corten_api::names::{Names, Scope};
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Map, Value, json};

use crate::ratchet::drop_stored_errors;
use crate::table::{AGE, NAME, age};
use crate::{AnyKind, ColumnHead, Deletion, Operation, ProxyTarget, Row, Subresource, WriteContext, meta};

/// A kind's declaration and strategy: defaulting, preparation and validation. The defaults suit a kind with no special
/// behavior.
pub(crate) trait Kind: Send + Sync + 'static {
    /// The type of its objects.
    type Object: Typed + PartialEq + Metadata<Ty = ObjectMeta, Scope: KindScope>;

    const NAMES: Names<'static>;
    const SCOPE: Scope = <Self::Object as Resource>::Scope::SCOPE;
    /// Storage key prefix after `/registry/`.
    const STORAGE: &'static str = Self::NAMES.plural;
    const SUBRESOURCES: &'static [Subresource] = &[];
    const COLUMNS: &'static [ColumnHead<'static>];
    /// Validation rule for object names.
    const NAME_RULE: meta::NameRule = meta::NameRule::Subdomain;
    /// Whether a new finalizer must be a standard one or have a domain.
    const QUALIFIED_FINALIZERS: bool = true;
    /// Whether a status update can change the finalizers.
    const STATUS_SETS_FINALIZERS: bool = false;
    /// Whether `metadata.generation` is incremented on changes outside metadata and status.
    const GENERATION: bool = false;
    const INITIAL_STATUS: InitialStatus = InitialStatus::Empty;
    /// Field selectors besides metadata.name and metadata.namespace.
    const FIELDS: &'static [&'static str] = &[];
    const TIME_TO_LIVE: Option<Duration> = None;
    /// Whether the `deletecollection` verb is supported.
    const DELETE_COLLECTION: bool = true;
    /// Whether a PUT creates a missing object.
    const CREATE_ON_UPDATE: bool = false;
    /// Whether a PUT without a resourceVersion overwrites the stored object.
    const UNCONDITIONAL_UPDATE: bool = true;
    /// The target of `/proxy`.
    const PROXY_TARGET: Option<ProxyTarget> = None;
    /// Deprecation warning sent with every request, if the kind is deprecated.
    const DEPRECATION: Option<&'static str> = None;
    /// Whether a delete without a propagation policy orphans dependents.
    const ORPHAN_DEPENDENTS: bool = false;
    /// Warning for a delete that orphans dependents by default.
    const ORPHAN_WARNING: Option<&'static str> = None;
    /// Whether a delete responds with the object instead of a `Success` status that identifies it.
    const RETURN_DELETED_OBJECT: bool = false;

    /// Returns one cell for each column other than `NAME` and `AGE`, which show the metadata.
    fn cells(_object: &Self::Object, _now: Timestamp) -> Vec<Value> {
        Vec::new()
    }
    /// Whether the object is the default class, which the `NAME` column marks.
    fn is_default_class(_object: &Self::Object) -> bool {
        false
    }
    /// Returns the reason and message of the `Completed` row condition, if the object has finished.
    fn completed(_object: &Self::Object) -> Option<(&'static str, &'static str)> {
        None
    }
    /// Whether a change of the metadata increments the generation, as a change of the spec does.
    fn metadata_changes_generation(_new: &ObjectMeta, _old: &ObjectMeta) -> bool {
        false
    }
    /// Returns a corrected copy of an object that has a valid value which `Object` cannot hold.
    fn corrected(_object: &Value) -> Option<Value> {
        None
    }
    /// Applies defaults.
    fn default(_new: &mut Self::Object) {}
    /// Prepares for create or update: clears fields that clients may not set, and sets server-controlled fields.
    fn prepare(_new: &mut Self::Object, _old: Option<&Self::Object>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        Ok(())
    }
    /// Validates a create, or an update if `old` is given. An update may keep the errors of the stored object.
    fn validate(_new: &Self::Object, _old: Option<&Self::Object>, _errs: &mut FieldErrors) {}
    /// Returns warnings for a valid object: deprecated fields and likely mistakes.
    fn warnings(_new: &Self::Object, _old: Option<&Self::Object>) -> Vec<String> {
        Vec::new()
    }
    /// Prepares a status update by resetting fields that it may not change. Everything except status and metadata is
    /// already copied from the old object.
    fn prepare_status(_new: &mut Self::Object, _old: &Self::Object, _cx: &WriteContext<'_>) -> Result<(), Status> {
        Ok(())
    }
    /// Returns the object to store after a subresource update (`/ephemeralcontainers`, `/resize`, `/approval`), merged
    /// from the stored object and the request. `None`, the default, takes metadata and status as `/status` does.
    fn prepare_subresource(
        _subresource: Subresource,
        _new: &Self::Object,
        _old: &Self::Object,
        _cx: &WriteContext<'_>,
    ) -> Result<Option<Self::Object>, Status> {
        Ok(None)
    }
    /// Validates a subresource update.
    fn validate_subresource(
        _subresource: Subresource,
        _new: &Self::Object,
        _old: &Self::Object,
        _errs: &mut FieldErrors,
    ) {
    }
    /// Validates a status update.
    fn validate_status(_new: &Self::Object, _old: &Self::Object, _errs: &mut FieldErrors) {}
    /// See [`AnyKind::deletion`].
    fn deletion(_object: &Value, _grace: Option<i64>) -> Deletion {
        Deletion::Immediate
    }
    /// See [`AnyKind::mark_deleted`].
    fn mark_deleted(_object: &mut Value) {}
    /// See [`AnyKind::blocks_deletion`].
    fn blocks_deletion(_object: &Value) -> bool {
        false
    }
    /// Returns the value of a selectable field in `FIELDS`; by default, the value at its path.
    fn field(object: &Value, name: &str) -> String {
        selector_value(value_at(object, name))
    }
    /// See [`AnyKind::unknown_field`].
    fn unknown_field(name: &str) -> String {
        crate::any_kind::unknown_field(name, Self::FIELDS)
    }
    /// See [`AnyKind::claims`].
    fn claims(_object: &Value) -> Vec<String> {
        Vec::new()
    }
}

/// Returns the names that the type of an object declares, without short names or categories.
pub(crate) const fn names_of<K: Resource>(singular: &'static str) -> Names<'static> {
    let (group, version, kind, plural) = (K::GROUP, K::VERSION, K::KIND, K::URL_PATH_SEGMENT);
    Names { group, version, kind, plural, singular, short: &[], categories: &[] }
}

/// The scope that the type of an object declares, as a value.
pub(crate) trait KindScope {
    const SCOPE: Scope;
}

impl KindScope for ClusterResourceScope {
    const SCOPE: Scope = Scope::Cluster;
}

impl KindScope for NamespaceResourceScope {
    const SCOPE: Scope = Scope::Namespaced;
}

/// The status of a new object of a kind with the `/status` subresource, before `prepare` runs.
pub(crate) enum InitialStatus {
    Empty,
    Absent,
    /// The status in the request.
    Requested,
}

/// Returns the value at a dotted field path, or null.
pub(crate) fn value_at<'a>(object: &'a Value, path: &str) -> &'a Value {
    path.split('.').fold(object, |value, key| value.get(key).unwrap_or(&Value::Null))
}

/// Formats a scalar for comparison in field selectors.
pub(crate) fn selector_value(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Adapts a typed `Kind` to `AnyKind`.
pub(crate) struct Erased<K>(pub(crate) K);

impl<K: Kind> Erased<K> {
    pub(crate) fn typed(value: &Value) -> Result<K::Object, Status> {
        // The schema is already checked, so this fails only on values that the Rust type cannot hold.
        K::Object::from_ref(K::corrected(value).as_ref().unwrap_or(value)).map_err(|error| {
            let version = K::NAMES.version;
            let kind = K::NAMES.kind;
            Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {error}"))
        })
    }

    /// Parses an object and applies the defaults. A stored object gets them too, so that a default that was added since
    /// is not a change by the client.
    fn typed_with_defaults(value: &Value) -> Result<K::Object, Status> {
        let mut object = Self::typed(value)?;
        K::default(&mut object);
        Ok(object)
    }

    /// Serializes the object, incrementing its generation if the spec changed.
    fn with_generation(mut object: K::Object, mut old_object: K::Object) -> Result<Value, Status> {
        let mut new = object.to_value().map_err(Status::internal)?;
        if K::GENERATION {
            let (metadata, old_metadata) = (take(object.metadata_mut()), take(old_object.metadata_mut()));
            let spec_changed = object != old_object && {
                let old = old_object.to_value().map_err(Status::internal)?;
                spec_fields(&new).ne(spec_fields(&old))
            };
            let changed = spec_changed || K::metadata_changes_generation(&metadata, &old_metadata);
            set_generation(&mut new, old_metadata.generation.unwrap_or(1) + i64::from(changed));
        }
        Ok(new)
    }

    fn validate_metadata(object: &K::Object, old: Option<&K::Object>, errs: &mut FieldErrors) {
        let validate = if K::QUALIFIED_FINALIZERS { meta::validate } else { meta::validate_custom };
        validate(object.metadata(), old.map(Metadata::metadata), K::SCOPE, K::NAME_RULE, errs);
    }

    /// Returns the old object with the status and metadata of the new one. Owner references and, for most kinds,
    /// finalizers are kept from the old object, so that permission to write status cannot block or trigger deletion.
    fn with_status_of(old: &Value, new: &Value) -> Result<K::Object, Status> {
        let mut merged = old.clone();
        if let Some(map) = merged.as_object_mut() {
            put_or_remove(map, "status", new.get("status"));
            put_or_remove(map, "metadata", new.get("metadata"));
            if let Some(metadata) = map.get_mut("metadata").and_then(Value::as_object_mut) {
                put_or_remove(metadata, "ownerReferences", old["metadata"].get("ownerReferences"));
                if !K::STATUS_SETS_FINALIZERS {
                    put_or_remove(metadata, "finalizers", old["metadata"].get("finalizers"));
                }
            }
        }
        Self::typed(&merged)
    }

    fn reject_if_invalid(object: &K::Object, errs: &FieldErrors) -> Result<(), Status> {
        Status::check_fields(&K::NAMES, object.metadata().name.as_deref().unwrap_or_default(), errs)
    }
}

impl<K: Kind> AnyKind for Erased<K> {
    fn names(&self) -> &Names<'_> {
        &const { K::NAMES }
    }

    fn scope(&self) -> Scope {
        K::SCOPE
    }

    fn subresources(&self) -> &'static [Subresource] {
        K::SUBRESOURCES
    }

    fn storage(&self) -> &'static str {
        K::STORAGE
    }

    fn verbs(&self) -> &'static [&'static str] {
        if K::DELETE_COLLECTION {
            &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"]
        } else {
            &["create", "delete", "get", "list", "patch", "update", "watch"]
        }
    }

    fn columns(&self) -> &[ColumnHead<'_>] {
        K::COLUMNS
    }

    fn row(&self, object: &[u8], now: Timestamp) -> Result<Row, Status> {
        let object = K::Object::from_json(object).map_err(Status::internal)?;
        let completed = K::completed(&object).map(
            |(reason, message)| json!([{"type": "Completed", "status": "True", "reason": reason, "message": message}]),
        );
        let cells =
            with_name_and_age(K::COLUMNS, K::cells(&object, now), object.metadata(), K::is_default_class(&object), now);
        Ok(Row { cells, conditions: completed })
    }

    fn defaulted(&self, object: &Value) -> Result<Value, Status> {
        Self::typed_with_defaults(object)?.to_value().map_err(Status::internal)
    }

    fn process(&self, new: Value, operation: Operation<'_>, cx: &WriteContext<'_>) -> Result<Value, Status> {
        let has_status = K::SUBRESOURCES.contains(&Subresource::Status);
        let mut errs = FieldErrors::default();
        match operation {
            Operation::Create => {
                let mut new = new;
                if has_status && let Some(map) = new.as_object_mut() {
                    match K::INITIAL_STATUS {
                        InitialStatus::Empty => drop(map.insert("status".to_owned(), json!({}))),
                        InitialStatus::Absent => drop(map.shift_remove("status")),
                        InitialStatus::Requested => {}
                    }
                }
                let mut object = Self::typed_with_defaults(&new)?;
                if K::GENERATION {
                    object.metadata_mut().generation = Some(1);
                }
                K::prepare(&mut object, None, cx)?;
                Self::validate_metadata(&object, None, &mut errs);
                K::validate(&object, None, &mut errs);
                Self::reject_if_invalid(&object, &errs)?;
                cx.warnings.extend(K::warnings(&object, None));
                object.to_value().map_err(Status::internal)
            }
            Operation::Update { old } => {
                let mut new = new;
                if has_status && let Some(map) = new.as_object_mut() {
                    put_or_remove(map, "status", old.get("status"));
                }
                let (mut object, old_object) = (Self::typed_with_defaults(&new)?, Self::typed_with_defaults(old)?);
                K::prepare(&mut object, Some(&old_object), cx)?;
                Self::validate_metadata(&object, Some(&old_object), &mut errs);
                K::validate(&object, Some(&old_object), &mut errs);
                drop_stored_errors(&mut errs, |errs| K::validate(&old_object, Some(&old_object), errs));
                Self::reject_if_invalid(&object, &errs)?;
                cx.warnings.extend(K::warnings(&object, Some(&old_object)));
                Self::with_generation(object, old_object)
            }
            Operation::UpdateStatus { old } => {
                let (mut object, old_object) = (Self::with_status_of(old, &new)?, Self::typed(old)?);
                K::prepare_status(&mut object, &old_object, cx)?;
                Self::validate_metadata(&object, Some(&old_object), &mut errs);
                K::validate_status(&object, &old_object, &mut errs);
                drop_stored_errors(&mut errs, |errs| K::validate_status(&old_object, &old_object, errs));
                Self::reject_if_invalid(&object, &errs)?;
                object.to_value().map_err(Status::internal)
            }
            Operation::UpdateSubresource { old, subresource } => {
                let (given, old_object) = (Self::typed(&new)?, Self::typed_with_defaults(old)?);
                let object = match K::prepare_subresource(subresource, &given, &old_object, cx)? {
                    Some(object) => object,
                    None => Self::with_status_of(old, &new)?,
                };
                Self::validate_metadata(&object, Some(&old_object), &mut errs);
                K::validate_subresource(subresource, &object, &old_object, &mut errs);
                drop_stored_errors(&mut errs, |errs| K::validate(&old_object, Some(&old_object), errs));
                Self::reject_if_invalid(&object, &errs)?;
                Self::with_generation(object, old_object)
            }
        }
    }

    fn creates_on_update(&self) -> bool {
        K::CREATE_ON_UPDATE
    }

    fn updates_unconditionally(&self) -> bool {
        K::UNCONDITIONAL_UPDATE
    }

    fn proxy_target(&self) -> Option<ProxyTarget> {
        K::PROXY_TARGET
    }

    fn orphans_dependents(&self) -> bool {
        K::ORPHAN_DEPENDENTS
    }

    fn orphan_warning(&self) -> Option<&'static str> {
        K::ORPHAN_WARNING
    }

    fn deprecation(&self) -> Option<&'static str> {
        K::DEPRECATION
    }

    fn returns_deleted_object(&self) -> bool {
        K::RETURN_DELETED_OBJECT
    }

    fn deletion(&self, object: &Value, grace: Option<i64>) -> Deletion {
        K::deletion(object, grace)
    }

    fn mark_deleted(&self, object: &mut Value) {
        K::mark_deleted(object);
    }

    fn blocks_deletion(&self, object: &Value) -> bool {
        K::blocks_deletion(object)
    }

    fn fields(&self, object: &Value) -> Vec<String> {
        K::FIELDS.iter().map(|name| K::field(object, name)).collect()
    }

    fn field_names(&self) -> &'static [&'static str] {
        K::FIELDS
    }

    fn unknown_field(&self, name: &str) -> String {
        K::unknown_field(name)
    }

    fn claims(&self, object: &Value) -> Vec<String> {
        K::claims(object)
    }

    fn scale(&self, object: &Value) -> Option<Value> {
        K::SUBRESOURCES.contains(&Subresource::Scale).then(|| scale(object))
    }

    fn set_scale(&self, object: &mut Value, replicas: i64) {
        object["spec"]["replicas"] = replicas.into();
    }

    fn time_to_live(&self) -> Option<Duration> {
        K::TIME_TO_LIVE
    }
}

/// Completes a kind's own cells with those of the `NAME` and `AGE` columns.
fn with_name_and_age(
    columns: &[ColumnHead<'_>],
    cells: Vec<Value>,
    metadata: &ObjectMeta,
    is_default: bool,
    now: Timestamp,
) -> Vec<Value> {
    let mut cells = cells.into_iter();
    let cell = |column: &ColumnHead<'_>| match *column {
        NAME if is_default => Some(json!(format!("{} (default)", metadata.name.as_deref().unwrap_or_default()))),
        NAME => Some(json!(metadata.name)),
        AGE => Some(json!(age(metadata.creation_timestamp.as_ref(), now))),
        _ => cells.next(),
    };
    let mut row: Vec<Value> = columns.iter().filter_map(cell).collect();
    row.extend(cells);
    row
}

/// Returns the fields that the generation tracks: all except type information, metadata and status.
fn spec_fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let excluded = ["apiVersion", "kind", "metadata", "status"];
    object.as_object().into_iter().flatten().filter(move |(field, _)| !excluded.contains(&field.as_str()))
}

fn set_generation(object: &mut Value, generation: i64) {
    object["metadata"]["generation"] = generation.into();
}

pub(crate) fn put_or_remove(map: &mut Map<String, Value>, key: &str, value: Option<&Value>) {
    match value {
        Some(value) => drop(map.insert(key.to_owned(), value.clone())),
        None => drop(map.shift_remove(key)),
    }
}

/// `autoscaling/v1` Scale of an object with `spec.replicas`, `status.replicas` and a label selector.
fn scale(object: &Value) -> Value {
    let replicas = |path: &str| value_at(object, path).as_i64();
    let (desired, current) = (replicas("spec.replicas").unwrap_or(1), replicas("status.replicas").unwrap_or(0));
    scale_object(&object["metadata"], desired, current, &scale_selector(value_at(object, "spec.selector")))
}

/// Builds an `autoscaling/v1` Scale.
pub(crate) fn scale_object(metadata: &Value, desired: i64, current: i64, selector: &str) -> Value {
    let mut meta = Map::new();
    for key in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        put_or_remove(&mut meta, key, metadata.get(key));
    }
    let mut scale = json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": meta,
        "spec": {},
        "status": {"replicas": current},
    });
    // Upstream omits a zero `spec.replicas` and an empty selector, but always writes `status.replicas`.
    if desired != 0 {
        scale["spec"]["replicas"] = desired.into();
    }
    if !selector.is_empty() {
        scale["status"]["selector"] = selector.into();
    }
    scale
}

/// Formats a selector for `Scale.status.selector`. ReplicationControllers have a plain label map.
fn scale_selector(selector: &Value) -> String {
    let parsed = match serde::Deserialize::deserialize(selector) {
        Ok(labels) => Some(corten_api::selector::Labels::from_map(&labels)),
        Err(_) => serde::Deserialize::deserialize(selector)
            .ok()
            .and_then(|selector| corten_api::selector::Labels::from_selector(&selector).ok()),
    };
    parsed.map_or_else(String::new, |labels| labels.to_string())
}
