//! Label and field selectors of list and watch requests.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::OnceLock;

use corten_api::names::Scope;
use corten_api::scan;
use corten_api::selector::{Fields, Labels};
use corten_api::status::Status;
use corten_kinds::KindRef;
use corten_store::Interest;
use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::Value;

use crate::http::request::{Query, Request};
use crate::storage::placeholder;

/// The selectors of a request.
pub(crate) struct Filter {
    kind: KindRef,
    labels: Labels,
    fields: Fields,
    /// Whether the field selector uses more than name and namespace.
    deep: bool,
    hides_placeholder: bool,
    /// Text that every matching object contains.
    required: Option<Box<Finder<'static>>>,
}

/// The metadata fields that selectors read.
#[derive(Default, Deserialize)]
struct Meta<'a> {
    #[serde(borrow, default)]
    name: Option<Text<'a>>,
    #[serde(borrow, default)]
    namespace: Option<Text<'a>>,
    #[serde(borrow, default)]
    labels: Option<HashMap<Text<'a>, Text<'a>>>,
}

/// Text that is borrowed where it has no escapes.
#[derive(Deserialize, PartialEq, Eq, Hash)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl std::borrow::Borrow<str> for Text<'_> {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl<'a> Meta<'a> {
    fn parse(object: &'a [u8]) -> Option<Self> {
        let json = &object[scan::start_of(object, &["metadata"])?..];
        Self::deserialize(&mut serde_json::Deserializer::from_slice(json)).ok()
    }
}

/// The selectable attributes of an object, cached across watchers.
pub(crate) struct ObjectAttributes {
    meta: Option<OwnedMeta>,
    fields: OnceLock<Vec<String>>,
}

struct OwnedMeta {
    name: String,
    namespace: String,
    labels: Vec<(String, String)>,
}

impl OwnedMeta {
    fn label(&self, key: &str) -> Option<&str> {
        self.labels.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }
}

impl ObjectAttributes {
    pub(crate) fn parse(object: &[u8]) -> Self {
        let to_owned = |text: Option<Text<'_>>| text.map(|text| text.0.into_owned()).unwrap_or_default();
        let meta = Meta::parse(object).map(|meta| OwnedMeta {
            name: to_owned(meta.name),
            namespace: to_owned(meta.namespace),
            labels: meta.labels.into_iter().flatten().map(|(k, v)| (k.0.into_owned(), v.0.into_owned())).collect(),
        });
        Self { meta, fields: OnceLock::new() }
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.meta.as_ref()?.label(key)
    }

    pub(super) fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.meta.iter().flat_map(|meta| &meta.labels).map(|(key, value)| (&**key, &**value))
    }

    /// Returns the approximate memory use in bytes.
    pub(crate) fn size(&self) -> usize {
        512 + self.labels().map(|(key, value)| key.len() + value.len() + 64).sum::<usize>()
    }
}

impl Filter {
    pub(crate) fn parse(kind: &KindRef, query: &Query) -> Result<Self, Status> {
        let labels = query.get("labelSelector").map_or(Ok(Labels::default()), Labels::parse);
        let labels = labels.map_err(|error| Status::bad_request(error.0))?;
        let text = query.get("fieldSelector").unwrap_or_default();
        let fields = Fields::parse(text).map_err(|error| Status::bad_request(error.0))?;
        let kind_fields = kind.field_names();
        // As upstream: a cluster-scoped kind with its own selectable fields does not support `metadata.namespace`.
        let has_namespace = kind.scope() == Scope::Namespaced || (kind_fields.is_empty() && kind.custom().is_none());
        let known =
            |name: &str| kind_fields.contains(&name) || is_shallow(name) && (has_namespace || name == "metadata.name");
        if let Some((name, ..)) = fields.terms.iter().find(|(name, ..)| !known(name)) {
            return Err(Status::bad_request(kind.unknown_field(name)));
        }
        let deep = fields.terms.iter().any(|(name, ..)| !is_shallow(name));
        let values = fields.terms.iter().filter(|(.., equal)| *equal).map(|(_, value, _)| &**value);
        let values = values.chain(labels.required().map(|(_, value)| value)).filter(|value| is_stored_verbatim(value));
        let required = values.max_by_key(|value| value.len()).map(|value| Box::new(Finder::new(value).into_owned()));
        Ok(Self { kind: kind.clone(), labels, fields, deep, required, hides_placeholder: false })
    }

