//! Server-side apply of one configuration.

use serde_json::{Map, Value};

use super::compare::compare;
use super::conflict::{Conflict, conflicts_with};
use super::extract::field_set;
use super::managers::{Author, Entry, Managers, Operation};
use super::merge::merge;
use super::remove::{Emptied, remove};
use super::shape::Node;
use super::update::{diff, diff_in_version, update};
use super::validate::validate;
use super::{FieldSet, LAST_APPLIED, ResetFields, Typed};
use crate::codec::{self, StrictErrors};

/// The result of an apply.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The merged object, without managedFields.
    pub object: Value,
    /// The updated managed fields.
    pub managers: Managers,
}

/// An apply error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyError {
    /// The configuration does not match the schema.
    Invalid(String),
    /// The apply would change fields that other managers own.
    Conflicts(Vec<Conflict>),
}

/// The manager of fields that existed before ownership was tracked.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// Maximum total size of all annotations, in bytes.
const MAX_ANNOTATIONS_BYTES: usize = 256 << 10;
/// The manager that can upgrade from client-side apply.
const KUBECTL: &str = "kubectl";

/// Applies a configuration to a live object (`None` if it does not exist yet). Neither has managedFields. With `force`,
/// ownership of conflicting fields is transferred to the applier.
pub fn apply(
    typed: Typed<'_>,
    reset: ResetFields,
    managers: Managers,
    author: &Author,
    live: Option<&Value>,
    config: &Value,
    force: bool,
) -> Result<Applied, ApplyError> {
    let node = Node::root(typed.schema, typed.root);
    validate(node, config).map_err(ApplyError::Invalid)?;
    let config = canonical(typed, config)?;
    let blank = Value::Object(Map::new());
    let managers = match live {
        Some(live) if managers.is_empty() => {
            let before =
                Author { manager: BEFORE_FIRST_APPLY.to_owned(), operation: Operation::Update, ..author.clone() };
            update(typed, ResetFields::Nothing, managers, &before, None, live)
        }
        _ => managers,
    };
    let live_or_blank = live.unwrap_or(&blank);
    let run = |managers, force| run(typed, reset, managers, author, live_or_blank, &config, force);
    let for_retry = (author.manager == KUBECTL).then(|| managers.clone());
    let applied = match (run(managers, force), for_retry) {
        (Err(conflicts), Some(managers)) => match client_side_applied_fields(typed, live_or_blank) {
            // Conflicts on fields set by client-side apply are forced.
            Some(allowed) => {
                let remaining: Vec<Conflict> =
                    conflicts.into_iter().filter(|conflict| !allowed.contains(&conflict.path)).collect();
                if remaining.is_empty() { run(managers, true) } else { Err(remaining) }
            }
            None => Err(conflicts),
        },
        (other, _) => other,
    };
    let mut applied = applied.map_err(ApplyError::Conflicts)?;
    if author.manager == KUBECTL && author.subresource.is_empty() {
        update_last_applied(live_or_blank, &config, &mut applied.object);
    }
    Ok(applied)
}

/// Returns the configuration with quantities and times in canonical form and its explicit nulls preserved.
fn canonical(typed: Typed<'_>, config: &Value) -> Result<Value, ApplyError> {
    let mut value = config.clone();
    if typed.schema.is_custom() {
        return Ok(value);
    }
    codec::conform_partial(typed.schema, typed.root, &mut value, &mut StrictErrors::default())
        .map_err(|error| ApplyError::Invalid(error.0))?;
    restore_nulls(config, &mut value);
    Ok(value)
}

fn restore_nulls(original: &Value, value: &mut Value) {
    match (original, value) {
        (Value::Object(original), Value::Object(map)) => {
            for (key, original) in original {
                match map.get_mut(key) {
                    Some(value) => restore_nulls(original, value),
                    None if original.is_null() => drop(map.insert(key.clone(), Value::Null)),
                    None => {}
                }
            }
        }
        (Value::Array(original), Value::Array(list)) => {
            original.iter().zip(list).for_each(|(original, value)| restore_nulls(original, value));
        }
        _ => {}
    }
}

