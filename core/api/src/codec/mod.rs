//! JSON and YAML decoding that reports unknown and duplicate fields.

mod conform;
mod parse;

pub use conform::conform;
pub(crate) use conform::conform_part;
pub use parse::{json, yaml};

/// Maximum number of strict decoding errors, as upstream; bounds the size of the response.
const MOST_FINDINGS: usize = 100;

/// Strict decoding errors: unknown fields and duplicate keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Messages in upstream's wording, in input order.
    found: Vec<String>,
    /// Duplicate keys not yet in `messages`: the schema decides which of them are reported.
    twice: Vec<Twice>,
}

/// A repeated key of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Twice {
    /// Path of the containing object.
    object: String,
    key: String,
    /// Number of distinct keys in the object before the repetition.
    after: usize,
}

impl Findings {
    /// Whether there are no errors.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.found.is_empty() && self.twice.is_empty()
    }

    /// Returns one message per error, in upstream's wording: `unknown field "spec.replicaz"`.
    #[must_use]
    pub fn messages(&self) -> Vec<String> {
        self.clone().settled().found
    }

    /// Reports all pending duplicate keys, ahead of any errors that the schema check adds. Upstream does this for YAML
    /// and patches.
    #[must_use]
    pub fn settled(mut self) -> Self {
        for own in std::mem::take(&mut self.twice) {
            self.add("duplicate", &own.object, &own.key);
        }
        self
    }

    fn add(&mut self, what: &str, object: &str, key: &str) {
        if self.found.len() == MOST_FINDINGS {
            return;
        }
        let dot = if object.is_empty() { "" } else { "." };
        let finding = format!("{what} field {:?}", format!("{object}{dot}{key}"));
        if !self.found.contains(&finding) {
            self.found.push(finding);
        }
    }

    /// Returns the error message of a strict decode: `strict decoding error: unknown field "spec.replicaz"`.
    #[must_use]
    pub fn strict_message(&self) -> String {
        format!("strict decoding error: {}", self.messages().join(", "))
    }
}

/// A parse error, or a mismatch between a value and its type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(pub String);
