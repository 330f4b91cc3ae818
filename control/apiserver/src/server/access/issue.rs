//! Adds users, and issues their kubeconfigs.

use std::net::SocketAddr;
use std::time::Duration;

use corten_admin_api::users::{Grant, KubeconfigRequest};
use corten_api::status::Status;
use corten_pki::UserKubeconfig;
use corten_revocation::Revocation;
use corten_store::Txn;
use http::Uri;

use super::bindings::{self, Binding};
use super::{Operation, commit, concurrent_change, conflict, names, not_found};
use crate::authn::revocation::{self, REVOKED};
use crate::authn::user_token::{self, STORED_USERS, StoredUser, Token};

const MAX_USERS: usize = 4096;
const MAX_GRANTS: usize = 128;
const MAX_TOKENS: usize = 8;
const MAX_TTL_DAYS: u64 = 3650;

impl Operation {
    pub(super) async fn add(
        &mut self,
        name: &str,
        mut grants: Vec<Grant>,
        request: &KubeconfigRequest,
    ) -> Result<(), Status> {
        names::check_new(name)?;
        if !(1..=MAX_GRANTS).contains(&grants.len()) {
            return Err(Status::bad_request(format!("a user needs 1 to {MAX_GRANTS} role bindings")));
        }
        let earlier = StoredUser::find(&self.snapshot, name)?;
        let mut record = earlier.clone().unwrap_or_default();
        if record.last_token(&self.token_revocations(name)).is_some() {
            return Err(conflict(format!(
                "the user {name} exists: `corten user renew {name}` prints another kubeconfig; to replace its roles, \
                 revoke it first"
            )));
        }
        if record.tokens.is_empty() && STORED_USERS.names(&self.snapshot).count() >= MAX_USERS {
            return Err(conflict(format!(
                "the cluster has {MAX_USERS} users: reuse a name, or use an OpenID provider"
            )));
        }
        if self.revocation(name).is_some() && record.tokens.is_empty() {
            self.authorize_impersonation(name, "is not from `corten user add`")?;
        }
        record.namespace = grants.iter().find_map(|grant| grant.namespace.clone());
        grants.sort();
        grants.dedup();
        let bound = self.manageable_bindings(name)?;
        let planned = grants.iter().map(|grant| self.plan_binding(name, grant)).collect::<Result<Vec<_>, _>>()?;
        // The record comes first: of two callers that add one name, only one may bind roles to it.
        self.issue(name, record, request, None).await?;
        if let Err(status) = self.replace_bindings(&bound.managed, &planned).await {
            let undo = STORED_USERS.named(name).put_or_delete(earlier.as_ref());
            self.storage().transact(Txn { compare: Vec::new(), then: vec![undo] }).await?;
            return Err(status);
        }
        if !bound.others.is_empty() {
            self.outcome.warnings.push(format!("{name} also gets the roles of {}", bindings::describe(&bound.others)));
        }
        self.warn_of_root_access(name);
        Ok(())
    }

    pub(super) async fn renew(
        &mut self,
        name: &str,
        request: &KubeconfigRequest,
        revoke_old: bool,
    ) -> Result<(), Status> {
        let unknown = || not_found(format!("there is no user {name:?}: see `corten user list`"));
        let record = StoredUser::find(&self.snapshot, name)?.ok_or_else(unknown)?;
        let revoked = || conflict(format!("the user {name} is revoked: `corten user add` adds it again"));
        let old_expiry = record.last_token(&self.token_revocations(name)).ok_or_else(revoked)?.expires;
        self.manageable_bindings(name)?;
        if name == self.caller.name {
            self.authorize_impersonation(name, "would extend its own access")?;
        }
        let scope = revoke_old.then(|| self.revocation_scope(name));
        let revocation = scope.as_deref().map(|scope| self.plan_revocation(scope)).transpose()?;
        self.issue(name, record, request, scope.as_deref().zip(revocation)).await?;
        match revocation {
            Some(revocation) => self.confirm(revocation).await,
            None if old_expiry > self.now() => self.outcome.notes.push(format!(
                "Its earlier kubeconfigs stay valid, the last until {old_expiry:.0}; --revoke-old ends them."
            )),
            None => {}
        }
        Ok(())
    }

