//! Undo: plans the write that reverts a change, and sends it through the whole API as the caller.

use std::sync::Arc;

use corten_api::status::Status;
use corten_journal::{Header, Operation};
use corten_store::{Entry, Snapshot};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::list::{self, Filter};
use super::namespace::Restoration;
use super::peers::{Action, Call};
use super::write::{self, send};
use super::{History, Server, describe, parse_query, parse_revision, reference};
use crate::identity::Identity;
use crate::storage;
use crate::storage::kinds::Kinds;

/// The conflict with an object that was deleted and created again.
const REPLACED: &str = "metadata.uid";
const TERMINATING: &str = "is still being deleted: wait until it is gone";
const DATA_LOSS: &str = "This may delete the volume's data, which no undo restores.";
/// How often the write is planned again because the object's status changed.
const MAX_ATTEMPTS: u32 = 8;

/// The parameters of an undo.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Undo {
    revision: u64,
    dry_run: bool,
    force: bool,
    /// Whether a namespace's claims are restored even if their data is gone.
    #[serde(default)]
    empty_volumes: bool,
    /// The store's revision at the preview.
    resource_version: Option<u64>,
}

/// The write that reverts a change.
struct Plan {
    operation: Operation,
    /// The object afterwards; null for a deletion.
    object: Value,
    conflicts: Vec<String>,
}

impl Undo {
    pub(super) fn parse(revision: &str, query: &str) -> Result<Self, Status> {
        let query = parse_query(query, &["dryRun", "force", "emptyVolumes", "resourceVersion"])?;
        let flag = |name: &str| match query.all(name).first().map(String::as_str) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(other) => Err(Status::bad_request(format!("invalid {name} {other:?}: expected true or false"))),
        };
        let version = query.get("resourceVersion").map(|text| parse_revision("resourceVersion", text));
        Ok(Self {
            revision: parse_revision("revision", revision)?,
            dry_run: flag("dryRun")?,
            force: flag("force")?,
            empty_volumes: flag("emptyVolumes")?,
            resource_version: version.transpose()?,
        })
    }
}

impl History {
    /// Finds the server that has the change, and lets it undo it.
    pub(super) async fn undo(&self, server: &Arc<Server>, user: &Identity, undo: Undo) -> Result<Value, Status> {
        let (servers, revision) = (self.servers(server).await, undo.revision);
        let call = Call { user: user.clone(), action: Action::Undo(undo) };
        let find = &Call { user: user.clone(), action: Action::List(Filter::revision(revision)) };
        let mut pages: FuturesUnordered<_> =
            servers.iter().map(|peer| async move { (peer, self.call(server, peer, find).await) }).collect();
        let mut failures = Vec::new();
        while let Some((peer, page)) = pages.next().await {
            match page {
                Ok(page) if page["items"][0].is_null() => {}
                Ok(_) => {
                    drop(pages);
                    return self.call(server, peer, &call).await;
                }
                Err(status) => failures.push(format!("{}: {}", peer.name, status.message)),
            }
        }
        if failures.is_empty() {
            return Err(not_found(revision));
        }
        let message = format!("cannot look for revision {revision} on {}", failures.join("; "));
        Err(Status::failure(503, "ServiceUnavailable", message))
    }

    pub(super) async fn undo_local(&self, server: &Server, user: &Identity, undo: &Undo) -> Result<Value, Status> {
        let found = self.scan(server, user, Filter::revision(undo.revision), |page, _| {
            page.found.first().map(|found| list::objects(found).map(|objects| (found.header.clone(), objects)))
        });
        let (header, (old, new)) = found.await?.ok_or_else(|| not_found(undo.revision))?.map_err(Status::internal)?;
        if (header.operation, &*header.group, &*header.resource) == (Operation::Delete, "", "namespaces") {
            return self.restore_namespace(server, user, undo, &header, &old).await;
        }
        if undo.empty_volumes {
            return Err(Status::bad_request(
                "the option for empty volumes applies only to the deletion of a namespace",
            ));
        }
        let mut attempts = 0;
        loop {
            attempts += 1;
            match attempt(server, user, undo, &header, (&old, &new)).await? {
                Err(status) if status.reason == "Conflict" && attempts < MAX_ATTEMPTS => {}
                result => return result,
            }
        }
    }

