//! Restores the objects of a namespace as the caller. One that fails does not stop the others.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::json::{is_terminating, items, text};
use corten_api::status::Status;
use corten_base::blocking;
use corten_journal::namespace::{is_retained, order, withheld};
use corten_journal::{Found, Header};
use http::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::contents::Contents;
use super::{Server, list, reference, write};
use crate::http::route::Target;
use crate::identity::Identity;
use crate::{authz, storage};

/// No object is created after this time, so that the report arrives before clients give up.
const TIME_LIMIT: Duration = Duration::from_secs(20);
const MAX_REASON_CHARS: usize = 400;
const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";

/// The parameters of one restoration.
pub(super) struct Restoration<'a> {
    pub(super) server: &'a Server,
    pub(super) user: &'a Identity,
    pub(super) namespace: &'a str,
    /// Whether this undo creates the namespace.
    pub(super) is_new: bool,
    pub(super) dry_run: bool,
    pub(super) empty_volumes: bool,
}

enum Outcome {
    Restored(Restored),
    /// It is not needed.
    Skipped(&'static str),
    /// It would have an empty volume in place of its data.
    Withheld(String),
    Failed(String),
}

struct Restored {
    old_uid: String,
    new_uid: String,
    had_owners: bool,
    note: Option<String>,
}

impl Restoration<'_> {
    /// Returns the outcome for each object, in the order of creation.
    pub(super) async fn run(&self, Contents { records, summaries, .. }: &Contents) -> Vec<Value> {
        let deadline = Instant::now() + TIME_LIMIT;
        let mut outcomes = Vec::new();
        let mut claims = HashSet::new();
        let mut blocked = None;
        for index in order(summaries) {
            let record = &records[index];
            if blocked.is_none() && summaries[index].follows_claims() {
                let exists = |name: &str| claims.contains(name) || self.has_claim(name);
                blocked = Some(withheld(summaries, &exists, self.empty_volumes));
            }
            let outcome = if let Some(reason) = summaries[index].omission() {
                Outcome::Skipped(reason)
            } else if self.exists(&record.header) && !self.replaces_default(&record.header) {
                Outcome::Skipped("it exists already")
            } else if Instant::now() > deadline {
                Outcome::Failed("the time ran out: repeat the undo".to_owned())
            } else if let Some(claim) = blocked.as_ref().and_then(|blocked| blocked.get(&index)) {
                Outcome::Withheld(format!("it needs the claim {claim}"))
            } else {
                self.restore(record).await.unwrap_or_else(|status| Outcome::Failed(shorten(&status.message)))
            };
            if is_core(&record.header, CLAIMS) && matches!(outcome, Outcome::Restored(_)) {
                claims.insert(record.header.name.as_str());
            }
            outcomes.push((record, outcome));
        }
        if !self.dry_run {
            self.link_owners(&mut outcomes).await;
        }
        outcomes.iter().map(|(record, outcome)| report(&record.header, outcome)).collect()
    }

    async fn restore(&self, record: &Arc<Found>) -> Result<Outcome, Status> {
        let header = &record.header;
        let storage = self.server.storage();
        self.authorize(header)?;
        let old = read(record).await?;
        let mut object = write::restorable(&storage.kinds(), &storage.snapshot(), header, &old);
        let mut note = None;
        if let Some(name) = old["spec"]["volumeName"].as_str().filter(|_| is_core(header, CLAIMS)) {
            let volume = storage::find::<Value>(&storage.snapshot(), VOLUMES, None, name)?.unwrap_or_default();
            if is_retained(&old, &volume) {
                self.reserve(&volume, header).await?;
                object["spec"]["volumeName"] = name.into();
                note = Some("with the data of its retained volume");
            } else if self.empty_volumes {
                object["spec"]["volumeName"] = Value::Null;
                note = Some("with an empty volume");
            } else if volume.is_null() {
                return Ok(Outcome::Withheld("its data was deleted with its volume".to_owned()));
            } else {
                return Ok(Outcome::Withheld(format!("its volume {name} is not retained, or has another claim")));
            }
        }
        // Admission rejects even a dry run in a namespace that does not exist.
        let created = if self.dry_run { Value::Null } else { self.create(header, &object).await? };
        Ok(Outcome::Restored(Restored {
            old_uid: text(&old["metadata"]["uid"]).to_owned(),
            new_uid: text(&created["metadata"]["uid"]).to_owned(),
            had_owners: !items(&old["metadata"]["ownerReferences"]).is_empty(),
            note: note.map(str::to_owned),
        }))
    }

