//! A server's loop: gives its changed flags to the cluster, applies the cluster's options, and restarts in turn.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use corten_admin_api::config::{Change, Value};
use corten_admin_api::problem::{Problem, Severity};
use corten_api::api::core::v1::Node;
use corten_api::well_known::SERVER_LABEL;
use corten_apiserver::Identity;
use corten_base::{Backoff, blocking};
use corten_client::Api;
use corten_config::cluster::{Cache, Document, Own, Source};
use corten_config::{Configuration, options};
use corten_pki::Rotation;
use corten_store::{Compare, Op, Role, Txn, cluster_version};
use futures::FutureExt;
use futures::future::select_all;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use super::ca_rotation;
use super::file_watch::FileWatch;
use super::live::Phase;
use super::records::{self, Fingerprint, Record};
use super::servers::{self, RECORDS, Servers, State};
use crate::maintenance::is_restarting_another;
use crate::turns;

/// If a server does not return from its restart, the next one waits this long.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Lets the response to the request that caused a restart reach its client.
const RESTART_DELAY: Duration = Duration::from_millis(200);
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), 2, Duration::from_secs(30));

struct Reconciler {
    servers: Arc<Servers>,
    own: Own,
    cache: Cache,
    /// The last options that needed no restart. A failed restart must not undo the live changes before it.
    running: Option<Document>,
    /// Whether a change was refused, which may succeed later.
    must_retry: bool,
}

pub(super) async fn run(servers: Arc<Servers>) {
    let (live, store) = (servers.live.clone(), servers.store.clone());
    let node_changed = watch_nodes(&servers);
    let started = live.started();
    let mut files = FileWatch::open(started.own.live_files());
    // Scheduled snapshots need their passphrase also while there is no quorum.
    let snapshot = store.snapshot();
    if let Some(document) = servers::read_object(&snapshot).map(|object| servers::parse(&object, &snapshot)) {
        let _ = document.write_files(&started.paths().run_dir);
    }
    drop(snapshot);

    let mut reconciler = Reconciler {
        servers,
        own: started.own.clone(),
        cache: started.cache.clone(),
        running: started.cache.document.clone(),
        must_retry: false,
    };
    let (mut backoff, mut role, mut logged) = (RETRY, store.role(), None);
    loop {
        role.mark_unchanged();
        let result = Box::pin(reconciler.reconcile()).await.map_err(|error| format!("{error:#}"));
        let revision = *result.as_ref().unwrap_or(&store.revision());
        let failure = result.err();
        if let Some(error) = &failure {
            live.advance(Phase::Unconfirmed);
            // The lack of a quorum is reported elsewhere.
            if logged != failure && *role.borrow() != Role::Disconnected {
                tracing::warn!(error, "cannot reconcile the cluster options; retrying");
            }
        }
        let delay = (failure.is_some() || reconciler.must_retry).then(|| backoff.next_delay());
        if delay.is_none() {
            backoff.reset();
        }
        logged = failure;
        let changed = |prefix: String| {
            let watch = store.watch(prefix.into(), revision);
            async move {
                if let Ok(mut watch) = watch {
                    let _ = watch.next().await;
                }
            }
            .boxed()
        };
        let prefixes =
            [servers::object_key(), "/registry/corten/".to_owned(), corten_apiserver::SERVERS_PREFIX.to_owned()];
        tokio::select! {
            _ = select_all(prefixes.map(changed)) => {}
            () = node_changed.notified() => {}
            Ok(()) = role.changed() => {}
            () = files.changed() => {
                let given = Configuration::given(&started.settings.sources, false);
                let own = reconciler.own.clone();
                reconciler.own = blocking(move || own.refreshed(&given)).await.unwrap_or(reconciler.own);
            }
            () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => {}
        }
    }
}

/// Notifies when a Node is deleted, and when this server's appears or lacks its label.
fn watch_nodes(servers: &Servers) -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    let (notify, name) = (Arc::clone(&changed), servers.name().to_owned());
    servers.nodes.on_change(move |before, after| {
        let is_news = |node: &Node| {
            node.metadata.name.as_ref() == Some(&name) && !(has_label(node) && before.is_some_and(has_label))
        };
        if after.is_none_or(is_news) {
            notify.notify_one();
        }
    });
    changed
}

