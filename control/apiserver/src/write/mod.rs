//! The write pipeline. Every create, update, patch, apply, delete and subresource write goes through it.
//!
//! One attempt runs these stages; a conflict with a concurrent write starts a new attempt.
//!
//! | stage | what it does | file |
//! |---|---|---|
//! | prepare | reads the stored object, computes the new one, sets server-owned metadata | `prepare` |
//! | mutate | mutating admission | `admission` |
//! | strategy | the kind's defaulting, preparation and validation | `corten_kinds` |
//! | authorize | admission checks of the user against the object | `admission` |
//! | track fields | updates `metadata.managedFields` | `managed_fields` |
//! | validate | validating admission | `admission` |
//! | resolve deletion | decides between storing, marking for deletion and removing | `deletion` |
//! | commit | charges quota and runs the store transaction | `commit` |
//! | journal | queues the change for the history | `journal` |
//!
//! Invariant: admission runs once per attempt and under no lock. Only the commit stage takes the namespace's quota
//! lock, and it retries quota conflicts by itself.

mod commit;
mod deletion;
mod journal;
pub(crate) mod managed_fields;
mod metadata;
mod prepare;
mod versions;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use corten_api::json::{is_terminating, text};
use corten_api::status::Status;
use corten_base::KeyedMutex;
use corten_journal::Journal;
use corten_kinds::{Operation, Subresource, WriteContext};
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::Value;

use crate::admission::{Admission, AdmissionOperation, AdmissionRequest, Origin};
use crate::encoding::decode;
use crate::http::request::Request;
use crate::http::route::Target;
use crate::http::warnings::Warnings;
use crate::identity::Identity;
use crate::meta;
use crate::offload::Offload;
use crate::storage::claims::SnapshotAllocator;
use crate::storage::{self, Storage};

use commit::Change;
pub(crate) use deletion::{DeleteOptions, check_preconditions};
use managed_fields::{FieldManager, Tracking};
pub(crate) use metadata::check_identity;
use prepare::{Prepared, Stored};
use versions::Converter;

/// How many times a write is attempted before its conflict is returned to the client.
const MAX_ATTEMPTS: u32 = 16;

/// Computes the new object, and warnings about it, from the stored one. Called once per attempt.
pub(crate) type UpdateFn<'a> = dyn Fn(&Value) -> Result<(Value, Warnings), Status> + Sync + 'a;

/// The parameters that all writes share.
pub(crate) struct Write<'a> {
    user: &'a Identity,
    /// The object or subresource; a collection for a create.
    target: &'a Target,
    tracking: Tracking<'a>,
    origin: Origin<'a>,
    /// The request, which names the field manager of a write that does not track fields.
    request: Option<&'a Request>,
    dry_run: bool,
    shows_managers: bool,
    /// Receives the warnings of the last attempt, also if it fails.
    warnings: Option<&'a corten_kinds::Warnings>,
    pub(crate) converter: Converter<'a>,
}

impl<'a> Write<'a> {
    pub(crate) fn new(user: &'a Identity, target: &'a Target, tracking: Tracking<'a>) -> Self {
        Self {
            user,
            target,
            tracking,
            origin: Origin::Server,
            request: None,
            dry_run: false,
            shows_managers: true,
            warnings: None,
            converter: Converter::new(&*target.kind),
        }
    }

    /// A write with the user, the warnings and the `dryRun` parameter of a request.
    pub(crate) fn from_request(request: &'a Request, target: &'a Target, tracking: Tracking<'a>) -> Self {
        Self {
            origin: Origin::Client(&request.query),
            request: Some(request),
            warnings: Some(&request.warnings),
            ..Self::new(&request.user, target, tracking)
        }
        .dry_run(request.is_dry_run())
    }

    pub(crate) fn dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    /// Sets whether the object passed to an [`UpdateFn`] has its `managedFields`, which are costly to copy.
    pub(crate) fn shows_managers(self, shows_managers: bool) -> Self {
        Self { shows_managers, ..self }
    }

    /// Returns the name of the field manager; empty if there is none.
    fn manager(&self) -> String {
        match (self.tracking, self.request) {
            (Tracking::Update(manager), _) => manager.manager.clone(),
            (_, Some(request)) => FieldManager::from_request(request, self.target).manager,
            (_, None) => String::new(),
        }
    }
}

/// The result of a write.
pub(crate) struct Written {
    /// The object as stored, or its last state if it was removed.
    pub(crate) object: Bytes,
    /// Whether the object no longer exists.
    pub(crate) removed: bool,
}