    /// Restores a namespace and its objects. If it exists again, it may be someone else's, which is a conflict.
    async fn restore_namespace(
        &self,
        server: &Server,
        user: &Identity,
        undo: &Undo,
        header: &Header,
        old: &Value,
    ) -> Result<Value, Status> {
        let storage = server.storage();
        let revision = storage.store().revision();
        let current = storage::find::<Value>(&storage.snapshot(), "namespaces", None, &header.name)?;
        // Checked first, because the journal has all its objects only once it is gone.
        if current.as_ref().is_some_and(corten_api::json::is_terminating) {
            return Err(conflict(format!("{} {TERMINATING}", describe(header))));
        }
        let is_new = current.is_none();
        if !is_new && !undo.force && !undo.dry_run {
            return Err(conflict(format!(
                "{} exists again: use force to restore the missing objects into it",
                describe(header)
            )));
        }
        let contents = self.contents(server, user, header).await?;
        let mut result = if is_new {
            attempt(server, user, undo, header, (old, &Value::Null)).await??
        } else {
            json!({"operation": "create", "object": reference(header), "changes": [], "conflicts": [REPLACED],
                "warning": null, "resourceVersion": revision.to_string()})
        };
        result["incomplete"] = json!(contents.incomplete);
        let restoration = Restoration {
            server,
            user,
            namespace: &header.name,
            is_new,
            dry_run: undo.dry_run,
            empty_volumes: undo.empty_volumes,
        };
        result["contents"] = restoration.run(&contents).await.into();
        Ok(result)
    }
}

/// Plans and writes. The inner error is that of the write.
async fn attempt(
    server: &Server,
    user: &Identity,
    undo: &Undo,
    header: &Header,
    (old, new): (&Value, &Value),
) -> Result<Result<Value, Status>, Status> {
    let storage = server.storage();
    let (kinds, snapshot, name) = (storage.kinds(), storage.snapshot(), describe(header));
    let kind = kinds
        .find(&header.group, &header.version, &header.resource)
        .ok_or_else(|| conflict(write::not_served(header)))?;
    let namespace = Some(header.namespace.as_str()).filter(|namespace| !namespace.is_empty());
    if let Some(namespace) = namespace.filter(|_| header.operation == Operation::Delete)
        && snapshot.get(&storage::key("namespaces", None, namespace)).is_none()
    {
        return Err(conflict(format!(
            "the namespace {namespace} does not exist: undo its deletion first, or create it"
        )));
    }
    let key = storage::key(kind.storage(), namespace, &header.name);
    let mut entry = snapshot.get(&key).cloned();
    if let (Some(previewed), Some(entry)) = (undo.resource_version, &entry)
        && entry.mod_revision > previewed
        && !storage.store().snapshot_at(previewed).is_ok_and(|then| has_same_spec(then.get(&key), entry))
    {
        return Err(conflict(format!("{name} has changed since the preview: preview the undo again")));
    }
    if let Some(entry) = &mut entry {
        storage.entry_to_request_version(&**kind, entry).await?;
    }
    let current = entry.as_ref().map(storage::decode).transpose()?.unwrap_or_default();
    let Plan { operation, object, conflicts } = plan(&kinds, &snapshot, header, (old, new), &current)?;
    if !conflicts.is_empty() && !undo.force && !undo.dry_run {
        let (revision, paths) = (undo.revision, conflicts.join(", "));
        return Err(conflict(format!(
            "{name} has changed since revision {revision} in {paths}: use force to undo it anyway"
        )));
    }
    let deletes_data = corten_journal::may_delete_volume_data(&current, &object);
    let result = json!({
        "operation": list::operation_name(operation),
        "object": reference(header),
        "changes": corten_journal::diff(kind.schema(), &current, &object),
        "conflicts": conflicts,
        "warning": warning(operation, header).or(deletes_data.then_some(DATA_LOSS)),
        "resourceVersion": snapshot.revision().to_string(),
    });
    drop(snapshot);
    let (method, body) = match operation {
        Operation::Create => (Method::POST, object),
        Operation::Update => (Method::PUT, object),
        _ => {
            let metadata = &current["metadata"];
            let preconditions = json!({"uid": metadata["uid"], "resourceVersion": metadata["resourceVersion"]});
            (Method::DELETE, json!({"preconditions": preconditions, "propagationPolicy": "Background"}))
        }
    };
    Ok(send(server, user, method, header, undo.dry_run, &body).await.map(|_| result))
}

