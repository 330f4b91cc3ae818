//! Server-side apply: field ownership and the merging of applied configurations into live objects.
//!
//! Behaviour: KEP-555 and sigs.k8s.io/structured-merge-diff. Read in this order: [`Element`] and [`FieldSet`] identify
//! fields; `fields_v1` is their JSON encoding; `shape` derives the merge topology from the schema; `extract`,
//! `compare`, `merge`, `remove` and `validate` walk values by shape; [`Managers`] holds the entries of
//! `metadata.managedFields`; `update` and `configuration` implement the Update and Apply operations.
//!
//! Architecture invariant: everything here is a pure function; the caller supplies the time.

mod compare;
mod configuration;
mod conflict;
mod element;
mod extract;
mod fields_v1;
mod managers;
mod merge;
mod remove;
mod set;
mod shape;
#[cfg(test)]
mod tests;
mod update;
mod validate;

use serde_json::Value;

use crate::schema::{Schema, TypeRef};

pub use configuration::{Applied, ApplyError, apply};
pub use conflict::{Conflict, conflicts};
pub use element::Element;
pub use managers::{Author, Managers, Operation};
pub use set::FieldSet;
pub use update::update;

/// The annotation in which client-side apply stores the last applied configuration.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// An object's type in the request's version, and a converter to other versions.
#[derive(Clone, Copy)]
pub struct Typed<'a> {
    /// The schema that defines the types.
    pub schema: &'a Schema,
    /// Type of the object.
    pub root: TypeRef,
    /// Converts to other versions of the kind.
    pub versions: &'a dyn Versions,
}

/// Version converter for a kind. Ownership is recorded in the API version that each manager used.
pub trait Versions: Sync {
    /// Returns the object converted to `api_version`, and its type; `None` if the version is not served.
    fn convert(&self, object: &Value, api_version: &str) -> Option<(Value, TypeRef)>;
}

/// A kind with one version only.
#[derive(Clone, Copy, Debug)]
pub struct OneVersion;

impl Versions for OneVersion {
    fn convert(&self, _object: &Value, _api_version: &str) -> Option<(Value, TypeRef)> {
        None
    }
}

/// Reset fields: those that a request cannot change and therefore cannot own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetFields {
    /// All fields can be owned.
    Nothing,
    /// The status is written through its subresource.
    Status,
    /// Only the status and metadata can be owned.
    AllButStatus,
    /// Only the status can be owned.
    OnlyStatusOwned,
}

impl ResetFields {
    /// Removes the reset fields from a set.
    fn filter(self, set: FieldSet) -> FieldSet {
        match self {
            Self::Nothing => set,
            Self::Status => set.without_field("status"),
            Self::AllButStatus => set.only_fields(&["metadata", "status"]),
            Self::OnlyStatusOwned => set.only_fields(&["status"]),
        }
    }
}
