//! The prepare stage: reads the stored object and computes the object that the client wants.

use corten_api::status::Status;
use corten_store::Entry;
use serde_json::Value;

use super::managed_fields::{self, Tracking};
use super::{Intent, UpdateFn, Write, metadata};
use crate::admission;
use crate::encoding::decode;
use crate::storage::{self, Storage, layout};

/// The input of the later stages.
pub(super) struct Prepared {
    pub(super) name: String,
    /// `None` for a create.
    pub(super) stored: Option<Stored>,
    /// The new object without its `managedFields`; `None` for a delete.
    pub(super) object: Option<Value>,
    pub(super) is_defaulted: bool,
    pub(super) managers: Managers,
}

/// The object that a write replaces or deletes.
pub(super) struct Stored {
    /// A custom object is converted to the version of the request.
    pub(super) entry: Entry,
    /// An error only for a delete, which can be forced on a corrupt object.
    pub(super) object: Result<Value, Status>,
    /// Whether a custom object is stored in another version or under another schema than it would be now. Then even an
    /// update without changes writes it, which is how clients migrate it.
    pub(super) is_outdated: bool,
}

/// The `managedFields` of the old and the new object.
#[derive(Clone, Default)]
pub(super) struct Managers {
    pub(super) old: Option<Value>,
    pub(super) new: Option<Value>,
}

pub(super) async fn prepare(
    storage: &Storage,
    write: &Write<'_>,
    intent: Intent<'_>,
    warnings: &corten_kinds::Warnings,
) -> Result<Prepared, Status> {
    match intent {
        Intent::Create(object) => create(storage, write, object.clone()),
        Intent::Update(compute) | Intent::Internal(compute) => update(storage, write, compute, warnings).await,
        Intent::Delete(_) | Intent::InternalDelete(_) => {
            let mut entry = storage.entry(write.target)?;
            let converted = storage.entry_to_request_version(&*write.target.kind, &mut entry).await;
            let object = converted.and_then(|()| storage::decode(&entry));
            let stored = Some(Stored { entry, object, is_outdated: false });
            Ok(Prepared {
                name: write.target.name().to_owned(),
                stored,
                object: None,
                is_defaulted: false,
                managers: Managers::default(),
            })
        }
    }
}

fn create(storage: &Storage, write: &Write<'_>, mut object: Value) -> Result<Prepared, Status> {
    let kind = &*write.target.kind;
    let given = managed_fields::take(&mut object);
    decode::omit_empty(kind, &mut object);
    let mut object = metadata::for_create(storage, kind, write.target.namespace.as_deref(), object)?;
    // The client owns the defaults of its fields, but not what admission and the strategy add later.
    let mut is_defaulted = false;
    let new = match write.tracking {
        Tracking::Update(_) => {
            // Custom objects are defaulted when they are decoded.
            let defaulted = kind.custom().is_none().then(|| kind.defaulted(&object)).transpose()?;
            let tracked = defaulted.as_ref().unwrap_or(&object);
            let new =
                managed_fields::for_create(storage.clock(), &write.converter, write.tracking, given.as_ref(), tracked);
            if let Some(defaulted) = defaulted.filter(|_| admission::needs_defaults(kind.stored())) {
                (object, is_defaulted) = (defaulted, true);
            }
            new
        }
        Tracking::Untracked | Tracking::Precomputed => given,
    };
    let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    Ok(Prepared { name, stored: None, object: Some(object), is_defaulted, managers: Managers { old: None, new } })
}

async fn update(
    storage: &Storage,
    write: &Write<'_>,
    compute: &UpdateFn<'_>,
    warnings: &corten_kinds::Warnings,
) -> Result<Prepared, Status> {
    let (target, kind) = (write.target, &*write.target.kind);
    let mut entry = storage.entry(target)?;
    let as_stored = entry.value.clone();
    storage.entry_to_request_version(kind, &mut entry).await?;
    let is_outdated = kind.custom().is_some_and(|kind| {
        let version = layout::api_version(&as_stored).and_then(|version| version.rsplit('/').next());
        version != Some(kind.storage_version()) || (kind.is_storage_version() && entry.value != as_stored)
    });
    let mut old = storage::decode(&entry)?;
    let hidden = if write.shows_managers { None } else { managed_fields::take(&mut old) };
    write.converter.prefetch(storage, || drop(compute(&old))).await?;
    let (mut new, decode_warnings) = compute(&old)?;
    warnings.extend(decode_warnings);
    let precondition = new["metadata"]["resourceVersion"].as_str().filter(|version| !["", "0"].contains(version));
    if precondition.is_some_and(|version| version != entry.mod_revision.to_string()) {
        return Err(Status::modified(target.kind.names(), target.name()));
    }
    metadata::for_update(target, &old, &mut new)?;
    let managers =
        Managers { old: hidden.or_else(|| managed_fields::take(&mut old)), new: managed_fields::take(&mut new) };
    // Empty fields that an earlier release stored, or that the client omits, are not a change.
    decode::settle_empty(kind, &mut old);
    decode::settle_empty(kind, &mut new);
    let stored = Some(Stored { entry, object: Ok(old), is_outdated });
    Ok(Prepared { name: target.name().to_owned(), stored, object: Some(new), is_defaulted: false, managers })
}