fn plan(
    kinds: &Kinds,
    snapshot: &Snapshot,
    header: &Header,
    (old, new): (&Value, &Value),
    current: &Value,
) -> Result<Plan, Status> {
    let root = kinds.find(&header.group, &header.version, &header.resource).and_then(|kind| kind.schema());
    let refuse = |why: &str| Err(conflict(format!("{} {why}", describe(header))));
    let is_terminating = current["metadata"]["deletionTimestamp"].is_string();
    let mut plan = match (header.operation, current.is_null()) {
        (Operation::Delete, true) => {
            let object = write::restorable(kinds, snapshot, header, old);
            return Ok(Plan { operation: Operation::Create, object, conflicts: Vec::new() });
        }
        (Operation::Delete, false) if is_terminating => return refuse(TERMINATING),
        (Operation::Delete, false) => return refuse("exists again: delete it first to restore the earlier one"),
        (Operation::Create, gone) if gone || is_terminating => return refuse("has been deleted already"),
        (Operation::Create, _) => {
            let conflicts = corten_journal::changed_since_creation(root, new, current);
            Plan { operation: Operation::Delete, object: Value::Null, conflicts }
        }
        (_, true) => return refuse("has been deleted since: undo its deletion first"),
        (_, false) => {
            let reverted = corten_journal::revert(root, old, new, current);
            Plan { operation: Operation::Update, object: reverted.object, conflicts: reverted.conflicts }
        }
    };
    // An update of a restored object is undone field by field, but a creation would delete another object.
    if plan.operation == Operation::Delete && current["metadata"]["uid"] != new["metadata"]["uid"] {
        plan.conflicts.insert(0, REPLACED.to_owned());
    }
    // No claim protects a released volume, so its data would be deleted at once.
    if current["status"]["phase"] == "Released" && corten_journal::may_delete_volume_data(current, &plan.object) {
        plan.conflicts.push("status.phase".to_owned());
    }
    Ok(plan)
}

/// Returns the effect of a write that its diff does not show. The dashboard has a translation of each text.
fn warning(operation: Operation, header: &Header) -> Option<&'static str> {
    use Operation::{Create, Delete};
    Some(match (operation, header.group.as_str(), header.kind.as_str()) {
        (Delete, "", "Namespace") => "This also deletes everything in the namespace.",
        (Delete, "apiextensions.k8s.io", "CustomResourceDefinition") => "This also deletes all objects of that kind.",
        (Delete, "", "PersistentVolumeClaim") => DATA_LOSS,
        (Create, "", "PersistentVolumeClaim") => "This restores the claim, but not the volume's data.",
        _ => return None,
    })
}

fn has_same_spec(then: Option<&Entry>, now: &Entry) -> bool {
    let objects = then.and_then(|then| storage::decode(then).ok().zip(storage::decode(now).ok()));
    objects.is_some_and(|(a, b)| a["metadata"]["uid"] == b["metadata"]["uid"] && !corten_journal::differs(&a, &b))
}

fn conflict(message: String) -> Status {
    Status::failure(409, "Conflict", message)
}

fn not_found(revision: u64) -> Status {
    let why = "it was not recorded, has aged out, or is of an object that you may not read";
    Status::failure(404, "NotFound", format!("the history has no revision {revision}: {why}"))
}