/// While a server can return to its installed binary, it keeps the cluster version where it was.
fn supported_version() -> u32 {
    let limit = corten_upgrade::Installation::current().cluster_version_limit();
    limit.unwrap_or(u32::MAX).clamp(cluster_version::FIRST, cluster_version::SUPPORTED)
}

fn has_label(node: &Node) -> bool {
    node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(SERVER_LABEL))
}

impl Reconciler {
    /// Takes the next step, and returns the revision that it saw. Every write to the store leads to another call.
    async fn reconcile(&mut self) -> anyhow::Result<u64> {
        let servers = Arc::clone(&self.servers);
        let (live, state) = (&servers.live, servers.read().await?);
        ca_rotation::repair_record(&servers).await.context("cannot record the rotation of the CA")?;
        self.cache.observe(state.document.clone(), &self.own);
        self.cache.revision = state.revision;

        let published = self.publish(&state).await;
        self.must_retry = published.is_err();
        if let Ok(true) = published {
            return Ok(state.store_revision);
        }
        let applied = self.apply().await;
        self.must_retry |= applied.is_err() && self.cache.failure().is_none();
        let mut restart_reasons = applied.as_ref().cloned().unwrap_or_default();
        let has_new_keys = ca_rotation::save_keys(&servers).await;
        self.must_retry |= has_new_keys.is_err();
        restart_reasons.extend(matches!(has_new_keys, Ok(true)).then_some("CA"));
        let error = has_new_keys.err().or(published.err()).or(applied.err()).map(|error| format!("{error:#}"));
        live.report(self.problems(&state, error.as_deref()));

        let mut writes = self.bookkeeping(&state, error, restart_reasons.is_empty());
        if restart_reasons.is_empty() && state.restarting.as_deref() == Some(servers.name()) {
            writes.then.push(Op::Delete { key: turns::OPTIONS.into() });
        }
        if !writes.then.is_empty() {
            servers.store.transact(writes).await.context("cannot record this server's state")?;
        } else if !restart_reasons.is_empty() {
            self.restart_in_turn(&state, &restart_reasons).await?;
        } else if self.label_node().await? {
            live.advance(Phase::Current);
        }
        Ok(state.store_revision)
    }

    /// Writes this server's changed flags, and the options on which all servers agree. Returns whether the store has
    /// changed.
    async fn publish(&mut self, state: &State) -> anyhow::Result<bool> {
        let (servers, name) = (&self.servers, self.servers.name());
        // The comparison with the other servers needs this one's record.
        let is_recorded = state.members.iter().any(|member| {
            member.name == name
                && member.record.as_ref().is_some_and(|record| record.unsettled == self.fingerprints(state))
        });
        if state.cluster_version < cluster_version::CLUSTER_OPTIONS || !is_recorded {
            return Ok(false);
        }
        let changes = self.cache.changes(&self.own, name)?;
        let document = state.after(&changes, &Source::Server(name.to_owned()), &self.desired()?);
        if Some(&document) == state.document.as_ref() {
            self.cache.mark_seen(&self.own);
            return Ok(false);
        }
        // The history omits what components create, and names the server of each later change.
        let user = match state.document {
            Some(_) => Identity { name: format!("corten:server:{name}"), ..Identity::admin() },
            None => Identity::controller_manager(),
        };
        let written = servers.write(state, document, user).await;
        if written.map_err(|status| anyhow!("the cluster does not accept its own options: {}", status.message))?
            && state.document.is_some()
        {
            tracing::info!(options = ?changes.keys().collect::<Vec<_>>(), "changed the cluster's options");
            self.cache.mark_seen(&self.own);
        }
        Ok(true)
    }

    fn desired(&self) -> anyhow::Result<Configuration> {
        Configuration::new(self.servers.live.started().settings.clone(), self.own.clone(), self.cache.clone())
    }

