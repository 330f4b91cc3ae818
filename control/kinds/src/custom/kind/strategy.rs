//! Decoding, preparation and validation of custom objects.

use corten_api::codec::{self, DecodeError, StrictErrors};
use corten_api::field::FieldErrors;
use corten_api::meta::ObjectMeta;
use corten_api::protobuf::Protobuf;
use corten_api::status::Status;
use serde::Deserialize;
use serde_json::Value;

use super::{CustomKind, scale};
use crate::meta::{self, NameRule};
use crate::{AnyKind, Operation, Subresource, WriteContext};

impl CustomKind {
    /// Checks the type of `metadata`, prunes unknown fields and applies defaults.
    pub fn conform(&self, object: &mut Value, findings: &mut StrictErrors) -> Result<(), DecodeError> {
        // There are no typed fields to decide which duplicate keys matter.
        *findings = std::mem::take(findings).flush_duplicates();
        let graph = self.definition.graph();
        codec::conform(&graph.schema, graph.envelope, object, findings)?;
        Protobuf::shared().omit_empty("meta.k8s.io/v1", "PartialObjectMetadata", object);
        whole_floats_to_integers(object);
        let mut unknown = self.structural().prune(object).map_err(DecodeError)?;
        unknown.sort_unstable();
        unknown.iter().for_each(|path| findings.add_unknown(path));
        self.structural().apply_defaults(object);
        Ok(())
    }

    pub(super) fn prepare_and_validate(
        &self,
        new: Value,
        operation: Operation<'_>,
        cx: &WriteContext<'_>,
    ) -> Result<Value, Status> {
        let (mut new, old, status_only) = match operation {
            Operation::Create => (self.prepare(new, None), None, false),
            Operation::Update { old } => (self.prepare(new, Some(old)), Some(old), false),
            Operation::UpdateStatus { old } => (with_status(old.clone(), Some(&new)), Some(old), true),
            Operation::UpdateSubresource { .. } => return Err(Status::no_such_path()),
        };
        let (mut errs, mut warnings) = (FieldErrors::default(), Vec::new());
        if !status_only {
            let typed = |object: &Value| ObjectMeta::deserialize(&object["metadata"]).map_err(Status::internal);
            let (metadata, before) = (typed(&new)?, old.map(typed).transpose()?);
            meta::validate_custom(&metadata, before.as_ref(), self.scope(), NameRule::Subdomain, &mut errs);
            warnings = meta::finalizer_warnings(&metadata, before.as_ref());
        }
        if let Some(paths) = self.scale_paths() {
            scale::validate(paths, &new, status_only, &mut errs);
        }
        self.structural().validate(&new, old, status_only, &mut errs, &mut warnings);
        Status::check_fields(self.names(), new["metadata"]["name"].as_str().unwrap_or_default(), &errs)?;
        cx.warnings.extend(warnings);
        // A status that was removed above gets its default.
        if new.get("status").is_none() && self.structural().has_defaults() {
            self.structural().apply_defaults(&mut new);
        }
        Ok(new)
    }

    /// Keeps the stored status if it has a subresource, and sets the generation.
    fn prepare(&self, mut new: Value, old: Option<&Value>) -> Value {
        if self.subresources.contains(&Subresource::Status) {
            new = with_status(new, old);
        }
        let generation = old.map_or(1, |old| {
            let differs = |one: &Value, other: &Value| {
                one.as_object()
                    .into_iter()
                    .flatten()
                    .any(|(key, value)| key != "metadata" && other.get(key) != Some(value))
            };
            old["metadata"]["generation"].as_i64().unwrap_or(1) + i64::from(differs(&new, old) || differs(old, &new))
        });
        new["metadata"]["generation"] = generation.into();
        new
    }
}

/// Returns `object` with the status of `source`, or without one.
fn with_status(mut object: Value, source: Option<&Value>) -> Value {
    if let Some(map) = object.as_object_mut() {
        crate::kind::put_or_remove(map, "status", source.and_then(|source| source.get("status")));
    }
    object
}

/// Writes `1.0` as `1`, as Go does, so that it is an integer to the schema and to clients.
fn whole_floats_to_integers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            if let Some(float) = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < 9e18) {
                #[expect(clippy::cast_possible_truncation, reason = "the number is whole and in range")]
                let integer = float as i64;
                *value = integer.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(whole_floats_to_integers),
        Value::Object(map) => map.values_mut().for_each(whole_floats_to_integers),
        _ => {}
    }
}
