//! Field ownership after a create, update or patch.

use std::borrow::Cow;

use serde_json::{Map, Value};

use super::compare::{Difference, compare};
use super::managers::{Author, Entry, Fields, Managers};
use super::shape::Node;
use super::{FieldSet, ResetFields, Typed};

/// Returns the managers after `author` replaced `live` (`None` on create) with `new`. The author becomes the sole owner
/// of the fields it changed, and removed fields become unowned. Neither object has managedFields.
#[must_use]
pub fn update(
    typed: Typed<'_>,
    reset: ResetFields,
    mut managers: Managers,
    author: &Author,
    live: Option<&Value>,
    new: &Value,
) -> Managers {
    // As upstream, a create is compared against an empty object of the kind.
    let blank = Value::Object(Map::new());
    let live = live.unwrap_or(&blank);
    let difference = diff(typed, reset, live, new);
    if difference.is_empty() {
        return managers;
    }
    let (written, removed) = difference.split();
    if !managers.entries.is_empty() {
        disown(typed, reset, &mut managers, author, (&written, &removed), (live, new));
    }
    let before = managers.entries.iter().position(|entry| entry.belongs_to(author));
    let owned = written.without_identity();
    if owned.is_empty() {
        return managers;
    }
    match before.and_then(|at| managers.entries.get_mut(at)) {
        Some(entry) => {
            entry.fields = Fields::Set(entry.set().union(&owned));
            entry.time = Some(author.time.clone());
        }
        None => managers.entries.push(Entry::new(author, owned)),
    }
    managers.cap_updates();
    managers
}

/// Compares two objects, ignoring reset fields.
pub(super) fn diff(typed: Typed<'_>, reset: ResetFields, live: &Value, new: &Value) -> Difference {
    let node = Node::root(typed.schema, typed.root);
    compare(node, Some(live), Some(new)).map(|set| reset.filter(set))
}

/// Removes written and removed fields from all entries. Each entry is compared in its own API version.
fn disown(
    typed: Typed<'_>,
    reset: ResetFields,
    managers: &mut Managers,
    author: &Author,
    (written, removed): (&FieldSet, &FieldSet),
    (live, new): (&Value, &Value),
) {
    let changed = if removed.is_empty() { Cow::Borrowed(written) } else { Cow::Owned(written.union(removed)) };
    managers.entries.retain_mut(|entry| {
        if entry.api_version == author.api_version {
            return entry.subtract(&changed);
        }
        match diff_in_version(typed, reset, &entry.api_version, live, new) {
            Some(difference) => {
                let (written, removed) = difference.split();
                entry.subtract(&written.into_union(removed))
            }
            // Drop entries whose version is no longer served.
            None => false,
        }
    });
}

/// Compares two objects after converting them to `api_version`.
pub(super) fn diff_in_version(
    typed: Typed<'_>,
    reset: ResetFields,
    api_version: &str,
    live: &Value,
    new: &Value,
) -> Option<Difference> {
    let (live, root) = typed.versions.convert(live, api_version)?;
    let (new, _) = typed.versions.convert(new, api_version)?;
    Some(diff(Typed { root, ..typed }, reset, &live, &new))
}
