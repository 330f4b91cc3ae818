//! Transcoding between JSON and protobuf, client-go's preferred encoding.
//!
//! `table.txt` defines the layout of each message; types come from the schema graph. Decoding produces the JSON that Go
//! would write for the same object. Encoding converts JSON bytes to exactly the bytes that Go's marshaller writes,
//! without an intermediate `Value`.
//!
//! Wire format: <https://kubernetes.io/docs/reference/using-api/api-concepts/#protobuf-encoding>

mod decode;
mod empty;
mod encode;
mod envelope;
mod list;
mod table;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use serde_json::Value;

use crate::codec::DecodeError;
use crate::schema::Schema;

pub(crate) use empty::EmptyFields;
pub use encode::EncodeError;
pub use list::ListLayout;

/// The magic prefix of every protobuf body.
pub const MAGIC: &[u8; 4] = b"k8s\0";
/// The media type of bodies.
pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// All message descriptors. Immutable; takes about a millisecond to build.
#[derive(Debug)]
pub struct Protobuf {
    messages: Vec<Message>,
    /// By definition name.
    names: HashMap<Arc<str>, MessageRef>,
}

/// A message, by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MessageRef(u32);

#[derive(Debug, Default)]
struct Message {
    name: Arc<str>,
    /// Sorted by tag; inlined messages are fields here.
    fields: Vec<Field>,
    /// The JSON fields of this message, including those of inlined messages, sorted by name.
    slots: Vec<Slot>,
    /// Indexes of the slots that are always encoded in protobuf, and of those that are always present in Go's JSON.
    always_encoded: Vec<usize>,
    always_in_json: Vec<usize>,
    /// Tag paths of the inlined messages, which are always encoded.
    inlines: Vec<TagPath>,
}

#[derive(Clone, Debug)]
struct Field {
    /// JSON name; empty for an inlined message.
    name: Arc<str>,
    tag: u32,
    kind: Kind,
    shape: Shape,
    /// A pointer in Go: may be absent.
    pointer: bool,
    /// Whether Go's JSON includes the field even when it is empty.
    always_in_json: bool,
}

/// A JSON field and its position in the protobuf message.
#[derive(Clone, Debug)]
struct Slot {
    field: Field,
    tag_path: TagPath,
}

/// The position of a field: its tags from the outermost message inwards, packed 16 bits each from the most significant
/// end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct TagPath {
    path: u64,
    /// Number of enclosing inlined messages.
    depth: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    One,
    List,
    /// A map with string keys.
    Map,
}

/// The wire representation of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    String,
    Bool,
    Int32,
    Int64,
    Double,
    Bytes,
    Time,
    MicroTime,
    Quantity,
    /// A Go duration string in JSON; nanoseconds in a wrapper message on the wire.
    Duration,
    IntOrString,
    /// JSON text in a wrapper message.
    Raw,
    /// A list of strings in a wrapper message.
    Items,
    Message(MessageRef),
    /// A message whose fields are inlined into the parent in JSON.
    Inline(MessageRef),
    /// A JSON schema or an alternative type.
    SchemaOr(Or, MessageRef),
}

/// The alternative to a JSON schema in a `JSONSchemaPropsOr*` type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Or {
    Bool,
    Array,
    Strings,
}

/// An object decoded from an envelope.
#[derive(Clone, Debug, PartialEq)]
pub struct Decoded {
    /// From the envelope; may be empty.
    pub api_version: String,
    /// From the envelope; may be empty.
    pub kind: String,
    /// The object, with `apiVersion` and `kind`.
    pub value: Value,
}

impl Protobuf {
    /// Joins the table with the schema graph.
    #[must_use]
    pub fn build(schema: &Schema) -> Self {
        table::build(schema)
    }