fn run(
    typed: Typed<'_>,
    reset: ResetFields,
    mut managers: Managers,
    author: &Author,
    live: &Value,
    config: &Value,
    force: bool,
) -> Result<Applied, Vec<Conflict>> {
    let node = Node::root(typed.schema, typed.root);
    let applied_set = reset.filter(field_set(node, config));
    let at = managers.entries.iter().position(|entry| entry.belongs_to(author));
    let last = at.map(|at| managers.entries.remove(at));
    let merged = merge(node, Some(live), config);
    let object = match &last {
        Some(last) if typed.schema.is_custom() => prune(typed, &merged, &managers, author, &applied_set, last),
        // Pruning omits the maps that it empties. The second merge restores those that the configuration still has.
        Some(last) => merge(node, Some(&prune(typed, &merged, &managers, author, &applied_set, last)), config),
        None => merged,
    };
    // An object that is pruned to nothing remains an (empty) object.
    let difference = diff(typed, reset, live, &object);
    let is_same = difference.is_empty();
    let (written, removed) = difference.split();
    let changed = written.union(&removed);
    let mut conflicts = Vec::new();
    let mut others = Vec::with_capacity(managers.entries.len() + 1);
    for mut entry in managers.entries {
        let converted = if entry.api_version == author.api_version {
            None
        } else {
            let Some(difference) = diff_in_version(typed, reset, &entry.api_version, live, &object) else { continue };
            let (written, removed) = difference.split();
            let changed = written.union(&removed);
            Some((written, changed))
        };
        let (written, changed) =
            converted.as_ref().map_or((&written, &changed), |(written, changed)| (written, changed));
        let conflicting = if written.is_empty() { FieldSet::default() } else { entry.set().intersection(written) };
        conflicts.extend(conflicts_with(&entry, &conflicting));
        if entry.subtract(changed) {
            others.push(entry);
        }
    }
    if !force && !conflicts.is_empty() {
        conflicts.sort_by(|left, right| (&left.manager, &left.path).cmp(&(&right.manager, &right.path)));
        return Err(conflicts);
    }
    let applied_set = applied_set.without_identity();
    if !applied_set.is_empty() {
        let mut entry = Entry::new(author, applied_set);
        // A no-op apply keeps the previous timestamp.
        if let Some(last) = last
            && is_same
            && last.set() == entry.set()
            && last.api_version == entry.api_version
        {
            entry.time = last.time;
        }
        others.push(entry);
    }
    Ok(Applied { object, managers: Managers { entries: others } })
}

