//! The routes of `corten user` and `corten node remove`.
//!
//! Invariant: objects are written as the caller, so authorization, admission, the audit log and the history apply.

mod bindings;
mod distribution;
mod issue;
mod names;
mod nodes;
mod revoke;

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_admin_api::Route;
use corten_admin_api::routes::{REMOVE_NODE, USERS};
use corten_admin_api::users::{Action, Change, NodeRemoval, Outcome, User};
use corten_api::json::name as name_of;
use corten_api::status::Status;
use corten_base::Timestamp;
use corten_pki::Pki;
use corten_revocation::{Revocation, Revocations};
use corten_store::{Compare, Format, Op, Snapshot, StoreError, Txn, cluster_version};
use futures::FutureExt;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::Server;
use crate::authn::revocation::REVOKED;
use crate::authn::user_token::{self, STORED_USERS, StoredUser};
use crate::handlers::documents::RouteRequest;
use crate::identity::Identity;
use crate::storage::{self, Storage, objects};

/// The field manager of the objects that these routes write.
const MANAGER: &str = "corten";

/// A request in progress.
struct Operation {
    server: Arc<Server>,
    pki: Arc<Pki>,
    caller: Identity,
    /// The state on which its decisions rest.
    snapshot: Snapshot,
    /// The node names of the servers.
    servers: Vec<String>,
    outcome: Outcome,
}

/// Describes the records of users, their sessions and revocations.
#[must_use]
pub fn formats() -> Vec<Format> {
    vec![STORED_USERS.format(), REVOKED.format(), crate::sessions::SESSIONS.format()]
}

impl Server {
    /// Returns the revocation list that this server enforces.
    #[must_use]
    pub fn revocations(&self) -> &Arc<Revocations> {
        &self.handlers.authenticator.revocations
    }

    /// Serves users and revocation. `servers` returns the node names of the cluster's servers.
    pub fn serve_access(self: &Arc<Self>, pki: &Arc<Pki>, servers: fn(&Snapshot) -> Vec<String>) {
        distribution::start(self);
        for route in [USERS, REMOVE_NODE] {
            let server = Arc::downgrade(self);
            let pki = Arc::clone(pki);
            self.add_route(route, move |request| {
                let server = server.upgrade();
                let pki = Arc::clone(&pki);
                annotate_audit_event(route, &request);
                // A task, because a change should not stop halfway if its client goes away.
                let task = tokio::spawn(async move {
                    let server = server.ok_or_else(Status::no_such_path)?;
                    let snapshot = server.storage().store().read().await.map_err(storage::unavailable)?;
                    let caller = request.user.clone();
                    let operation = Operation {
                        servers: servers(&snapshot),
                        server,
                        pki,
                        caller,
                        snapshot,
                        outcome: Outcome::default(),
                    };
                    Ok(request.respond(&Box::pin(operation.run(route, &request)).await?))
                });
                task.map(|result| result.map_err(Status::internal).flatten()).boxed()
            });
        }
    }
}

impl Operation {
    async fn run(mut self, route: Route, request: &RouteRequest) -> Result<Value, Status> {
        // kubectl adds a timeout, which the server has applied.
        if let Some(unknown) = request.query.split('&').find(|pair| !pair.is_empty() && !pair.starts_with("timeout=")) {
            return Err(Status::bad_request(format!("unknown query parameter {unknown:?}")));
        }
        match (route, &request.method) {
            _ if !request.path.is_empty() => return Err(Status::no_such_path()),
            (USERS, &Method::GET) => return Ok(json!(self.list())),
            (_, &Method::POST) if cluster_version::of(&self.snapshot) < cluster_version::REVOCATION => {
                return Err(conflict(
                    "users and revocation need all servers to run this release: see `corten member list`, and upgrade \
                     or remove the others",
                ));
            }
            (REMOVE_NODE, &Method::POST) => self.remove_node(&request.json()?).await?,
            (USERS, &Method::POST) => self.change(request.json()?).await?,
            _ => return Err(Status::method_not_allowed()),
        }
        Ok(json!(self.outcome))
    }

    async fn change(&mut self, Change { name, action }: Change) -> Result<(), Status> {
        match action {
            Action::Add { grants, kubeconfig } => self.add(&name, grants, &kubeconfig).await,
            Action::Renew { kubeconfig, revoke_old } => self.renew(&name, &kubeconfig, revoke_old).await,
            Action::Revoke { force } => self.revoke_user(&names::revocable(&name)?, force).await,
            Action::Unblock => self.unblock(&names::revocable(&name)?).await,
        }
    }