    /// Creates all of the bindings or none. The `stale` ones are from a restore or an incomplete revocation.
    async fn replace_bindings(&mut self, stale: &[Binding], planned: &[Binding]) -> Result<(), Status> {
        for binding in stale {
            self.delete(&binding.collection(), binding.name()).await?;
        }
        for binding in planned {
            self.ensure_namespace(binding).await?;
        }
        for (index, binding) in planned.iter().enumerate() {
            if let Err(status) = self.create(&binding.collection(), &binding.0).await {
                for created in &planned[..index] {
                    // The next attempt removes it as stale.
                    let _ = self.delete(&created.collection(), created.name()).await;
                }
                return Err(status);
            }
        }
        Ok(())
    }

    /// Stores a new token, together with the revocation of the earlier ones if there is one.
    async fn issue(
        &mut self,
        name: &str,
        mut record: StoredUser,
        request: &KubeconfigRequest,
        new_revocation: Option<(&str, Revocation)>,
    ) -> Result<(), Status> {
        let host = server_host(&request.server)?;
        if !(1..=MAX_TTL_DAYS * 86_400).contains(&request.ttl_seconds) {
            return Err(Status::bad_request(format!("--ttl must be between 1s and {MAX_TTL_DAYS}d")));
        }
        let now = self.now();
        let expires = now + Duration::from_secs(request.ttl_seconds);
        let revocations = user_token::revocations(name, |name| match new_revocation {
            Some((scope, new)) if scope == name => Some(new),
            _ => self.revocation(name),
        });
        if record.tokens.len() >= MAX_TOKENS {
            let ended = record.tokens.iter().position(|token| token.expires <= now || token.is_revoked(&revocations));
            let full = || conflict(format!("the user {name} has {MAX_TOKENS} valid kubeconfigs: add --revoke-old"));
            record.tokens.remove(ended.ok_or_else(full)?);
        }
        let (secret, mut token) = Token::generate(name, now, expires, self.storage().random());
        token.generations = revocations.iter().map(|revocation| revocation.generation).collect();
        record.tokens.push(token);
        let (stored, snapshot) = (STORED_USERS.named(name), &self.snapshot);
        let mut writes = vec![stored.put(&record)];
        writes.extend(new_revocation.map(|(scope, new)| REVOKED.named(scope).put(&new)));
        let [own, of_tokens] =
            [name, &revocation::tokens_name(name)].map(|name| REVOKED.named(name).unchanged(snapshot));
        if !commit(self.storage(), [stored.unchanged(snapshot), own, of_tokens], writes).await? {
            return Err(concurrent_change(name));
        }
        tracing::info!(user = name, by = self.caller.name, %expires, "issued a token");

        let is_certified = self.pki.apiserver_hosts().contains(&host);
        if !is_certified {
            self.outcome.warnings.push(format!(
                "the servers' certificates do not name {host}; the kubeconfig works, but Docker and browsers need it \
                 in the option tls-san"
            ));
        }
        let servers = self.server_urls().await;
        self.outcome.kubeconfig = Some(self.pki.user_kubeconfig(&UserKubeconfig {
            url: request.server.trim_end_matches('/'),
            tls_server_name: (!is_certified).then_some("kubernetes"),
            servers: &servers,
            user: name,
            token: &secret,
            namespace: record.namespace.as_deref(),
        }));
        self.outcome
            .notes
            .push(format!("The kubeconfig of {name} is for {}, and expires at {expires:.0}.", request.server));
        Ok(())
    }

    /// Returns the URLs of all servers, including members that are down.
    async fn server_urls(&self) -> Vec<String> {
        let members = self.storage().store().peers().await;
        let mut addresses: Vec<_> = members.iter().map(|peer| peer.address.ip()).chain(self.server.servers()).collect();
        addresses.sort();
        addresses.dedup();
        let port = self.server.handlers.address.port();
        addresses.into_iter().map(|ip| format!("https://{}", SocketAddr::new(ip, port))).collect()
    }
}

fn server_host(url: &str) -> Result<String, Status> {
    let host = || {
        let uri: Uri = url.parse().ok()?;
        let host = uri.host().filter(|host| !host.is_empty())?;
        let port = uri.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
        (url.trim_end_matches('/') == format!("https://{host}{port}"))
            .then(|| host.trim_matches(['[', ']']).to_lowercase())
    };
    host().ok_or_else(|| Status::bad_request(format!("--server must have the form https://HOST:PORT, not {url:?}")))
}