/// The operation and payload of a write.
#[derive(Clone, Copy)]
enum Intent<'a> {
    Create(&'a Value),
    Update(&'a UpdateFn<'a>),
    /// The effect of a request that was already admitted. Skips admission and the kind's strategy.
    Internal(&'a UpdateFn<'a>),
    Delete(&'a DeleteOptions),
    /// A deletion that skips admission.
    InternalDelete(&'a DeleteOptions),
}

/// The result of one attempt.
enum Outcome {
    Done(Written),
    /// Lost a race. The client gets this status if no attempt is left.
    Conflict(Status),
    /// The object is too large with its `managedFields`.
    TooLarge,
}

/// The write pipeline.
pub(crate) struct Pipeline {
    storage: Arc<Storage>,
    admission: Admission,
    /// Serializes, per namespace, the commits that charge a quota.
    quota_locks: KeyedMutex,
    /// For the strategy stage of custom resources and their definitions, whose cost users decide.
    offload: Offload,
    journal: OnceLock<Arc<Journal>>,
}

impl Pipeline {
    pub(crate) fn new(storage: Arc<Storage>, admission: Admission) -> Self {
        let (quota_locks, offload, journal) = Default::default();
        Self { storage, admission, quota_locks, offload, journal }
    }

    /// Records all later writes in `journal`, unless there is one already.
    pub(crate) fn set_journal(&self, journal: Arc<Journal>) {
        let _ = self.journal.set(journal);
    }

    pub(crate) fn journal(&self) -> Option<Arc<Journal>> {
        self.journal.get().cloned()
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Creates an object that conforms to its schema.
    pub(crate) async fn create(&self, write: &Write<'_>, object: Value) -> Result<Written, Status> {
        self.run(write, Intent::Create(&object)).await
    }

    /// Replaces an object, or the subresource that the target names, with the result of `update`.
    pub(crate) async fn update(&self, write: &Write<'_>, update: &UpdateFn<'_>) -> Result<Written, Status> {
        self.run(write, Intent::Update(update)).await
    }

    /// Stores the effect of an admitted binding or eviction, which the kind's update rules would not allow.
    pub(crate) async fn update_internal(&self, write: &Write<'_>, update: &UpdateFn<'_>) -> Result<Written, Status> {
        self.run(write, Intent::Internal(update)).await
    }

    /// Removes an object, or marks it for deletion if it has finalizers or a grace period.
    pub(crate) async fn delete(&self, write: Write<'_>, options: &DeleteOptions) -> Result<Written, Status> {
        let write = write.dry_run(options.dry_run);
        let written = self.run(&write, Intent::Delete(options)).await?;
        if written.removed || options.grace != Some(0) {
            return Ok(written);
        }
        // A forced deletion has only marked the object so far.
        let marked: Value = serde_json::from_slice(&written.object).map_err(Status::internal)?;
        if !deletion::is_removable(&*write.target.kind, &marked) {
            return Ok(written);
        }
        let uid = marked["metadata"]["uid"].as_str().map(str::to_owned);
        let options = DeleteOptions { uid, grace: Some(0), dry_run: options.dry_run, ..DeleteOptions::default() };
        match self.run(&write, Intent::InternalDelete(&options)).await {
            Err(status) if ![404, 409].contains(&status.code) => Err(status),
            _ => Ok(Written { removed: true, ..written }),
        }
    }

    /// Deletes an object whose definition is being deleted. That deletion was admitted, so this one is not.
    pub(crate) async fn delete_internal(&self, write: &Write<'_>) -> Result<Written, Status> {
        self.run(write, Intent::InternalDelete(&DeleteOptions::default())).await
    }

    // Boxed so that the handlers' futures stay small.
    fn run<'a>(&'a self, write: &'a Write<'a>, intent: Intent<'a>) -> BoxFuture<'a, Result<Written, Status>> {
        async move {
            let (mut attempts, mut keeps_managers) = (0, true);
            loop {
                attempts += 1;
                let warnings = corten_kinds::Warnings::default();
                let result = match self.attempt(write, intent, keeps_managers, &warnings).await {
                    Ok(Outcome::Done(written)) => {
                        tracing::debug!(
                            attempts,
                            removed = written.removed,
                            dry_run = write.dry_run,
                            "write completed"
                        );
                        Ok(written)
                    }
                    Ok(Outcome::Conflict(_)) if attempts < MAX_ATTEMPTS => {
                        tracing::debug!(attempts, "write conflicted; retrying");
                        continue;
                    }
                    Ok(Outcome::TooLarge) => {
                        keeps_managers = false;
                        continue;
                    }
                    Ok(Outcome::Conflict(status)) | Err(status) => Err(status),
                };
                if let Some(for_response) = write.warnings {
                    for_response.extend(warnings.take());
                }
                return result;
            }
        }
        .boxed()
    }

    async fn attempt(
        &self,
        write: &Write<'_>,
        intent: Intent<'_>,
        keeps_managers: bool,
        warnings: &corten_kinds::Warnings,
    ) -> Result<Outcome, Status> {
        let Prepared { name, stored, mut object, is_defaulted, managers } =
            prepare::prepare(&self.storage, write, intent, warnings).await?;
        let origin = match (write.origin, intent) {
            (Origin::Client(_), Intent::Delete(options)) => Origin::Deletion(&options.as_given),
            (origin, _) => origin,
        };
        let request = AdmissionRequest {
            name: &name,
            generates_name: intent.generates_name(),
            stored: stored.as_ref().map(|stored| &*stored.entry.value),
            old: stored.as_ref().and_then(|stored| stored.object.as_ref().ok()),
            dry_run: write.dry_run,
            ..AdmissionRequest::new(intent.operation(), write.user, origin, write.target, warnings)
        };
        let admission = (!matches!(intent, Intent::Internal(_) | Intent::InternalDelete(_))).then_some(&self.admission);

        let mut unmutated = None;
        if let Some(admission) = admission {
            let managed_fields = managers.new.as_ref().or(managers.old.as_ref());
            unmutated = admission
                .mutate(&AdmissionRequest { managed_fields, ..request }, object.as_mut(), is_defaulted)
                .await?;
            if let Some(object) = &mut object {
                warnings.extend(meta::remove_duplicate_owners(object, true));
            }
        }
        let mutated = object.as_ref().filter(|_| unmutated.is_some());
        let mutated_name = mutated.map(|object| metadata::mutated_name(write.target, object)).transpose()?;
        let request = AdmissionRequest { name: mutated_name.as_deref().unwrap_or(&name), ..request };
        if let Some(admission) = admission {
            object = object.map(|object| self.apply_strategy(&request, object)).transpose()?;
            admission.authorize(&request, object.as_ref())?;
        }
        let refuses_version = intent.creates_with_version() && !write.dry_run;
        if !refuses_version && let Some(conflict) = self.check_name_is_free(&request, intent)? {
            return Ok(conflict);
        }
        let requested = unmutated.and_then(|unmutated| self.without_mutations(&request, unmutated, object.as_ref()));
        let tracked = requested.as_ref().or(object.as_ref());
        let track_fields = |managers| self.track_fields(write, managers, request.old, tracked);
        write.converter.prefetch(&self.storage, || drop(track_fields(managers.clone()))).await?;
        let (managers, changed) = track_fields(managers);
        let changed = changed || requested.is_some() || stored.as_ref().is_some_and(|stored| stored.is_outdated);
        if let Some(admission) = admission {
            admission
                .validate(&AdmissionRequest { managed_fields: managers.as_ref(), ..request }, object.as_ref(), changed)
                .await?;
            tracing::debug!(name = request.name, changed, "passed admission");
        }
        // As upstream, admission reports its objections first.
        if refuses_version {
            return Err(Status::bad_request("resourceVersion should not be set on objects to be created"));
        }

        // An apply cannot work without the managers, but any other write can.
        let may_drop_managers = keeps_managers && managers.is_some() && matches!(write.tracking, Tracking::Update(_));
        let change = match (intent, &stored, object) {
            (Intent::Delete(options) | Intent::InternalDelete(options), Some(stored), _) => {
                self.resolve_deletion(&request, options, stored)?
            }
            (_, _, Some(mut object)) if changed => {
                managed_fields::put(&mut object, managers.filter(|_| keeps_managers));
                if deletion::is_removable(request.kind, &object) {
                    Change::Remove(Some(object))
                } else {
                    Change::Put(object)
                }
            }
            _ => Change::None,
        };
        match self.commit(write, &request, intent, stored.as_ref(), change).await {
            Err(status) if status.code == 413 && may_drop_managers => Ok(Outcome::TooLarge),
            result => result,
        }
    }

    /// The strategy stage: the kind's defaulting, preparation and validation.
    fn apply_strategy(&self, request: &AdmissionRequest<'_>, object: Value) -> Result<Value, Status> {
        let operation = match (request.old, request.subresource) {
            (None, _) => Operation::Create,
            (Some(old), None | Some(Subresource::Scale)) => Operation::Update { old },
            (Some(old), Some(Subresource::Status)) => Operation::UpdateStatus { old },
            // The handler changed only `spec.finalizers`, which the strategy would reset.
            (Some(_), Some(Subresource::Finalize)) => return Ok(object),
            (Some(old), Some(subresource)) => Operation::UpdateSubresource { old, subresource },
        };
        let context = WriteContext {
            now: self.storage.clock().now(),
            claims: &SnapshotAllocator { snapshot: &self.storage.snapshot(), storage: &self.storage },
            user: Some(request.user.requester()),
            warnings: request.warnings,
        };
        let process = || request.kind.process(object, operation, &context);
        let has_user_schema = request.kind.custom().is_some() || request.kind.names().group == "apiextensions.k8s.io";
        let mut object = if has_user_schema { self.offload.run(process) } else { process() }?;
        decode::settle_empty(request.kind, &mut object);
        Ok(object)
    }

    /// Returns what an update would have stored without webhooks and policies, whose changes no manager owns. `None` if
    /// the update changes nothing, or is only valid with their changes.
    fn without_mutations(
        &self,
        request: &AdmissionRequest<'_>,
        unmutated: Value,
        new: Option<&Value>,
    ) -> Option<Value> {
        request.old.filter(|old| Some(*old) != new)?;
        self.apply_strategy(&AdmissionRequest { warnings: &corten_kinds::Warnings::default(), ..*request }, unmutated)
            .ok()
    }

    /// Reports a create whose name is taken, ahead of what validating admission or quota would report about it.
    fn check_name_is_free(
        &self,
        request: &AdmissionRequest<'_>,
        intent: Intent<'_>,
    ) -> Result<Option<Outcome>, Status> {
        if !request.creates_object() {
            return Ok(None);
        }
        let snapshot = self.storage.snapshot();
        let key = storage::key(request.kind.storage(), request.namespace, request.name);
        let Some(existing) = snapshot.get(&key) else { return Ok(None) };
        commit::conflict(request, intent).map(Some).map_err(|mut status| {
            if storage::decode(existing).is_ok_and(|existing| is_terminating(&existing)) {
                status.message.insert_str(0, "object is being deleted: ");
            }
            status
        })
    }

    /// The field tracking stage. Returns the new `managedFields`, and whether the write changes anything.
    fn track_fields(
        &self,
        write: &Write<'_>,
        managers: prepare::Managers,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> (Option<Value>, bool) {
        let (Some(old), Some(new)) = (old, new) else { return (managers.new, true) };
        let (clock, converter) = (self.storage.clock(), &write.converter);
        let (managers, changed) =
            managed_fields::for_update(clock, converter, write.tracking, managers.old, managers.new, (old, new));
        // Both objects carry the stored resourceVersion, so equal means unchanged.
        (managers, changed || old != new)
    }

    /// The deletion stage of a DELETE request.
    fn resolve_deletion(
        &self,
        request: &AdmissionRequest<'_>,
        options: &DeleteOptions,
        stored: &Stored,
    ) -> Result<Change, Status> {
        let old = match &stored.object {
            Ok(old) => old,
            Err(_) if options.unreadable && !options.dry_run => return Ok(Change::RemoveUnreadable),
            Err(status) => return Err(status.clone()),
        };
        deletion::check_preconditions(options, old, request.kind, request.name)?;
        Ok(match deletion::mark_for_deletion(request.kind, old, options, self.storage.clock().now()) {
            Some(new) if new == *old => Change::None,
            Some(new) => Change::Put(new),
            None => Change::Remove(None),
        })
    }
}

impl Intent<'_> {
    fn generates_name(self) -> bool {
        matches!(self, Self::Create(object) if object["metadata"]["name"].as_str().is_none_or(str::is_empty))
    }

    fn creates_with_version(self) -> bool {
        let Self::Create(object) = self else { return false };
        text(&object["metadata"]["resourceVersion"]).parse::<u64>().is_ok_and(|version| version > 0)
    }

    fn operation(self) -> AdmissionOperation {
        match self {
            Self::Create(_) => AdmissionOperation::Create,
            Self::Update(_) | Self::Internal(_) => AdmissionOperation::Update,
            Self::Delete(_) | Self::InternalDelete(_) => AdmissionOperation::Delete,
        }
    }
}
