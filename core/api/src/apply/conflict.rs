//! Apply conflicts: fields that an apply would change and other managers own.

use serde_json::{Value, json};

use super::managers::Entry;
use super::set::format_path;
use super::{Element, FieldSet};
use crate::status::Status;

/// One field that another manager owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The owning manager, formatted for messages: `"kubectl" using apps/v1`.
    pub manager: String,
    /// The field.
    pub path: Vec<Element>,
}

/// Returns the conflicts with one manager.
pub(super) fn conflicts_with(entry: &Entry, set: &FieldSet) -> impl Iterator<Item = Conflict> {
    let manager = entry.describe();
    set.paths().into_iter().map(move |path| Conflict { manager: manager.clone(), path })
}

/// Returns the 409 response for a conflicting apply, with one cause per field.
#[must_use]
pub fn conflicts(conflicts: &[Conflict]) -> Status {
    let causes: Vec<Value> = conflicts
        .iter()
        .map(|Conflict { manager, path }| {
            json!({
                "reason": "FieldManagerConflict",
                "message": format!("conflict with {manager}"),
                "field": format_path(path),
            })
        })
        .collect();
    let message = if let [Conflict { manager, path }] = conflicts {
        format!("Apply failed with 1 conflict: conflict with {manager}: {}", format_path(path))
    } else {
        let mut managers: Vec<&str> = conflicts.iter().map(|conflict| conflict.manager.as_str()).collect();
        managers.sort_unstable();
        managers.dedup();
        let mut lines = Vec::new();
        for manager in managers {
            lines.push(format!("conflicts with {manager}:"));
            let manager_conflicts = conflicts.iter().filter(|conflict| conflict.manager == manager);
            lines.extend(manager_conflicts.map(|conflict| format!("- {}", format_path(&conflict.path))));
        }
        format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
    };
    let mut status = Status::failure(409, "Conflict", message);
    status.details = Some(json!({"causes": causes}));
    status
}
