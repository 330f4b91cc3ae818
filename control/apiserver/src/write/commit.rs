//! The commit stage: charges quota and writes the object in one store transaction.

use bytes::Bytes;
use corten_api::status::Status;
use corten_kinds::AnyKind;
use corten_store::Entry;
use serde_json::Value;

use super::prepare::Stored;
use super::{Intent, MAX_ATTEMPTS, Outcome, Pipeline, Write, Written};
use crate::admission::{AdmissionRequest, quota};
use crate::storage;
use crate::storage::commit::{self, Commit, CommitResult};

/// The store change that an admitted write requires.
pub(super) enum Change {
    /// Nothing: the object is already as requested.
    None,
    Put(Value),
    /// Removes the object. For an update that clears the last finalizer, holds the object of the response.
    Remove(Option<Value>),
    /// Removes an object that cannot be decoded.
    RemoveUnreadable,
}

impl Pipeline {
    pub(super) async fn commit(
        &self,
        write: &Write<'_>,
        request: &AdmissionRequest<'_>,
        intent: Intent<'_>,
        stored: Option<&Stored>,
        mut change: Change,
    ) -> Result<Outcome, Status> {
        let key = storage::key(request.kind.storage(), request.namespace, request.name);
        let entry = stored.map(|stored| &stored.entry);
        match (&change, entry) {
            (Change::None, Some(entry)) => {
                return Ok(Outcome::Done(Written { object: entry.value.clone(), removed: false }));
            }
            (Change::RemoveUnreadable, Some(entry)) => {
                return self.remove_unreadable(request, intent, &key, entry).await;
            }
            _ => {}
        }
        let revision = entry.map_or(0, |entry| entry.mod_revision);
        let storable = match (request.kind.custom(), &change) {
            (Some(kind), Change::Put(object)) => {
                Some(self.storage.to_storage_version(kind, object, entry.is_none()).await?)
            }
            _ => None,
        };
        let (converted, definition) = storable.map(|storable| (storable.converted, storable.definition)).unzip();
        let converted = converted.flatten();
        let (mut quota_lock, mut quota_conflicts) = (None, 0);
        loop {
            let snapshot = self.storage.snapshot();
            // Charges computed from an outdated object could reject the write for the wrong reason.
            if snapshot.get(&key).map_or(0, |current| current.mod_revision) != revision {
                return conflict(request, intent);
            }
            let charges = self.admission.charge_quota(request, &snapshot, change.new_object())?;
            drop(snapshot);
            if request.dry_run {
                // The storage version may prune or default other fields than the requested one.
                if let (Some(object), Some(converted)) = (change.new_object(), converted) {
                    *object = self.storage.convert(converted, request.kind).await?;
                }
                return dry_run(&change, entry);
            }
            // Writes that charge the same quota would all conflict but one, so they queue up and charge again.
            if !charges.list.is_empty() && quota_lock.is_none() {
                quota_lock = Some(self.quota_locks.lock(request.namespace.unwrap_or_default()).await);
                continue;
            }
            let requested = change.new_object().map(|object| &*object);
            let new = converted.as_ref().or(requested);
            let time_to_live = request.kind.time_to_live().filter(|_| !matches!(intent, Intent::Delete(_)));
            let old = request.old.map(|old| (old, revision));
            let (kind, definition) = (request.kind, definition.clone());
            let transaction = Commit { kind, key: key.clone(), old, new, time_to_live, charges: &charges, definition };
            let mut record = self.begin_record(write, request, intent, stored, requested);
            let result = commit::commit(&self.storage, transaction).await;
            // After a 503 the transaction may still commit.
            if !matches!(result, Ok(CommitResult::Done(..)) | Err(Status { code: 503, .. })) {
                record.cancel();
            }
            match result? {
                CommitResult::Done(Some(mut written), revision) => {
                    quota::recount_if_needed(&self.storage, request.namespace, request.name, &charges).await;
                    drop(quota_lock);
                    self.storage.entry_to_request_version(kind, &mut written).await?;
                    record.committed(revision, Some(&written.value));
                    return Ok(Outcome::Done(Written { object: written.value, removed: false }));
                }
                CommitResult::Done(None, revision) => {
                    record.committed(revision, None);
                    let entry = entry.ok_or_else(|| Status::internal("a created object has no entry"))?;
                    let object = match &mut change {
                        Change::Remove(Some(object)) => storage::encode_at_revision(object, revision)?,
                        _ => storage::restamped(entry, revision),
                    };
                    return Ok(Outcome::Done(Written { object, removed: true }));
                }
                CommitResult::ObjectConflict => return conflict(request, intent),
                CommitResult::DefinitionConflict => {
                    return Ok(Outcome::Conflict(Status::modified(kind.names(), request.name)));
                }
                CommitResult::AlreadyAllocated(claim) => {
                    let status = already_allocated(request.kind, request.name, &claim);
                    // Another attempt at a create allocates another address or port.
                    return if request.creates_object() { Ok(Outcome::Conflict(status)) } else { Err(status) };
                }
                CommitResult::QuotaConflict if quota_conflicts == MAX_ATTEMPTS => {
                    return Err(quota::conflict_error(&charges));
                }
                CommitResult::QuotaConflict => quota_conflicts += 1,
            }
        }
    }