    fn authorize(&self, header: &Header) -> Result<(), Status> {
        let kinds = self.server.storage().kinds();
        let kind = kinds.find(&header.group, &header.version, &header.resource);
        let kind = kind.ok_or_else(|| Status::failure(409, "Conflict", write::not_served(header)))?;
        let target = Target::object(kind, Some(self.namespace), &header.name);
        authz::authorize_verb(&self.server.handlers.authorizer, self.user, "create", &target)
    }

    async fn create(&self, header: &Header, object: &Value) -> Result<Value, Status> {
        match self.send(Method::POST, header, object).await {
            Err(status) if status.reason == "AlreadyExists" && self.replaces_default(header) => {
                self.send(Method::PUT, header, object).await
            }
            result => result,
        }
    }

    /// Makes a released volume available to the restored claim, and to no other.
    async fn reserve(&self, volume: &Value, claim: &Header) -> Result<(), Status> {
        let name = corten_api::json::name(volume).to_owned();
        let header = Header { version: "v1".to_owned(), resource: VOLUMES.to_owned(), name, ..Header::default() };
        let holder = json!({"namespace": claim.namespace, "name": claim.name, "uid": null, "resourceVersion": null});
        let metadata = json!({"resourceVersion": volume["metadata"]["resourceVersion"]});
        self.send(Method::PATCH, &header, &json!({"metadata": metadata, "spec": {"claimRef": holder}})).await.map(drop)
    }

    /// Owners have new UIDs, and can be created after what they own.
    async fn link_owners(&self, outcomes: &mut [(&Arc<Found>, Outcome)]) {
        let mut uids = HashMap::new();
        for (_, outcome) in &*outcomes {
            if let Outcome::Restored(restored) = outcome {
                uids.insert(restored.old_uid.clone(), restored.new_uid.clone());
            }
        }
        for (record, outcome) in outcomes {
            if let Outcome::Restored(Restored { had_owners: true, note, .. }) = outcome
                && let Err(status) = self.link(record, &uids).await
            {
                let problem = format!("without its owner references: {}", shorten(&status.message));
                *note = Some(note.take().into_iter().chain([problem]).collect::<Vec<_>>().join("; "));
            }
        }
    }

    async fn link(&self, record: &Arc<Found>, uids: &HashMap<String, String>) -> Result<(), Status> {
        let mut old = read(record).await?;
        for owner in old["metadata"]["ownerReferences"].as_array_mut().into_iter().flatten() {
            if let Some(uid) = uids.get(text(&owner["uid"])) {
                owner["uid"] = uid.as_str().into();
            }
        }
        let storage = self.server.storage();
        let object = write::restorable(&storage.kinds(), &storage.snapshot(), &record.header, &old);
        let Some(owners) = object["metadata"].get("ownerReferences") else { return Ok(()) };
        self.send(Method::PATCH, &record.header, &json!({"metadata": {"ownerReferences": owners}})).await.map(drop)
    }

    async fn send(&self, method: Method, header: &Header, body: &Value) -> Result<Value, Status> {
        Box::pin(write::send(self.server, self.user, method, header, self.dry_run, body)).await
    }

    /// A controller gives each new namespace this service account, but without the pull secrets that it had.
    fn replaces_default(&self, header: &Header) -> bool {
        self.is_new && is_core(header, "serviceaccounts") && header.name == "default"
    }

    fn exists(&self, header: &Header) -> bool {
        let storage = self.server.storage();
        storage.kinds().find(&header.group, &header.version, &header.resource).is_some_and(|kind| {
            storage.snapshot().get(&storage::key(kind.storage(), Some(self.namespace), &header.name)).is_some()
        })
    }

    fn has_claim(&self, name: &str) -> bool {
        let snapshot = self.server.storage().snapshot();
        let claim = storage::find::<Value>(&snapshot, CLAIMS, Some(self.namespace), name);
        claim.ok().flatten().is_some_and(|claim| !is_terminating(&claim))
    }
}

async fn read(record: &Arc<Found>) -> Result<Value, Status> {
    let record = Arc::clone(record);
    let objects = blocking(move || list::objects(&record)).await.map_err(Status::internal)?;
    objects.map(|(old, _)| old).map_err(Status::internal)
}

fn is_core(header: &Header, resource: &str) -> bool {
    header.group.is_empty() && header.resource == resource
}

fn shorten(message: &str) -> String {
    message.chars().take(MAX_REASON_CHARS).collect()
}

fn report(header: &Header, outcome: &Outcome) -> Value {
    let (outcome, reason) = match outcome {
        Outcome::Restored(restored) => ("restored", restored.note.as_deref()),
        Outcome::Skipped(reason) => ("skipped", Some(*reason)),
        Outcome::Withheld(reason) => ("withheld", Some(reason.as_str())),
        Outcome::Failed(reason) => ("failed", Some(reason.as_str())),
    };
    json!({"object": reference(header), "revision": header.revision.to_string(), "outcome": outcome, "reason": reason})
}
