//! Removes a worker, and ends its access.

use corten_admin_api::users::NodeRemoval;
use corten_api::bootstrap_token;
use corten_api::replication::Replication;
use corten_api::status::Status;
use corten_api::well_known::VOLUME_NODE_LABEL;
use corten_revocation::node_user;

use super::{Operation, conflict, name_of, names, not_found, objects};
use crate::admission::replicated_volumes::record;

const REQUESTS: (&str, &str) = ("certificates.k8s.io", "certificatesigningrequests");

impl Operation {
    pub(super) async fn remove_node(&mut self, removal: &NodeRemoval) -> Result<(), Status> {
        self.check_removal(removal)?;
        let name = &removal.name;
        let user = node_user(name);
        self.revoke(&user).await?;
        let mut requesters = self.end_join_tokens(removal.keep_tokens).await?;
        requesters.push(user.clone());
        let requests = objects(&self.storage().snapshot(), REQUESTS.1, None, |request| {
            requesters.iter().any(|requester| request["spec"]["username"] == *requester)
        });
        for request in &requests {
            self.clean_up(&format!("/apis/{}/v1/{}", REQUESTS.0, REQUESTS.1), name_of(request)).await;
        }
        self.clean_up("/api/v1/nodes", name).await;
        // Until now, its pending requests could be signed.
        let revocation = self.revoke(&user).await?;
        self.confirm(revocation).await;
        self.warn_of_volumes(name);
        self.outcome.notes.push(
            "That machine still has its containers, its volumes and the Secrets of its pods. There, `corten reset` \
             deletes them, and `corten down` and `corten join` with a new token add it again."
                .to_owned(),
        );
        Ok(())
    }

    fn check_removal(&self, NodeRemoval { name, force, keep_tokens }: &NodeRemoval) -> Result<(), Status> {
        if !names::is_object_name(name, 253) {
            return Err(Status::bad_request(format!("{name:?} is not a node's name: see `kubectl get nodes`")));
        }
        self.authorize("delete", ("", "nodes"), "", name)?;
        self.authorize("delete", REQUESTS, "", "")?;
        if !keep_tokens {
            self.authorize("delete", ("", "secrets"), bootstrap_token::NAMESPACE, "")?;
        }
        if self.servers.contains(name) {
            return Err(conflict(format!(
                "{name} is a server, and has the CA key: run `corten member remove {name}` and, if it is lost, \
                 `corten certificate rotate-ca`"
            )));
        }
        if !force && self.find("minions", None, name)?.is_none() && self.revocation(&node_user(name)).is_none() {
            return Err(not_found(format!(
                "there is no node {name}: see `kubectl get nodes`, or add --force if its Node is deleted already"
            )));
        }
        Ok(())
    }

    /// Returns the users of the tokens that have ended. The machine may have a copy of any, and join under any name.
    async fn end_join_tokens(&mut self, keep: bool) -> Result<Vec<String>, Status> {
        let namespace = bootstrap_token::NAMESPACE;
        let secrets = objects(&self.snapshot, "secrets", Some(namespace), |secret| {
            secret["type"] == bootstrap_token::SECRET_TYPE
        });
        let prefix = bootstrap_token::secret_name("");
        let ids: Vec<&str> = secrets.iter().filter_map(|secret| name_of(secret).strip_prefix(&prefix)).collect();
        let listed = ids.join(", ");
        let mut users = Vec::new();
        if ids.is_empty() {
            return Ok(users);
        }
        if keep {
            self.outcome.warnings.push(format!("the machine can join again if it has one of these tokens: {listed}"));
            return Ok(users);
        }
        for id in ids {
            // A restore or an undo brings the Secret back.
            let user = format!("system:bootstrap:{id}");
            self.revoke(&user).await?;
            self.clean_up(&format!("/api/v1/namespaces/{namespace}/secrets"), &bootstrap_token::secret_name(id)).await;
            users.push(user);
        }
        self.outcome.notes.push(format!("Revoked the join tokens, which the machine may have: {listed}."));
        Ok(users)
    }

    fn warn_of_volumes(&mut self, node: &str) {
        let volumes = objects(&self.snapshot, "persistentvolumes", None, |volume| {
            let has_other_copy = |record: Replication| record.copies().any(|copy| copy.current && copy.node != node);
            volume["metadata"]["labels"][VOLUME_NODE_LABEL] == *node && !record(volume).is_some_and(has_other_copy)
        });
        let claims = volumes.iter().filter_map(|volume| {
            let claim = &volume["spec"]["claimRef"];
            Some(format!("{}/{}", claim["namespace"].as_str()?, claim["name"].as_str()?))
        });
        let claims = claims.collect::<Vec<_>>().join(", ");
        if !claims.is_empty() {
            self.outcome.warnings.push(format!(
                "the data of these claims is on {node}: {claims}. Join it again, or restore them from a backup"
            ));
        }
    }
}