    async fn remove_unreadable(
        &self,
        request: &AdmissionRequest<'_>,
        intent: Intent<'_>,
        key: &Bytes,
        entry: &Entry,
    ) -> Result<Outcome, Status> {
        if commit::remove(self.storage.store(), &self.storage.snapshot(), key, entry.mod_revision).await?.is_none() {
            return conflict(request, intent);
        }
        // Its usage is unknown, so the quotas are recounted.
        quota::recount_all(&self.storage, request.namespace).await;
        Ok(Outcome::Done(Written { object: entry.value.clone(), removed: true }))
    }
}

impl Change {
    fn new_object(&mut self) -> Option<&mut Value> {
        match self {
            Self::Put(object) => Some(object),
            Self::None | Self::Remove(_) | Self::RemoveUnreadable => None,
        }
    }
}

/// Decides what follows when the stored object is not the one that the attempt started from.
pub(super) fn conflict(request: &AdmissionRequest<'_>, intent: Intent<'_>) -> Result<Outcome, Status> {
    let (names, name) = (request.kind.names(), request.name);
    match intent {
        Intent::Create(_) if intent.generates_name() => Ok(Outcome::Conflict(Status::no_unique_name(names, name))),
        Intent::Create(_) => Err(Status::already_exists(names, name)),
        // The next attempt rejects a resourceVersion precondition, but not a version that a patch merely carried along.
        Intent::Update(_) | Intent::Internal(_) | Intent::Delete(_) | Intent::InternalDelete(_) => {
            Ok(Outcome::Conflict(Status::modified(names, name)))
        }
    }
}

/// Returns what the write would have stored.
fn dry_run(change: &Change, entry: Option<&Entry>) -> Result<Outcome, Status> {
    let object = match (change, entry) {
        (Change::Put(object) | Change::Remove(Some(object)), Some(entry)) => {
            storage::encode_at_revision(object, entry.mod_revision)?
        }
        (Change::Put(object), None) => storage::encode_unversioned(object)?,
        (_, entry) => entry.map(|entry| entry.value.clone()).unwrap_or_default(),
    };
    Ok(Outcome::Done(Written { object, removed: !matches!(change, Change::Put(_)) }))
}

/// Returns the error for a cluster IP or node port that is already allocated.
fn already_allocated(kind: &dyn AnyKind, name: &str, claim: &str) -> Status {
    let mut errs = corten_api::field::FieldErrors::default();
    let value = claim.rsplit('/').next().unwrap_or_default();
    match claim.split('/').next() {
        Some("clusterip") => {
            let why = format!("failed to allocate IP {value}: provided IP is already allocated");
            errs.invalid("spec.clusterIPs", [value], why);
        }
        _ => errs.invalid("spec.ports[0].nodePort", value, "provided port is already allocated"),
    }
    Status::invalid(kind.names(), name, &errs)
}