/// Removes fields that the manager applied last time but not this time, unless another manager owns them.
fn prune(
    typed: Typed<'_>,
    merged: &Value,
    others: &Managers,
    author: &Author,
    applied_set: &FieldSet,
    last: &Entry,
) -> Value {
    // Work in the API version of the previous apply.
    let (merged_in_last_version, root) = if last.api_version == author.api_version {
        (merged.clone(), typed.root)
    } else {
        let Some(converted) = typed.versions.convert(merged, &last.api_version) else { return merged.clone() };
        converted
    };
    let node = Node::root(typed.schema, root);
    let empty = || Value::Object(Map::new());
    let last_set = last.set().with_structs(node);
    let mut pruned = remove(node, &merged_in_last_version, &last_set, Emptied::Null).unwrap_or_else(empty);
    let mut versions: Vec<(&str, FieldSet)> = vec![(&author.api_version, applied_set.clone())];
    for entry in &others.entries {
        match versions.iter_mut().find(|(version, _)| *version == entry.api_version) {
            Some((_, set)) => *set = set.union(&entry.set()),
            None => versions.push((&entry.api_version, entry.set())),
        }
    }
    // Add back fields that other managers own or that this manager still applies.
    for (version, managed) in versions {
        let to_version = |value: &Value| {
            if version == last.api_version {
                return Some((value.clone(), root));
            }
            if version == author.api_version && last.api_version == author.api_version {
                return Some((value.clone(), typed.root));
            }
            typed.versions.convert(value, version)
        };
        let (Some((whole, root)), Some((part, _))) = (to_version(&merged_in_last_version), to_version(&pruned)) else {
            continue;
        };
        let node = Node::root(typed.schema, root);
        let all = field_set(node, &whole).with_structs(node);
        let retained = field_set(node, &part).with_structs(node).union(&managed.with_structs(node));
        let back = remove(node, &whole, &all.difference(&retained), Emptied::Null).unwrap_or_else(empty);
        pruned = if version == last.api_version {
            back
        } else {
            typed.versions.convert(&back, &last.api_version).map_or(back, |(back, _)| back)
        };
    }
    // Add back fields that this manager never owned.
    let node = Node::root(typed.schema, root);
    let all = field_set(node, &merged_in_last_version).with_structs(node);
    let retained = field_set(node, &pruned).with_structs(node);
    // Upstream leaves a null. A built-in kind decodes it as absent, and a custom resource then fails validation.
    let emptied = if typed.schema.is_custom() { Emptied::Empty } else { Emptied::Omitted };
    let unowned = all.difference(&retained).intersection(&last_set);
    let pruned = remove(node, &merged_in_last_version, &unowned, emptied).unwrap_or_else(empty);
    if last.api_version == author.api_version {
        return pruned;
    }
    typed.versions.convert(&pruned, &author.api_version).map_or(pruned, |(pruned, _)| pruned)
}

/// Returns the fields that client-side apply set and that are unchanged since.
fn client_side_applied_fields(typed: Typed<'_>, live: &Value) -> Option<FieldSet> {
    let text = live.get("metadata")?.get("annotations")?.get(LAST_APPLIED)?.as_str().filter(|text| !text.is_empty())?;
    let (config, _) = codec::json(text.as_bytes()).ok()?;
    if config.get("apiVersion") != live.get("apiVersion") {
        return None;
    }
    let config = canonical(typed, &config).ok()?;
    let node = Node::root(typed.schema, typed.root);
    let difference = compare(node, Some(live), Some(&config));
    Some(field_set(node, &config).difference(&difference.modified).difference(&difference.added))
}

/// Keeps the last-applied annotation up to date, so that users can switch back to client-side apply.
fn update_last_applied(live: &Value, config: &Value, object: &mut Value) {
    let annotations = |object: &Value| object["metadata"]["annotations"][LAST_APPLIED].as_str().map(str::to_owned);
    if annotations(live).is_none_or(|text| text.is_empty()) {
        return;
    }
    let mut config = config.clone();
    if let Some(Value::Object(map)) = config.pointer_mut("/metadata/annotations") {
        map.shift_remove(LAST_APPLIED);
    }
    let text = format!("{}\n", sorted(&config));
    let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") else { return };
    let others: usize = annotations
        .iter()
        .filter(|(key, _)| *key != LAST_APPLIED)
        .map(|(key, value)| key.len() + value.as_str().map_or(0, str::len))
        .sum();
    if others + LAST_APPLIED.len() + text.len() > MAX_ANNOTATIONS_BYTES {
        annotations.shift_remove(LAST_APPLIED);
    } else {
        annotations.insert(LAST_APPLIED.to_owned(), text.into());
    }
}

/// Sorts map keys recursively, as Go's JSON encoder does.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let mut entries: Vec<(&String, &Value)> = map.iter().collect();
            entries.sort_unstable_by_key(|(key, _)| *key);
            Value::Object(entries.into_iter().map(|(key, value)| (key.clone(), sorted(value))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(sorted).collect()),
        scalar => scalar.clone(),
    }
}