    pub(crate) fn from_request(kind: &KindRef, request: &Request) -> Result<Self, Status> {
        Ok(Self { hides_placeholder: placeholder::is_hidden(&**kind, request), ..Self::parse(kind, &request.query)? })
    }

    /// Limits the filter to one name, as a watch on one object does.
    pub(crate) fn restrict_to_name(&mut self, name: &str) {
        self.fields.terms.push(("metadata.name".to_owned(), name.to_owned(), true));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.fields.is_empty() && !self.hides_placeholder
    }

    /// Whether the filter reads more than metadata.
    pub(crate) fn is_deep(&self) -> bool {
        self.deep
    }

    /// The one name that can match, if the filter names one.
    pub(crate) fn name(&self) -> Option<&str> {
        self.fields.exact("metadata.name")
    }

    /// The one namespace that can match, if the filter names one.
    pub(crate) fn namespace(&self) -> Option<&str> {
        self.fields.exact("metadata.namespace")
    }

    /// Returns the labels that every matching object has.
    pub(super) fn required_labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.labels.required()
    }

    /// Returns the node, if only the pods of one node can match.
    pub(super) fn node(&self) -> Option<&str> {
        self.fields.exact("spec.nodeName").filter(|node| self.kind.storage() == "pods" && is_stored_verbatim(node))
    }

    /// Returns the changes that a watch needs. Each node watches its own pods.
    pub(crate) fn interest(&self) -> Interest<'_> {
        match self.node() {
            Some(node) => Interest::Tag(|pod| scan::strings_of(pod, "\"nodeName\"").collect(), node.as_bytes()),
            None => Interest::Prefix,
        }
    }

    /// Whether an object can match, decided without parsing it.
    pub(crate) fn may_match(&self, object: &[u8]) -> bool {
        self.required.as_ref().is_none_or(|required| required.find(object).is_some() || has_escaped_text(object))
    }

    /// Whether an object matches. Parses only as much as the selectors need.
    pub(crate) fn matches(&self, object: &[u8]) -> bool {
        if self.is_empty() {
            return true;
        }
        if !self.may_match(object) {
            return false;
        }
        let Some(meta) = Meta::parse(object).filter(|_| !self.hides(object)) else { return false };
        let label = |key: &str| meta.labels.as_ref().and_then(|labels| labels.get(key)).map(|text| &*text.0);
        if !self.labels.matches_by(label) {
            return false;
        }
        let plain = |text: &'_ Option<Text<'_>>| text.as_ref().map(|text| text.0.clone().into_owned());
        let of_meta = |name: &str| plain(if name == "metadata.name" { &meta.name } else { &meta.namespace });
        // Check name and namespace first: they reject most objects without a full parse.
        let shallow = self.fields.terms.iter().filter(|(name, ..)| is_shallow(name));
        if shallow.into_iter().any(|(name, value, equal)| (of_meta(name).unwrap_or_default() == *value) != *equal) {
            return false;
        }
        !self.deep || self.deep_match(&self.fields_of(object), of_meta)
    }

    /// Like [`Self::matches`], with cached attributes.
    pub(crate) fn matches_attributes(&self, attributes: &ObjectAttributes, object: &[u8]) -> bool {
        let Some(meta) = attributes.meta.as_ref().filter(|_| !self.hides(object)) else { return false };
        if !self.labels.matches_by(|key| meta.label(key)) {
            return false;
        }
        let of_meta = |name: &str| Some(if name == "metadata.name" { &meta.name } else { &meta.namespace }.clone());
        if !self.deep {
            return self.fields.matches(of_meta);
        }
        self.deep_match(attributes.fields.get_or_init(|| self.fields_of(object)), of_meta)
    }

    fn hides(&self, object: &[u8]) -> bool {
        self.hides_placeholder && placeholder::is_stored_placeholder(object)
    }

    fn fields_of(&self, object: &[u8]) -> Vec<String> {
        self.kind.fields(&without_lists(object, 0))
    }

    fn deep_match(&self, values: &[String], of_meta: impl Fn(&str) -> Option<String>) -> bool {
        self.fields.matches(|name| {
            if is_shallow(name) {
                return of_meta(name);
            }
            values.get(self.kind.field_names().iter().position(|field| *field == name)?).cloned()
        })
    }
}