    fn list(&self) -> Vec<User> {
        let revoked = self.server.revocations().list().into_keys().filter(|name| names::revocable(name).is_ok());
        let mut records: BTreeMap<String, StoredUser> = revoked.map(|name| (name, StoredUser::default())).collect();
        records.extend(StoredUser::all(&self.snapshot));
        let bindings = bindings::all(&self.snapshot);
        let describe = |(name, record): (String, StoredUser)| {
            let revocation = self.revocation(&name);
            let revocations = self.token_revocations(&name);
            let token = record.last_token(&revocations);
            let status = match token {
                Some(token) if token.expires <= self.now() => "expired",
                Some(token) if token.expires_soon(self.now()) => "expiring",
                Some(_) => "active",
                None if revocation.is_some_and(|revocation| revocation.allows_id_tokens) => "unblocked",
                None => "revoked",
            };
            User {
                status: status.to_owned(),
                expires: token.map(|token| token.expires),
                revoked: revocations.iter().map(|revocation| revocation.time).max(),
                grants: bindings
                    .iter()
                    .filter(|binding| binding.has_user(&name))
                    .map(bindings::Binding::grant)
                    .collect(),
                name,
            }
        };
        records.into_iter().map(describe).collect()
    }

    fn storage(&self) -> &Storage {
        self.server.storage()
    }

    fn now(&self) -> Timestamp {
        self.storage().clock().now()
    }

    fn revocation(&self, name: &str) -> Option<Revocation> {
        self.server.handlers.authenticator.revocation(name)
    }

    fn token_revocations(&self, user: &str) -> Vec<Revocation> {
        user_token::revocations(user, |name| self.revocation(name))
    }

    fn find(&self, resource: &str, namespace: Option<&str>, name: &str) -> Result<Option<Value>, Status> {
        storage::find(&self.snapshot, resource, namespace, name)
    }

    /// `resource` is the group and the plural.
    fn authorize(&self, verb: &str, resource: (&str, &str), namespace: &str, name: &str) -> Result<(), Status> {
        let allowed = self.server.caller(self.caller.clone()).authorize(verb, resource.0, resource.1, namespace, name);
        allowed.map_err(|message| Status::failure(403, "Forbidden", message))
    }

    async fn create(&self, collection: &str, object: &Value) -> Result<(), Status> {
        self.server.send_as(&self.caller, MANAGER, Method::POST, collection, object).boxed().await.map(drop)
    }

    /// Deletes an object, if it exists.
    async fn delete(&self, collection: &str, name: &str) -> Result<(), Status> {
        let path = format!("{collection}/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        match self.server.send_as(&self.caller, MANAGER, Method::DELETE, &path, &json!({})).boxed().await {
            Err(status) if status.code != 404 => Err(status),
            Ok(object) if object["metadata"]["finalizers"][0].is_string() => Err(conflict(format!(
                "{collection}/{name} remains until its finalizers {} are removed",
                object["metadata"]["finalizers"]
            ))),
            _ => Ok(()),
        }
    }

    /// Like [`Self::delete`] after a revocation, which a failure must not hide.
    async fn clean_up(&mut self, collection: &str, name: &str) {
        if let Err(status) = self.delete(collection, name).await {
            self.outcome.errors.push(format!("cannot delete {name}; run this command again: {}", status.message));
        }
    }
}

/// The audit log has no bodies of these routes, and a renewal or a revocation may write no object.
fn annotate_audit_event(route: Route, request: &RouteRequest) {
    let change = if route == REMOVE_NODE {
        request.json().map(|removal: NodeRemoval| format!("remove {}", removal.name))
    } else {
        request.json().map(|Change { name, action }| match action {
            Action::Add { .. } => format!("add {name}"),
            Action::Renew { .. } => format!("renew {name}"),
            Action::Revoke { .. } => format!("revoke {name}"),
            Action::Unblock => format!("unblock {name}"),
        })
    };
    if let Ok(change) = change {
        crate::audit::annotate("corten.dev/access-change", &change);
    }
}

/// Applies writes if the records that they rest on are readable and unchanged. Returns whether it did.
async fn commit(
    storage: &Storage,
    unchanged: impl IntoIterator<Item = Result<Compare, StoreError>>,
    then: Vec<Op>,
) -> Result<bool, Status> {
    let compare = unchanged.into_iter().collect::<Result<_, _>>().map_err(storage::unavailable)?;
    Ok(matches!(storage.transact(Txn { compare, then }).await?, corten_store::Outcome::Committed { .. }))
}

fn conflict(message: impl Into<String>) -> Status {
    Status::failure(409, "Conflict", message.into())
}

fn concurrent_change(name: &str) -> Status {
    conflict(format!("someone else has just changed the user {name}: try again"))
}

fn not_found(message: String) -> Status {
    Status::failure(404, "NotFound", message)
}
