//! Structural schemas: pruning, defaulting and validation of custom resources.
//!
//! Spec: <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/>
//! Wording: k8s.io/apiextensions-apiserver and k8s.io/kube-openapi.

mod defaults;
mod embedded;
mod field_path;
mod formats;
mod keywords;
mod lists;
mod node;
mod path;
mod prune;
mod rules;
mod scalars;
mod self_check;
mod values;

use corten_api::field::{FieldErrors, Problem};
use serde_json::Value;

pub(super) use embedded::kind_problem;
pub(super) use formats::Format;
pub(super) use keywords::Keywords;
use node::Node;
pub(super) use path::Path;

/// The most errors or warnings that one stage of validation collects.
pub(super) const MAX_ERRORS: usize = 256;

/// The compiled `openAPIV3Schema` of one version. Patterns and rules are compiled on first use.
pub(crate) struct Structural {
    root: Node,
}

impl Structural {
    /// Compiles a schema. Malformed keywords are ignored.
    pub(crate) fn new(schema: &Value) -> Self {
        Self { root: Node::root(schema) }
    }

    /// Removes unknown fields and returns their paths. The root's `apiVersion`, `kind` and `metadata` are left alone.
    /// Fails if those of an embedded resource are malformed; the message follows "cannot be handled as a Kind: ".
    pub(crate) fn prune(&self, object: &mut Value) -> Result<Vec<String>, String> {
        let mut unknown = prune::prune(&self.root, object);
        embedded::coerce(&self.root, object, &Path::ROOT, &mut unknown).map_err(|error| error.to_string())?;
        Ok(unknown)
    }

    /// Applies defaults, and removes the nulls of fields that are neither nullable nor have a default.
    pub(crate) fn apply_defaults(&self, object: &mut Value) {
        defaults::apply(&self.root, object);
    }

    /// Whether any field has a default.
    pub(crate) fn has_defaults(&self) -> bool {
        self.root.contains.defaults
    }

    /// Validates a create, or an update if `old` is given. Unchanged values are not rejected (ratcheting).
    /// Rules are skipped if `errs` then holds an error that makes their evaluation unsafe.
    pub(crate) fn validate(
        &self,
        new: &Value,
        old: Option<&Value>,
        status_only: bool,
        errs: &mut FieldErrors,
        warnings: &mut Vec<String>,
    ) {
        if !status_only {
            values::validate(&self.root, new, old, &Path::ROOT, errs);
            embedded::validate(&self.root, new, &Path::ROOT, errs);
        } else if let Some((node, status)) = self.root.property("status").zip(new.get("status")) {
            values::validate(node, status, old.and_then(|old| old.get("status")), &Path::Root("status"), errs);
        }
        lists::validate(&self.root, new, old, errs);
        if !self.root.contains.rules {
            return;
        }
        if errs.0.iter().any(|error| blocks_rules(&error.problem)) {
            let why = "some validation rules were not checked because the object was invalid; correct the existing \
                       errors to complete validation";
            errs.push(Path::ROOT.field_name(), Problem::Invalid("null".to_owned(), why.to_owned()));
        } else {
            rules::Evaluation::new(errs, Some(warnings)).run(&self.root, new, old, &Path::ROOT);
        }
    }

    /// Validates the schema's defaults against the schema. `path` locates the schema in its definition.
    pub(super) fn check_defaults(&self, path: &Path<'_>, errs: &mut FieldErrors) {
        self_check::defaults(&self.root, path, errs);
    }

    /// Validates that the schema's rules compile and that their estimated cost is within the limits.
    pub(super) fn check_rules(&self, path: &Path<'_>, limit_each_rule: bool, errs: &mut FieldErrors) {
        self_check::rules(&self.root, path, limit_each_rule, errs);
    }

    /// Resolves a path such as `.spec.a`, and returns it without the leading dot, and the type of its field.
    pub(super) fn resolve(&self, path: &str, allow_brackets: bool) -> Result<(String, &'static str), String> {
        field_path::resolve(&self.root, path, allow_brackets).map(|(path, node)| (path, node.ty.name()))
    }
}

/// Rules rely on the declared types, sizes and required fields.
fn blocks_rules(problem: &Problem) -> bool {
    use Problem::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
    matches!(problem, NotSupported(..) | Required(_) | TooLong(_) | TooMany(..) | TypeInvalid(..))
}

/// Formats a value for a message, with sorted keys.
fn shown(value: &Value) -> String {
    let mut value = value.clone();
    value.sort_all_objects();
    value.to_string()
}
