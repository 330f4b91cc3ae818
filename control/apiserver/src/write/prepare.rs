//! The prepare stage: reads the stored object and computes the object that the client wants.

use corten_api::status::Status;
use corten_store::Entry;
use serde_json::Value;

use super::managed_fields::{self, Tracking};
use super::{Intent, UpdateFn, Write, metadata};
use crate::encoding::decode;
use crate::http::route::Target;
use crate::storage::{self, Storage};

/// The input of the later stages.
pub(super) struct Prepared {
    pub(super) name: String,
    /// `None` for a create.
    pub(super) stored: Option<Stored>,
    /// The new object without its `managedFields`; `None` for a delete.
    pub(super) object: Option<Value>,
    pub(super) managers: Managers,
}

/// The object that a write replaces or deletes.
pub(super) struct Stored {
    pub(super) entry: Entry,
    /// An error only for a delete, which can be forced on a corrupt object.
    pub(super) object: Result<Value, Status>,
}

/// The `managedFields` of the old and the new object.
#[derive(Default)]
pub(super) struct Managers {
    pub(super) old: Option<Value>,
    pub(super) new: Option<Value>,
}

pub(super) fn prepare(
    storage: &Storage,
    write: &Write<'_>,
    intent: Intent<'_>,
    warnings: &corten_kinds::Warnings,
) -> Result<Prepared, Status> {
    match intent {
        Intent::Create(object) => create(storage, write, object.clone()),
        Intent::Update(compute) | Intent::Internal(compute) => update(storage, write.target, compute, warnings),
        Intent::Delete(_) => {
            let entry = read(storage, write.target)?;
            let stored = Some(Stored { object: storage::decode(&entry), entry });
            Ok(Prepared { name: write.target.name().to_owned(), stored, object: None, managers: Managers::default() })
        }
    }
}

fn read(storage: &Storage, target: &Target) -> Result<Entry, Status> {
    let key = storage::key(target.kind.storage(), target.namespace.as_deref(), target.name());
    storage.snapshot().get(&key).cloned().ok_or_else(|| Status::not_found(target.kind.names(), target.name()))
}

fn create(storage: &Storage, write: &Write<'_>, mut object: Value) -> Result<Prepared, Status> {
    let kind = write.target.kind;
    let given = managed_fields::take(&mut object);
    decode::omit_empty(kind, &mut object);
    let object = metadata::for_create(storage, kind, write.target.namespace.as_deref(), object)?;
    // The client owns the defaults of its fields, but not what admission and the strategy add later.
    let new = match write.tracking {
        Tracking::Update(_) => {
            managed_fields::for_create(storage.clock(), kind, write.tracking, given.as_ref(), &kind.defaulted(&object)?)
        }
        Tracking::Untracked | Tracking::Precomputed => given,
    };
    let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    Ok(Prepared { name, stored: None, object: Some(object), managers: Managers { old: None, new } })
}

fn update(
    storage: &Storage,
    target: &Target,
    compute: &UpdateFn<'_>,
    warnings: &corten_kinds::Warnings,
) -> Result<Prepared, Status> {
    let entry = read(storage, target)?;
    let mut old = storage::decode(&entry)?;
    let (mut new, decode_warnings) = compute(&old)?;
    warnings.extend(decode_warnings);
    let precondition = new["metadata"]["resourceVersion"].as_str().filter(|version| !["", "0"].contains(version));
    if precondition.is_some_and(|version| version != entry.mod_revision.to_string()) {
        return Err(Status::modified(target.kind.names(), target.name()));
    }
    metadata::for_update(target, &old, &mut new)?;
    let managers = Managers { old: managed_fields::take(&mut old), new: managed_fields::take(&mut new) };
    // Empty fields that an earlier release stored, or that the client omits, are not a change.
    decode::settle_empty(target.kind, &mut old);
    decode::settle_empty(target.kind, &mut new);
    let stored = Some(Stored { entry, object: Ok(old) });
    Ok(Prepared { name: target.name().to_owned(), stored, object: Some(new), managers })
}
