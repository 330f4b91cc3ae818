//! Revokes names, and asks the nodes to confirm it.

use std::time::Duration;

use corten_api::status::Status;
use corten_revocation::{NODE_PATH, Revocation};
use corten_store::Snapshot;
use futures::StreamExt;

use super::{Operation, bindings, commit, concurrent_change, conflict, name_of, not_found, objects};
use crate::authn::revocation::REVOKED;
use crate::authn::user_token::STORED_USERS;
use crate::authn::{CREDENTIAL_ID_KEY, SECRET_TYPE, revocation};
use crate::handlers::fan_out::{FanOut, NodeError};
use crate::identity::Identity;
use crate::storage;

/// Every node holds the whole list.
const MAX_REVOCATIONS: usize = 16_384;
const MAX_ATTEMPTS: usize = 8;
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONFIRMATION_BYTES: usize = 4096;

impl Operation {
    pub(super) async fn revoke_user(&mut self, name: &str, force: bool) -> Result<(), Status> {
        let is_added = STORED_USERS.named(name).exists(&self.snapshot);
        if !is_added {
            self.authorize_impersonation(name, "is not from `corten user add`")?;
        }
        let bound = self.manageable_bindings(name)?;
        let is_admin = name == Identity::admin().name;
        let is_known = is_added || is_admin || !bound.others.is_empty() || self.revocation(name).is_some();
        if !is_known && !force {
            return Err(not_found(format!(
                "no user or role binding has the name {name:?}: see `corten user list`, or add --force for a \
                 certificate or OpenID user that has its roles through groups"
            )));
        }
        self.warn_of_token_secrets(&if is_admin { Identity::admin() } else { Identity::new(name, &[]) });
        let scope = self.revocation_scope(name);
        let revocation = self.revoke(&scope).await?;
        self.confirm(revocation).await;
        for binding in &bound.managed {
            self.clean_up(&binding.collection(), binding.name()).await;
        }
        let notes = &mut self.outcome.notes;
        if is_admin {
            notes.push("Each server replaces its own admin.conf; copy that to the clients that you trust.".to_owned());
            notes.push(
                "A holder of the old one could download the CA key: see `corten certificate rotate-ca`.".to_owned(),
            );
        }
        if !bound.others.is_empty() {
            notes.push(format!("A later user of this name would get {}.", bindings::describe(&bound.others)));
        }
        notes.push(
            "The service account tokens that it requested have ended. The pods, users and role bindings that it created \
             remain, and it may know the Secrets and the tokens of pods that it could read. `corten history -A` shows \
             who changed what."
                .to_owned(),
        );
        Ok(())
    }

    /// The token in a Secret belongs to no requester, and never expires.
    fn warn_of_token_secrets(&mut self, user: &Identity) {
        let readers = [user, &self.caller].map(|reader| self.server.caller(reader.clone()));
        let secrets = objects(&self.snapshot, "secrets", None, |secret| secret["type"] == SECRET_TYPE);
        let known = secrets.iter().filter_map(|secret| {
            let namespace = secret["metadata"]["namespace"].as_str()?;
            let name = name_of(secret);
            let is_readable =
                readers.iter().all(|reader| reader.authorize("get", "", "secrets", namespace, name).is_ok());
            is_readable.then(|| format!("{namespace}/{name}"))
        });
        let known = known.collect::<Vec<_>>().join(", ");
        if !known.is_empty() {
            self.outcome.warnings.push(format!(
                "it could read the tokens in these Secrets, which are valid until you delete them: {known}"
            ));
        }
    }

    pub(super) async fn unblock(&mut self, name: &str) -> Result<(), Status> {
        self.authorize_impersonation(name, "would get the roles of its groups")?;
        let unknown = || not_found(format!("the user {name:?} has no blocked ID tokens: see `corten user list`"));
        let mut record = self.revocation(name).ok_or_else(unknown)?;
        record.allows_id_tokens = true;
        if !self.replace(&self.snapshot, name, &record).await? {
            return Err(concurrent_change(name));
        }
        tracing::info!(user = name, by = self.caller.name, "unblocked a user");
        self.outcome
            .notes
            .push("It can sign in through the OpenID provider. Its other credentials stay revoked.".to_owned());
        Ok(())
    }