    /// Returns the process-wide instance.
    #[must_use]
    pub fn shared() -> &'static Self {
        static SHARED: LazyLock<Protobuf> = LazyLock::new(|| Protobuf::build(Schema::shared()));
        &SHARED
    }

    /// Returns the message of a kind. The meta/v1 kinds are available in every group.
    #[must_use]
    pub fn find(&self, api_version: &str, kind: &str) -> Option<MessageRef> {
        const META: &str = "io.k8s.apimachinery.pkg.apis.meta";
        let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
        let package = match group.split('.').next().unwrap_or_default() {
            "" => "io.k8s.api.core".to_owned(),
            "meta" => META.to_owned(),
            "apiextensions" => "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions".to_owned(),
            "apiregistration" => "io.k8s.kube-aggregator.pkg.apis.apiregistration".to_owned(),
            "metrics" => "io.k8s.metrics.pkg.apis.metrics".to_owned(),
            first => format!("io.k8s.api.{first}"),
        };
        // Third-party groups may start like built-in ones: `batch.example.com`.
        let is_builtin = !group.contains('.') || group.ends_with(".k8s.io");
        let exact = self.names.get(format!("{package}.{version}.{kind}").as_str()).filter(|_| is_builtin);
        exact
            .or_else(|| {
                let shared = kind.ends_with("Options") || matches!(kind, "Status" | "WatchEvent" | "List");
                let shared = shared || kind.starts_with("API");
                self.names.get(format!("{META}.v1.{kind}").as_str()).filter(|_| shared)
            })
            .copied()
    }

    /// Decodes a body. `default` supplies the apiVersion and kind if the envelope has none.
    pub fn decode(&self, body: &[u8], default: Option<(&str, &str)>) -> Result<Decoded, DecodeError> {
        envelope::decode(self, body, default)
    }

    /// Encodes an object's JSON as a body.
    pub fn encode(&self, api_version: &str, kind: &str, json: &[u8]) -> Result<Vec<u8>, EncodeError> {
        let message = self.find(api_version, kind).ok_or_else(|| EncodeError::unknown(api_version, kind))?;
        let mut raw = Vec::with_capacity(json.len());
        encode::message(self, message, json, &mut raw)?;
        Ok(envelope::wrap(api_version, kind, &raw))
    }

    /// Appends a bare message, without envelope, to `out`.
    pub fn encode_message(&self, message: MessageRef, json: &[u8], out: &mut Vec<u8>) -> Result<(), EncodeError> {
        encode::message(self, message, json, out)
    }

    /// Returns the body for a bare message.
    #[must_use]
    pub fn wrap(api_version: &str, kind: &str, message: &[u8]) -> Vec<u8> {
        envelope::wrap(api_version, kind, message)
    }

    /// Returns the layout of a list kind, whose items are encoded one by one.
    pub fn list(&self, api_version: &str, kind: &str) -> Result<ListLayout<'_>, EncodeError> {
        ListLayout::new(self, api_version, kind).ok_or_else(|| EncodeError::unknown(api_version, kind))
    }

    /// Appends a length-prefixed watch event. `object` is a body with its envelope.
    pub fn write_watch_frame(event: &str, object: &[u8], out: &mut Vec<u8>) {
        envelope::watch_frame(event, object, out);
    }

    fn message(&self, message: MessageRef) -> &Message {
        // References are created only with the table, so the index is in range.
        &self.messages[message.0 as usize]
    }
}

impl Message {
    fn by_tag(&self, tag: u32) -> Option<&Field> {
        let at = self.fields.binary_search_by_key(&tag, |field| field.tag).ok()?;
        self.fields.get(at)
    }

    fn by_name(&self, name: &str) -> Option<usize> {
        // Most names differ in length, which makes this faster than a binary search.
        self.slots.iter().position(|slot| *slot.field.name == *name)
    }

    /// Looks up a field by JSON name, including fields of inlined messages.
    fn field(&self, name: &str) -> Option<&Field> {
        self.slots.get(self.by_name(name)?).map(|slot| &slot.field)
    }

    /// Returns the unqualified name, for error messages.
    fn short_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }
}

impl Field {
    /// Whether Go's JSON omits the field when empty, making empty equivalent to absent.
    fn omits_empty(&self) -> bool {
        !self.pointer && !self.always_in_json
    }

    /// Whether Go writes the field even if it is empty.
    fn always_written(&self) -> bool {
        self.shape == Shape::One && !self.pointer && self.kind != Kind::Bytes && self.kind != Kind::Items
    }
}

impl TagPath {
    fn new(outer: Self, tag: u32) -> Self {
        Self { path: outer.path | (u64::from(tag) << (48 - 16 * u32::from(outer.depth))), depth: outer.depth }
    }

    fn inside(self) -> Self {
        Self { path: self.path, depth: self.depth + 1 }
    }

    fn tag(self, level: u8) -> u32 {
        u32::try_from((self.path >> (48 - 16 * u32::from(level))) & 0xffff).unwrap_or_default()
    }
}
