//! Go's `omitempty` semantics. Go's types cannot distinguish most empty fields from absent ones and omit them, so
//! `hostNetwork: false` or `args: []` is not stored, as upstream, and objects round-trip unchanged through Go clients.
//! Other fields, such as an empty `status`, are always serialized, and clients rely on them: a JSON patch needs the
//! parents of what it adds, and some client types require them.

use std::sync::LazyLock;

use serde_json::{Map, Value};

use super::decode::{Decoder, is_zero};
use super::{Field, Kind, Message, MessageRef, Protobuf, Shape};

/// See [`Protobuf::empty_fields`].
pub(crate) struct EmptyFields<'a>(&'a Message);

impl EmptyFields<'_> {
    /// Returns `{}` or null. Returns `None` if Go omits the field or writes a primitive value.
    pub(crate) fn get(&self, field: &str) -> Option<&'static Value> {
        static EMPTY: LazyLock<Value> = LazyLock::new(|| Value::Object(Map::new()));
        static NULL: Value = Value::Null;
        let field = self.0.field(field).filter(|field| field.always_in_json)?;
        match field.kind {
            _ if field.pointer || field.shape != Shape::One => Some(&NULL),
            Kind::Message(_) => Some(&EMPTY),
            Kind::Bytes | Kind::Time | Kind::MicroTime | Kind::Raw => Some(&NULL),
            _ => None,
        }
    }
}

impl Protobuf {
    /// Removes the empty fields that Go omits. Map entries and list items are not fields and are kept.
    pub fn omit_empty(&self, api_version: &str, kind: &str, object: &mut Value) {
        if let Some(message) = self.find(api_version, kind) {
            self.normalize(message, object, false);
        }
    }

    /// Like [`Self::omit_empty`], and also adds the empty fields that Go always writes.
    pub fn normalize_empty(&self, api_version: &str, kind: &str, object: &mut Value) {
        if let Some(message) = self.find(api_version, kind) {
            self.normalize(message, object, true);
        }
    }

    /// Returns the values that Go writes for the unset fields of a definition.
    pub(crate) fn empty_fields(&self, definition: &str) -> Option<EmptyFields<'_>> {
        self.names.get(definition).map(|message| EmptyFields(self.message(*message)))
    }

    fn normalize(&self, message: MessageRef, value: &mut Value, fill: bool) {
        let Value::Object(map) = value else { return };
        let message = self.message(message);
        map.retain(|name, value| {
            let is_empty = is_empty(value);
            // Most fields are non-empty scalars and need no lookup.
            if !is_empty && !value.is_object() && !value.is_array() {
                return true;
            }
            let Some(field) = message.field(name) else { return true };
            let keep = !(is_empty && field.omits_empty());
            if keep {
                self.normalize_field(field, value, fill);
            }
            keep
        });
        if fill {
            // This can fail only when decoding a whole body, on the value limit.
            let _ = Decoder::new(self).fill(message, map);
        }
    }

    fn normalize_field(&self, field: &Field, value: &mut Value, fill: bool) {
        let (Kind::Message(message) | Kind::SchemaOr(_, message)) = field.kind else { return };
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.normalize(message, item, fill)),
            Value::Object(entries) if field.shape == Shape::Map => {
                entries.values_mut().for_each(|entry| self.normalize(message, entry, fill));
            }
            value => self.normalize(message, value, fill),
        }
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        scalar => is_zero(scalar),
    }
}