/// Whether the JSON of an object contains a selected value as it is. Absent fields have the values `0` and `false`.
fn is_stored_verbatim(value: &str) -> bool {
    !["", "0", "false"].contains(&value)
        && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte))
}

/// Whether JSON may have needless escapes. This server writes none, but an etcd client or a conversion webhook can.
fn has_escaped_text(json: &[u8]) -> bool {
    memchr::memchr_iter(b'\\', json).any(|at| matches!(json.get(at + 1), Some(b'u' | b'/')))
}

/// Decodes JSON without its lists, which are most of an object and have no selectable fields.
fn without_lists(json: &[u8], depth: usize) -> Value {
    const MAX_DEPTH: usize = 8;
    if !json.starts_with(b"{") || depth == MAX_DEPTH {
        return serde_json::from_slice(json).unwrap_or_default();
    }
    let members = scan::members(json, 0).filter(|(_, range)| json[range.start] != b'[');
    members.map(|(key, range)| (String::from_utf8_lossy(key), without_lists(&json[range], depth + 1))).collect()
}

fn is_shallow(field: &str) -> bool {
    ["metadata.name", "metadata.namespace"].contains(&field)
}

#[cfg(test)]
mod tests {
    use corten_kinds::KINDS;

    use super::*;

    fn check(query: &str, object: &str, expected: bool) {
        let pods = KINDS.iter().find(|kind| kind.names().plural == "pods").expect("pods");
        let filter = Filter::parse(pods, &Query::parse(Some(query))).expect("parses");
        assert_eq!(filter.matches(object.as_bytes()), expected, "{query} {object}");
        let attributes = ObjectAttributes::parse(object.as_bytes());
        assert_eq!(
            filter.is_empty() || filter.matches_attributes(&attributes, object.as_bytes()),
            expected,
            "{query} {object} with cached attributes"
        );
    }

    #[test]
    fn unknown_field_is_rejected_with_kind_specific_message() {
        for (plural, field, expected) in [
            ("pods", "data.a", "field label not supported: data.a"),
            ("nodes", "metadata.namespace", "field label not supported: metadata.namespace"),
            ("configmaps", "a", r#""a" is not a known field selector: only "metadata.name", "metadata.namespace""#),
            ("jobs", "data.a", r#"field label "data.a" not supported for Job"#),
            ("resourceslices", "a", "field label not supported for resource.k8s.io/v1, Kind=ResourceSlice: a"),
        ] {
            let kind = KINDS.iter().find(|kind| kind.names().plural == plural).expect("a kind");
            let refused =
                Filter::parse(kind, &Query::parse(Some(&format!("fieldSelector={field}%3D1")))).err().expect("refused");
            assert_eq!((refused.code, refused.message.as_str()), (400, expected));
        }
    }

    #[test]
    fn objects_are_selected_by_labels_and_fields() {
        let pod = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"resourceVersion":"3","name":"a","namespace":"n","labels":{"app":"w\u0065b"}},"spec":{"nodeName":"x","containers":[]},"status":{"phase":"Running"}}"#;
        let reordered = r#"{"spec":{"nodeName":"x"},"metadata":{"name":"a","namespace":"n","labels":{"app":"web"}},"status":{"phase":"Running"}}"#;
        for object in [pod, reordered] {
            for (query, expected) in [
                ("", true),
                ("labelSelector=app%3Dweb", true),
                ("labelSelector=app%21%3Dweb", false),
                ("labelSelector=%21app", false),
                ("labelSelector=%21other", true),
                ("fieldSelector=metadata.name%3Da", true),
                ("fieldSelector=metadata.name%21%3Da", false),
                ("fieldSelector=metadata.namespace%3Dm", false),
                ("fieldSelector=spec.nodeName%3Dx", true),
                ("fieldSelector=spec.hostNetwork%3Dfalse,status.podIP%3D", true),
                ("fieldSelector=spec.nodeName%3Dother", false),
                ("fieldSelector=spec.nodeName%3Dx,metadata.name%3Db", false),
                ("fieldSelector=spec.nodeName%3Dx,status.phase%3DRunning,metadata.name%3Da", true),
                ("fieldSelector=status.phase%21%3DRunning&labelSelector=app", false),
            ] {
                check(query, object, expected);
            }
        }
        check("labelSelector=%21app", r#"{"metadata":{"labels":null}}"#, true);
        check("labelSelector=app", "no JSON", false);
    }
}
