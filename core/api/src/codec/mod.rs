//! JSON and YAML decoding that reports unknown and duplicate fields.

mod conform;
mod parse;
mod yaml;

pub use conform::conform;
pub(crate) use conform::conform_partial;
pub use parse::json;
pub use yaml::{yaml, yaml_documents};

/// Maximum number of values in a document. A few bytes of input can take hundreds once decoded.
pub const MAX_VALUES: usize = 200_000;

/// Maximum number of strict decoding errors, as upstream; bounds the size of the response.
const MAX_STRICT_ERRORS: usize = 100;

/// Strict decoding errors: unknown fields and duplicate keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StrictErrors {
    /// Findings of the YAML reader, which name a line instead of a path.
    yaml: Vec<String>,
    /// Messages in upstream's wording, in input order.
    messages: Vec<String>,
    /// Duplicate keys not yet in `messages`: the schema decides which of them are reported.
    duplicates: Vec<DuplicateKey>,
}

/// A repeated key of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DuplicateKey {
    /// Path of the containing object.
    object: String,
    key: String,
    /// Number of distinct keys in the object before the repetition.
    after: usize,
}

impl StrictErrors {
    /// Whether there are no errors.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.yaml.is_empty() && self.messages.is_empty() && self.duplicates.is_empty()
    }

    /// Returns one message per error, in upstream's wording: `unknown field "spec.replicaz"`.
    #[must_use]
    pub fn messages(&self) -> Vec<String> {
        let Self { yaml, messages, .. } = self.clone().flush_duplicates();
        [yaml, messages].concat()
    }

    /// Returns all errors as one message, in upstream's wording.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { yaml, mut messages, .. } = self.clone().flush_duplicates();
        if !yaml.is_empty() {
            messages.insert(0, format!("yaml: unmarshal errors:\n  {}", yaml.join("\n  ")));
        }
        messages.join(", ")
    }

    /// Reports all pending duplicate keys, ahead of any errors that the schema check adds. Upstream does this for
    /// patches.
    #[must_use]
    pub fn flush_duplicates(mut self) -> Self {
        for duplicate in std::mem::take(&mut self.duplicates) {
            self.add("duplicate", &duplicate.object, &duplicate.key);
        }
        self
    }

    /// Reports an unknown field by its path.
    pub fn add_unknown(&mut self, path: &str) {
        self.add("unknown", "", path);
    }

    fn add(&mut self, what: &str, object: &str, key: &str) {
        if self.messages.len() == MAX_STRICT_ERRORS {
            return;
        }
        let dot = if object.is_empty() { "" } else { "." };
        let finding = format!("{what} field {:?}", format!("{object}{dot}{key}"));
        if !self.messages.contains(&finding) {
            self.messages.push(finding);
        }
    }

    /// Returns the error message of a strict decode: `strict decoding error: unknown field "spec.replicaz"`.
    #[must_use]
    pub fn strict_message(&self) -> String {
        format!("strict decoding error: {}", self.summary())
    }
}

/// A parse error, or a mismatch between a value and its type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(pub String);

/// How the message of an exceeded size limit begins.
const TOO_LARGE: &str = "Request entity too large: ";

impl DecodeError {
    pub(crate) fn too_large(why: &str) -> Self {
        Self(format!("{TOO_LARGE}{why}; split it into several objects"))
    }

    pub(crate) fn too_many_values() -> Self {
        Self::too_large(&format!("the object has more than {MAX_VALUES} values"))
    }

    /// Whether the input is over a size limit, rather than malformed.
    #[must_use]
    pub fn is_too_large(&self) -> bool {
        self.0.starts_with(TOO_LARGE)
    }
}
