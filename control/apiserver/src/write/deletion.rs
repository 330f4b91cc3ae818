//! Graceful deletion and finalizers: whether a deleted object is removed or only marked.

use corten_api::status::Status;
use corten_base::Timestamp;
use corten_kinds::{AnyKind, Deletion};
use serde_json::Value;

use crate::meta;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";
/// Caps the grace period at a century, so that the deletion timestamp cannot overflow.
const MAX_GRACE_SECONDS: i64 = 100 * 365 * 86_400;

/// Delete options, from the request body and query.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeleteOptions {
    pub(crate) grace: Option<i64>,
    /// `Background`, `Foreground` or `Orphan`.
    pub(crate) propagation: Option<String>,
    pub(crate) uid: Option<String>,
    pub(crate) version: Option<String>,
    pub(crate) dry_run: bool,
    /// Whether to delete the object even if it cannot be decoded.
    pub(crate) unreadable: bool,
    /// Whether the client set `orphanDependents=false`, which makes a pending deletion return 202.
    pub(crate) deletes_dependents: bool,
    /// The `DeleteOptions` object, for webhooks and policies.
    pub(crate) as_given: Value,
}

/// Checks the UID and resourceVersion preconditions.
pub(crate) fn check_preconditions(
    options: &DeleteOptions,
    object: &Value,
    kind: &dyn AnyKind,
    name: &str,
) -> Result<(), Status> {
    let metadata = &object["metadata"];
    let preconditions = [("UID", &options.uid, "uid"), ("ResourceVersion", &options.version, "resourceVersion")];
    for (what, expected, field) in preconditions {
        let actual = metadata[field].as_str().unwrap_or_default();
        if let Some(expected) = expected.as_deref().filter(|expected| *expected != actual) {
            let why =
                format!("Precondition failed: {what} in precondition: {expected}, {what} in object meta: {actual}");
            return Err(Status::conflict(kind.names(), name, &why));
        }
    }
    Ok(())
}

/// Returns the object marked for deletion, or `None` if it can be removed immediately.
pub(super) fn mark_for_deletion(
    kind: &dyn AnyKind,
    old: &Value,
    options: &DeleteOptions,
    now: Timestamp,
) -> Option<Value> {
    let mut new = old.clone();
    let was_marked = old["metadata"]["deletionTimestamp"].is_string();
    let grace = match kind.deletion(old, options.grace) {
        Deletion::Immediate => 0,
        Deletion::Graceful { seconds } => seconds.clamp(0, MAX_GRACE_SECONDS),
    };
    let before = old["metadata"]["deletionGracePeriodSeconds"].as_i64();
    // During the grace period, a repeated delete can only shorten it.
    let shortens = options.grace.is_some() && before.is_some_and(|before| grace < before);
    if was_marked && before.is_some_and(|before| before > 0) && !shortens {
        return Some(new);
    }
    let metadata = meta::metadata(&mut new);
    if !was_marked || shortens {
        let (ends, grace) = if was_marked {
            shortened(&old["metadata"], before.unwrap_or(0), grace, now)
        } else {
            (now + std::time::Duration::from_secs(grace.unsigned_abs()), grace)
        };
        metadata.insert("deletionTimestamp".to_owned(), meta::time(ends));
        metadata.insert("deletionGracePeriodSeconds".to_owned(), grace.into());
        if metadata.contains_key("generation") && !was_marked {
            let generation = old["metadata"]["generation"].as_i64().unwrap_or(0) + 1;
            metadata.insert("generation".to_owned(), generation.into());
        }
    }
    let mut finalizers: Vec<Value> = old["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    let is_decided = finalizers.iter().any(|finalizer| finalizer == ORPHAN || finalizer == FOREGROUND);
    let by_default = (kind.orphans_dependents() && !is_decided).then_some("Orphan");
    // The garbage collector ignores Events, the only objects that expire, and would never remove its finalizer.
    let policy = if kind.time_to_live().is_some() { Some("Background") } else { options.propagation.as_deref() };
    match policy.or(by_default) {
        Some(policy @ ("Orphan" | "Foreground")) => {
            let (wanted, other) = if policy == "Orphan" { (ORPHAN, FOREGROUND) } else { (FOREGROUND, ORPHAN) };
            finalizers.retain(|finalizer| finalizer != other);
            if !finalizers.iter().any(|finalizer| finalizer == wanted) {
                finalizers.push(wanted.into());
            }
        }
        Some("Background") => finalizers.retain(|finalizer| finalizer != ORPHAN && finalizer != FOREGROUND),
        _ => {}
    }
    if finalizers.is_empty() {
        metadata.shift_remove("finalizers");
    } else {
        metadata.insert("finalizers".to_owned(), finalizers.into());
    }
    if !was_marked {
        kind.mark_deleted(&mut new);
    }
    // The node of a running pod learns from the marked object that it has no grace period left.
    let is_forced = before != Some(0) && matches!(kind.deletion(old, None), Deletion::Graceful { .. });
    (is_forced || !is_removable(kind, &new)).then_some(new)
}

/// Returns the end and the length of a shortened grace period, which counts from the first deletion. One that has
/// already passed ends now, and leaves the node a second unless the deletion is forced.
fn shortened(metadata: &Value, before: i64, grace: i64, now: Timestamp) -> (Timestamp, i64) {
    let end: Option<Timestamp> = metadata["deletionTimestamp"].as_str().and_then(|text| text.parse().ok());
    let moved =
        end.and_then(|end| Timestamp::from_second(end.as_second().saturating_sub(before.saturating_sub(grace))).ok());
    moved.filter(|moved| *moved >= now).map_or((now, grace.min(1)), |moved| (moved, grace))
}

/// Whether a terminating object has no finalizers or grace period left.
pub(super) fn is_removable(kind: &dyn AnyKind, object: &Value) -> bool {
    let metadata = &object["metadata"];
    metadata["deletionTimestamp"].is_string()
        && metadata["finalizers"].as_array().is_none_or(Vec::is_empty)
        && metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && !kind.blocks_deletion(object)
}
