//! Field managers and `metadata.managedFields`.
//!
//! The merge rules are in `corten_api::apply`; this module supplies kinds, versions and timestamps.

use corten_api::apply::{Author, Managers, Operation, ResetFields, update};
use corten_base::Clock;
use corten_kinds::{AnyKind, Subresource};
use http::header::USER_AGENT;
use serde_json::Value;

use super::versions::Converter;
use crate::http::request::Request;
use crate::http::route::{Target, subresource_name};
use crate::meta;

/// Maximum length of a field manager name.
pub(crate) const MAX_MANAGER_LEN: usize = 128;

/// The field manager of a write.
#[derive(Clone, Debug)]
pub(crate) struct FieldManager {
    pub(crate) manager: String,
    pub(crate) subresource: &'static str,
}

/// How a write affects `managedFields`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tracking<'a> {
    /// They stay unchanged.
    Untracked,
    /// The manager takes ownership of the fields that it changes.
    Update(&'a FieldManager),
    /// They are taken from the new object, as computed by apply.
    Precomputed,
}

impl FieldManager {
    /// The server itself.
    pub(crate) fn server() -> Self {
        Self { manager: "kube-apiserver".to_owned(), subresource: "" }
    }

    /// Returns the manager of a request: `fieldManager`, or else the first part of the user agent.
    pub(crate) fn from_request(request: &Request, target: &Target) -> Self {
        let manager = request.query.get("fieldManager").map_or_else(|| default_manager(request), str::to_owned);
        Self { manager, subresource: target.subresource.map_or("", subresource_name) }
    }

    /// Returns the identity and timestamp for this manager's `managedFields` entry.
    pub(crate) fn author(&self, clock: &Clock, kind: &dyn AnyKind, operation: Operation) -> Author {
        let time = meta::time(clock.now());
        Author {
            manager: self.manager.clone(),
            operation,
            api_version: kind.names().api_version(),
            subresource: self.subresource.to_owned(),
            time: time.as_str().unwrap_or_default().to_owned(),
        }
    }
}

/// Returns the default manager name. In-process clients have no user agent, so theirs is derived from the user name.
fn default_manager(request: &Request) -> String {
    let agent = request.header(USER_AGENT).unwrap_or_default();
    let mut name = String::new();
    let letters = agent.split('/').next().unwrap_or_default().chars().filter(|letter| !letter.is_control());
    for letter in letters {
        if name.len() + letter.len_utf8() > MAX_MANAGER_LEN {
            break;
        }
        name.push(letter);
    }
    if !name.is_empty() {
        return name;
    }
    let user = &request.user;
    if user.is_in("system:nodes") {
        return "kubelet".to_owned();
    }
    match user.name.strip_prefix("system:").and_then(|name| name.rsplit(':').next()) {
        Some(name) if name != "anonymous" => name.to_owned(),
        _ => "unknown".to_owned(),
    }
}

/// Returns the reset fields, which a write to this resource or subresource cannot own.
pub(crate) fn reset_fields(kind: &dyn AnyKind, subresource: Option<Subresource>) -> ResetFields {
    match subresource {
        Some(Subresource::Status) if kind.custom().is_some() => ResetFields::OnlyStatusOwned,
        Some(Subresource::Status) => ResetFields::AllButStatus,
        None if kind.subresources().contains(&Subresource::Status) => ResetFields::Status,
        _ => ResetFields::Nothing,
    }
}

/// Removes and returns an object's `managedFields`.
pub(crate) fn take(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.shift_remove("managedFields")
}

/// Sets an object's `managedFields`.
pub(crate) fn put(object: &mut Value, managers: Option<Value>) {
    if let Some(managers) = managers {
        meta::metadata(object).insert("managedFields".to_owned(), managers);
    }
}

/// Returns the `managedFields` of a created object. `given` are those that the client sent, and `object` is its
/// defaulted object.
pub(crate) fn for_create(
    clock: &Clock,
    converter: &Converter<'_>,
    tracking: Tracking<'_>,
    given: Option<&Value>,
    object: &Value,
) -> Option<Value> {
    let Tracking::Update(writer) = tracking else { return given.cloned() };
    let managers = given.and_then(|given| Managers::parse(given).ok()).unwrap_or_default();
    let author = writer.author(clock, converter.kind(), Operation::Update);
    record(converter, managers, &author, None, object)
}

/// Returns the `managedFields` after an update, and whether they changed. `before` are those of the old object, and
/// `given` those that the client sent; both objects have had theirs removed.
pub(crate) fn for_update(
    clock: &Clock,
    converter: &Converter<'_>,
    tracking: Tracking<'_>,
    before: Option<Value>,
    given: Option<Value>,
    (old, new): (&Value, &Value),
) -> (Option<Value>, bool) {
    let writer = match tracking {
        Tracking::Untracked => return (before, false),
        // A difference only in timestamps is not a change.
        Tracking::Precomputed if Managers::equal_ignoring_time(before.as_ref(), given.as_ref()) => {
            return (before, false);
        }
        Tracking::Precomputed => return (given, true),
        Tracking::Update(writer) => writer,
    };
    let given = given.filter(|given| before.as_ref() != Some(given) && writer.subresource.is_empty());
    if given.as_ref().is_some_and(Managers::is_reset) {
        let cleared = before.is_some();
        return (None, cleared);
    }
    // If a client drops or corrupts `managedFields`, the stored ones are kept.
    let edited = given.and_then(|given| Managers::parse(&given).ok()).filter(|managers| !managers.is_empty());
    let managers = match edited {
        Some(managers) => managers,
        // An object without `managedFields` is not tracked until its first apply.
        None if before.is_none() || old == new => return (before, false),
        None => {
            let author = writer.author(clock, converter.kind(), Operation::Update);
            return (record(converter, Managers::from_stored(before), &author, Some(old), new), true);
        }
    };
    let author = writer.author(clock, converter.kind(), Operation::Update);
    let after = record(converter, managers, &author, Some(old), new);
    let differ = !Managers::equal_ignoring_time(before.as_ref(), after.as_ref());
    (after, differ)
}

/// Computes field ownership after a write, in the author's API version.
fn record(
    converter: &Converter<'_>,
    managers: Managers,
    author: &Author,
    old: Option<&Value>,
    new: &Value,
) -> Option<Value> {
    let kind = converter.kind();
    let Some(typed) = converter.typed() else { return managers.encode() };
    // A subresource write changes only its own fields, so nothing needs resetting.
    let reset = if author.subresource.is_empty() { reset_fields(kind, None) } else { ResetFields::Nothing };
    if !kind.is_view() {
        return update(typed, reset, managers, author, old, new).encode();
    }
    let served = |object: &Value| kind.to_served(object.clone());
    match (old.map(served).transpose(), served(new)) {
        (Ok(old), Ok(new)) => update(typed, reset, managers, author, old.as_ref(), &new).encode(),
        _ => managers.encode(),
    }
}