    /// Saves the options, and applies the live ones. Returns those that need a restart.
    async fn apply(&mut self) -> anyhow::Result<Vec<&'static str>> {
        let live = &self.servers.live;
        let (started, desired) = (live.started(), Arc::new(self.desired()?));
        let mut reasons = desired.effective.restart_reasons(&started.effective);
        if desired.network().ranges != started.network().ranges {
            reasons.extend(desired.network().ranges.options().map(|(name, _)| name));
        }
        if !reasons.is_empty() {
            if let Some(error) = self.cache.failure() {
                bail!("{error}");
            }
            desired.options.check()?;
            desired.network().ranges.check_pool(&desired.options.load_balancer_pool, &desired.node().ips())?;
        }
        if reasons.is_empty() {
            self.running.clone_from(&self.cache.document);
        }
        let running = || self.running.clone().unwrap_or_else(Document::initial);
        self.cache.set_fallback((!reasons.is_empty()).then(running));

        let (cache, paths) = (self.cache.clone(), started.paths().clone());
        let save = move || {
            cache.document.as_ref().map_or(Ok(()), |document| document.write_files(&paths.run_dir))?;
            anyhow::Ok(cache.save(&paths.data_dir))
        };
        let saved = blocking(save).await??;
        let server = self.servers.server().map_err(|status| anyhow!(status.message))?;
        server.set_admission_plugins(&desired.options.enable_admission_plugins);
        // An invalid file leaves the previous providers in effect.
        let providers = desired.options.oidc().and_then(|providers| Ok(server.set_oidc_providers(providers)?));
        live.replace(desired);
        if let Some(document) = &self.cache.document {
            document.remove_other_files(&started.paths().run_dir)?;
        }
        providers?;
        // On a full disk, the live options apply all the same.
        saved.map(|()| reasons)
    }

    /// Returns the writes that update this server's record, the list of servers and the cluster version.
    fn bookkeeping(&self, state: &State, error: Option<String>, is_final: bool) -> Txn {
        let node = self.servers.live.started().node();
        let key = |name: &str| Bytes::from(format!("{RECORDS}{name}"));
        let put = |key, value: String| Op::Put { key, value: value.into(), stamp: None, lease: 0 };
        let mut txn = Txn::default();
        for member in &state.members {
            let empty = Record {
                version: cluster_version::FIRST,
                address: member.address,
                api_port: node.api_port,
                revision: 0,
                error: None,
                unsettled: BTreeMap::new(),
                keys: None,
            };
            if member.name == node.name {
                let revision = if is_final { state.revision } else { member.revision_before(state.revision) };
                let (version, unsettled) = (supported_version(), self.fingerprints(state));
                let keys = self.servers.pki.rotation().map(Rotation::position);
                let record = Record { version, revision, error: error.clone(), unsettled, keys, ..empty };
                if member.record.as_ref() != Some(&record) {
                    txn.then.push(put(key(&member.name), json!(record).to_string()));
                }
            } else if member.record.is_none() && self.must_remember(state, &member.name) {
                txn.compare.push(Compare::CreateRevision(key(&member.name), 0));
                txn.then.push(put(key(&member.name), json!(empty).to_string()));
            }
        }
        txn.then.extend(state.former_members.iter().map(|name| Op::Delete { key: key(name) }));
        let lowest = state.members.iter().map(records::Member::version).min().unwrap_or(cluster_version::FIRST);
        // This server's record may still be that of a release that was rolled back.
        let lowest = lowest.min(supported_version());
        if lowest > state.cluster_version {
            let (compare, op) = cluster_version::raise(&self.servers.store.snapshot(), lowest);
            txn.compare.push(compare);
            txn.then.push(op);
        }
        txn
    }

    /// With an external etcd, a server of an earlier release would otherwise be forgotten while it restarts.
    fn must_remember(&self, state: &State, name: &str) -> bool {
        self.servers.live.started().options.uses_external_etcd()
            && state.cluster_version < cluster_version::CLUSTER_OPTIONS
            && self.servers.nodes.get("", name).is_some()
    }

    /// Returns this server's values for the unsettled options.
    fn fingerprints(&self, state: &State) -> BTreeMap<String, Option<Fingerprint>> {
        let (effective, _) = Configuration::resolve(&self.servers.live.started().settings, &self.own, &self.cache);
        let fingerprint = |name: &str| {
            let value =
                effective.comparable(options::find(name).filter(|option| option.policy.change != Change::Fixed)?)?;
            // Keyed, because an external etcd holds the digests unencrypted.
            let secret = self.servers.pki.service_account_key();
            let digest = |value: Value| hex::encode(Sha256::digest(format!("{secret}{}", json!(value))));
            Some(Fingerprint {
                text: options::shown(name, &effective.0.get(name)?.text),
                digest: value.ok().map(digest),
            })
        };
        let unsettled = state.document_or_initial().unsettled.into_iter();
        unsettled.map(|name| (name.clone(), fingerprint(&name))).collect()
    }

    /// `error` is this server's, which a full disk can keep out of its record.
    fn problems(&self, state: &State, error: Option<&str>) -> Vec<Problem> {
        let mut members = state.members.clone();
        let unsettled = state.document_or_initial().unsettled;
        for record in
            members.iter_mut().filter(|member| member.name == self.servers.name()).flat_map(|member| &mut member.record)
        {
            (record.error, record.unsettled) = (None, self.fingerprints(state));
        }
        let mut problems = records::problems(&members, &unsettled);
        problems.extend(error.map(|error| records::not_applied(self.servers.name(), error)));
        let config = self.servers.live.current();
        let sources = &config.settings.sources;
        let lines =
            sources.file_options.filter(|name| sources.flags.as_ref().is_none_or(|flags| !flags.0.contains_key(name)));
        let overridden = config.effective.overridden(&config.own, &lines);
        if !overridden.is_empty() {
            let message = format!(
                "the configuration file has outdated values for {}; the cluster's apply",
                overridden.join(", ")
            );
            let remedy = "remove those lines and restart corten; `corten config get` shows the values in effect";
            problems.push(Problem::new(Severity::Warning, "OptionOverridden", message, remedy));
        }
        problems
    }

    async fn restart_in_turn(&mut self, state: &State, reasons: &[&str]) -> anyhow::Result<()> {
        let Servers { live, store, writing, clock, .. } = &*self.servers;
        if is_restarting_another(&store.snapshot(), store.epoch(), self.servers.name(), clock.now()) {
            // That turn may time out without a write.
            self.must_retry = true;
            live.advance(Phase::Current);
            return Ok(());
        }
        match state.restarting.as_deref() {
            Some(name) if name != self.servers.name() => {
                live.advance(Phase::Current);
                return Ok(());
            }
            None if state.members.len() > 1 => {
                let lease = store.grant(RESTART_TIMEOUT).await?;
                if !state.turns.write(store, turns::OPTIONS, self.servers.name().to_owned(), lease).await? {
                    return Ok(store.revoke(lease).await?);
                }
            }
            _ => {}
        }
        let _writing = writing.lock().await;
        tracing::info!(options = ?reasons, "the cluster's options changed; restarting");
        tokio::time::sleep(RESTART_DELAY).await;
        live.advance(Phase::Outdated);
        std::future::pending().await
    }

    /// Gives this server's Node its role, which a node may not claim itself. Returns whether the Node has it.
    async fn label_node(&self) -> anyhow::Result<bool> {
        let servers = &self.servers;
        let Some(node) = servers.nodes.get("", servers.name()) else { return Ok(false) };
        if !has_label(&node) {
            let nodes = Api::<Node>::all(
                servers.client(Identity::controller_manager()).map_err(|status| anyhow!(status.message))?,
            );
            let patch = Patch::Merge(json!({"metadata": {"labels": {SERVER_LABEL: ""}}}));
            nodes
                .patch(servers.name(), &PatchParams::default(), &patch)
                .await
                .context("cannot label this server's Node")?;
        }
        Ok(true)
    }
}