    /// Returns the name to revoke for a user. A manager can add any name that has no binding, including that of a person
    /// with roles through groups, so adding a name must not give power over its other credentials.
    pub(super) fn revocation_scope(&mut self, user: &str) -> String {
        if self.may_impersonate(user) {
            return user.to_owned();
        }
        self.outcome.notes.push(format!(
            "Any client certificates and ID tokens of the name {user} stay valid: revoking them needs the permission \
             to impersonate it."
        ));
        revocation::tokens_name(user)
    }

    pub(super) fn plan_revocation(&self, name: &str) -> Result<Revocation, Status> {
        // The connection would close before the response. The control socket has no credential.
        let is_root =
            self.caller.name == Identity::admin().name && self.caller.first_extra(CREDENTIAL_ID_KEY).is_none();
        let caller = &self.caller.name;
        if (name == caller || name == revocation::tokens_name(caller)) && !is_root {
            return Err(conflict(format!(
                "you are {caller}: run this as another user, or as root on a server without a kubeconfig"
            )));
        }
        let previous = self.revocation(name);
        if previous.is_none() && REVOKED.names(&self.snapshot).count() >= MAX_REVOCATIONS {
            return Err(conflict(format!("the cluster has its maximum of {MAX_REVOCATIONS} revoked names")));
        }
        let epoch = self.storage().store().epoch().unwrap_or_default();
        Ok(Revocation::after(previous, epoch, self.now(), self.storage().random()))
    }

    /// Ends all credentials of a name.
    pub(super) async fn revoke(&self, name: &str) -> Result<Revocation, Status> {
        for _ in 0..MAX_ATTEMPTS {
            let snapshot = self.storage().store().read().await.map_err(storage::unavailable)?;
            let record = self.plan_revocation(name)?;
            if self.replace(&snapshot, name, &record).await? {
                tracing::info!(user = name, by = self.caller.name, "revoked the credentials of a user");
                return Ok(record);
            }
        }
        Err(concurrent_change(name))
    }

    /// Stores a name's revocation, unless it has changed since the snapshot. Returns whether it did.
    async fn replace(&self, snapshot: &Snapshot, name: &str, revocation: &Revocation) -> Result<bool, Status> {
        let stored = REVOKED.named(name);
        commit(self.storage(), [stored.unchanged(snapshot)], vec![stored.put(revocation)]).await
    }

    /// Reports the machines on which a revocation is in effect. A server's node shares the list of its API server.
    pub(super) async fn confirm(&mut self, revocation: Revocation) {
        let fan_out =
            FanOut { storage: self.storage(), dialer: &*self.server.handlers.dialer, timeout: CONFIRMATION_TIMEOUT };
        let mut nodes = [fan_out.all_nodes(), self.servers.clone()].concat();
        nodes.sort();
        nodes.dedup();
        let path = format!("{NODE_PATH}{}", revocation.generation);
        let results: Vec<_> = fan_out.fetch_all(nodes, &path, MAX_CONFIRMATION_BYTES).collect().await;
        let confirmed = results.iter().flatten().count();
        self.outcome.notes.push(format!("The revocation is in effect on {confirmed} of {} machines.", results.len()));
        for result in results {
            match result {
                Ok((_, problem)) if problem.is_empty() => {}
                Ok((node, problem)) => {
                    self.outcome.warnings.push(format!("{node}: {}", String::from_utf8_lossy(&problem)));
                }
                Err(NodeError { node, message }) if self.servers.contains(&node) => self.outcome.errors.push(format!(
                    "the server {node} has not confirmed ({message}); if it runs, it accepts the credential for some \
                     reads until it reaches the others"
                )),
                Err(NodeError { node, message }) => self.outcome.warnings.push(format!(
                    "the worker {node} has not confirmed ({message}); its kubelet API may still accept the credential"
                )),
            }
        }
    }
}
