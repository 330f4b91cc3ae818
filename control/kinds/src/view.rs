//! Views: kinds that serve another kind's objects in an older version or under another group.
//!
//! Invariant: the store holds only hub objects, and the hub's validation applies to all writes. A view may add
//! validation for requests in its version.

use std::time::Duration;

use corten_api::Typed;
use corten_api::field::FieldErrors;
use corten_api::k8s_openapi::Metadata;
use corten_api::names::{Names, Scope};
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Erased, Kind};
use crate::{AnyKind, ColumnHead, Deletion, Operation, Row, Subresource, WriteContext};

/// A view of a hub, the kind's storage version.
///
/// Conversions must round-trip: fields that one version lacks are preserved in annotations.
pub(crate) trait View: Send + Sync + 'static {
    /// The type of its objects.
    type Object: Typed;
    /// The storage version.
    type Hub: Kind;

    /// The hub's type-erased instance.
    const HUB: &'static Erased<Self::Hub>;
    const NAMES: Names<'static>;
    /// Field selectors, if they are not the hub's.
    const FIELDS: Option<&'static [&'static str]> = None;

    /// Maps one of `FIELDS` to the hub's name for it.
    fn hub_field(name: &'static str) -> &'static str {
        name
    }
    /// Validates a create or update made in this version. Runs before the hub's validation.
    fn validate(
        _new: &<Self::Hub as Kind>::Object,
        _old: Option<&<Self::Hub as Kind>::Object>,
        _errs: &mut FieldErrors,
    ) {
    }
    /// Converts to the storage version.
    fn to_hub(view: Self::Object) -> Result<<Self::Hub as Kind>::Object, Status>;
    /// Converts from the storage version.
    fn from_hub(hub: <Self::Hub as Kind>::Object) -> Result<Self::Object, Status>;
}

/// Adapts a typed `View` to `AnyKind`.
pub(crate) struct Viewed<V>(pub(crate) V);

impl<V: View> AnyKind for Viewed<V> {
    fn names(&self) -> &Names<'_> {
        &const { V::NAMES }
    }

    fn stored(&self) -> &Names<'_> {
        V::HUB.names()
    }

    fn is_view(&self) -> bool {
        true
    }

    fn to_stored(&self, object: Value) -> Result<Value, Status> {
        let view: V::Object = V::Object::from_value(object).map_err(|error| {
            let (version, kind) = (V::NAMES.version, V::NAMES.kind);
            Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {error}"))
        })?;
        V::to_hub(view)?.to_value().map_err(Status::internal)
    }

    fn to_served(&self, object: Value) -> Result<Value, Status> {
        let hub = <V::Hub as Kind>::Object::from_value(object).map_err(Status::internal)?;
        V::from_hub(hub)?.to_value().map_err(Status::internal)
    }

    fn scope(&self) -> Scope {
        V::HUB.scope()
    }

    fn subresources(&self) -> &'static [Subresource] {
        V::HUB.subresources()
    }

    fn storage(&self) -> &'static str {
        V::HUB.storage()
    }

    fn verbs(&self) -> &'static [&'static str] {
        V::HUB.verbs()
    }

    fn columns(&self) -> &[ColumnHead<'_>] {
        V::HUB.columns()
    }

    fn row(&self, object: &[u8], now: Timestamp) -> Result<Row, Status> {
        V::HUB.row(object, now)
    }

    fn defaulted(&self, object: &Value) -> Result<Value, Status> {
        V::HUB.defaulted(object)
    }

    fn process(&self, new: Value, operation: Operation<'_>, cx: &WriteContext<'_>) -> Result<Value, Status> {
        let old = match operation {
            Operation::Create => None,
            Operation::Update { old } => Some(old),
            Operation::UpdateStatus { .. } | Operation::UpdateSubresource { .. } => {
                return V::HUB.process(new, operation, cx);
            }
        };
        let typed = Erased::<V::Hub>::typed;
        let (object, old) = (typed(&new)?, old.map(typed).transpose()?);
        let mut errs = FieldErrors::default();
        V::validate(&object, old.as_ref(), &mut errs);
        Status::check_fields(&V::NAMES, object.metadata().name.as_deref().unwrap_or_default(), &errs)?;
        V::HUB.process(new, operation, cx)
    }

    fn creates_on_update(&self) -> bool {
        V::HUB.creates_on_update()
    }

    fn orphans_dependents(&self) -> bool {
        V::HUB.orphans_dependents()
    }

    fn orphan_warning(&self) -> Option<&'static str> {
        V::HUB.orphan_warning()
    }

    fn returns_deleted_object(&self) -> bool {
        V::HUB.returns_deleted_object()
    }

    fn deletion(&self, object: &Value, grace: Option<i64>) -> Deletion {
        V::HUB.deletion(object, grace)
    }

    fn mark_deleted(&self, object: &mut Value) {
        V::HUB.mark_deleted(object);
    }

    fn blocks_deletion(&self, object: &Value) -> bool {
        V::HUB.blocks_deletion(object)
    }

    fn fields(&self, object: &Value) -> Vec<String> {
        let hub_fields = V::HUB.fields(object);
        let Some(view_fields) = V::FIELDS else { return hub_fields };
        let position = |name| V::HUB.field_names().iter().position(|hub| *hub == V::hub_field(name));
        view_fields.iter().map(|name| position(name).map(|at| hub_fields[at].clone()).unwrap_or_default()).collect()
    }

    fn field_names(&self) -> &'static [&'static str] {
        V::FIELDS.unwrap_or_else(|| V::HUB.field_names())
    }

    fn claims(&self, object: &Value) -> Vec<String> {
        V::HUB.claims(object)
    }

    fn scale(&self, object: &Value) -> Option<Value> {
        V::HUB.scale(object)
    }

    fn set_scale(&self, object: &mut Value, replicas: i64) {
        V::HUB.set_scale(object, replicas);
    }

    fn time_to_live(&self) -> Option<Duration> {
        V::HUB.time_to_live()
    }
}
