//! A server's job: gives its changed flags to the cluster, applies the cluster's options, and restarts in turn.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use corten_admin_api::config::{Change, Value};
use corten_admin_api::problem::{Problem, Severity};
use corten_api::api::core::v1::Node;
use corten_api::well_known::SERVER_LABEL;
use corten_apiserver::{Identity, SERVERS_PREFIX};
use corten_base::{Backoff, FileWatch, blocking};
use corten_client::Api;
use corten_config::cluster::{Cache, Document, Own, Source};
use corten_config::{Configuration, Phase, not_applied, options};
use corten_jobs::{Job, Next, async_trait};
use corten_pki::Rotation;
use corten_server::{Fingerprint, Member, SERVERS, ServerContext, ServerRecord, turns};
use corten_store::{Changes, Op, Role, Txn, cluster_version};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::{Notify, watch};

use crate::agreement;
use crate::state::{self, ClusterOptions, State};

/// If a server does not return from its restart, the next one waits this long.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Lets the response to the request that caused a restart reach its client.
const RESTART_DELAY: Duration = Duration::from_millis(200);
/// The turn of an upgrade or a reboot may time out without a write.
const TURN_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Reconciler {
    options: Arc<ClusterOptions>,
    cx: Arc<ServerContext>,
    own: Own,
    cache: Cache,
    /// The last options that needed no restart. A failed restart must not undo the live changes before it.
    running: Option<Document>,
    changes: Changes,
    role: watch::Receiver<Role>,
    node_changed: Arc<Notify>,
    /// Watches the files of this server's own options.
    files: FileWatch,
    has_edited_files: bool,
}

#[async_trait]
impl Job for Reconciler {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        self.role.mark_unchanged();
        if std::mem::take(&mut self.has_edited_files) {
            let (own, given) = (self.own.clone(), Configuration::given(&self.cx.started().settings.sources, false));
            self.own = blocking(move || own.refreshed(&given)).await?;
        }
        let (next, refusal) = self.reconcile().await.inspect_err(|_| self.cx.config.advance(Phase::Unconfirmed))?;
        refusal.map_or(Ok(next), |error| Err(anyhow!(error)))
    }

    async fn changed(&mut self) {
        tokio::select! {
            () = self.changes.next() => {}
            () = self.node_changed.notified() => {}
            Ok(()) = self.role.changed() => {}
            () = self.files.changed() => self.has_edited_files = true,
        }
    }

    /// Each attempt to publish a refused change is in the audit log.
    fn backoff(&self) -> Backoff {
        Backoff::new(Duration::from_millis(200), 2, Duration::from_secs(30))
    }
}

/// Notifies when a Node is deleted, and when this server's appears or lacks its label.
fn watch_nodes(cx: &ServerContext) -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    let (notify, name) = (Arc::clone(&changed), cx.name().to_owned());
    cx.nodes.on_change(move |before, after| {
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
    node.labels().contains_key(SERVER_LABEL)
}

impl Reconciler {
    pub(crate) fn new(options: Arc<ClusterOptions>) -> Self {
        let cx = Arc::clone(&options.cx);
        let (started, snapshot) = (cx.started(), cx.store.snapshot());
        // Scheduled snapshots need their passphrase also while there is no quorum.
        if let Some(object) = state::read_object(&snapshot) {
            let _ = state::parse(&object, &snapshot).write_files(&started.paths().run_dir);
        }
        Self {
            options,
            own: started.own.clone(),
            cache: started.cache.clone(),
            running: started.cache.document.clone(),
            changes: Changes::of(&cx.store, &[&state::object_key(), "/registry/corten/", SERVERS_PREFIX]),
            role: cx.store.role(),
            node_changed: watch_nodes(&cx),
            files: FileWatch::open(started.own.live_files()),
            has_edited_files: false,
            cx,
        }
    }

    /// Takes the next step. Every write to the store leads to another call. Also returns the error of a change that was
    /// refused and may succeed later.
    async fn reconcile(&mut self) -> anyhow::Result<(Next, Option<String>)> {
        let (cx, state) = (Arc::clone(&self.cx), self.options.read().await?);
        corten_ca_rotation::repair_record(&cx).await.context("cannot record the rotation of the CA")?;
        self.cache.observe(state.document.clone(), &self.own);
        self.cache.revision = state.revision;

        let published = self.publish(&state).await;
        if let Ok(true) = published {
            return Ok((Next::OnChange, None));
        }
        let applied = self.apply().await;
        let mut restart_reasons = applied.as_ref().cloned().unwrap_or_default();
        let has_new_keys = corten_ca_rotation::save_keys(&cx).await;
        let must_retry =
            published.is_err() || has_new_keys.is_err() || applied.is_err() && self.cache.failure().is_none();
        restart_reasons.extend(matches!(has_new_keys, Ok(true)).then_some("CA"));
        let error = has_new_keys.err().or(published.err()).or(applied.err()).map(|error| format!("{error:#}"));
        cx.config.report(self.problems(&state, error.as_deref()));
        let refusal = error.clone().filter(|_| must_retry);

        let mut writes = self.bookkeeping(&state, error, restart_reasons.is_empty());
        if restart_reasons.is_empty() && state.servers.restarting.as_deref() == Some(cx.name()) {
            writes.then.push(Op::Delete { key: turns::OPTIONS.into() });
        }
        if !writes.then.is_empty() {
            cx.store.transact(writes).await.context("cannot record this server's state")?;
        } else if !restart_reasons.is_empty() {
            return Ok((self.restart_in_turn(&state, &restart_reasons).await?, refusal));
        } else if self.label_node().await? {
            cx.config.advance(Phase::Current);
        }
        Ok((Next::OnChange, refusal))
    }

    /// Writes this server's changed flags, and the options on which all servers agree. Returns whether the store has
    /// changed.
    async fn publish(&mut self, state: &State) -> anyhow::Result<bool> {
        let name = self.cx.name();
        // The comparison with the other servers needs this one's record.
        let is_recorded = state.servers.members.iter().any(|member| {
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
        let written = self.options.write(state, document, user).await;
        if written.map_err(|status| anyhow!("the cluster does not accept its own options: {}", status.message))?
            && state.document.is_some()
        {
            tracing::info!(options = ?changes.keys().collect::<Vec<_>>(), "changed the cluster's options");
            self.cache.mark_seen(&self.own);
        }
        Ok(true)
    }

    fn desired(&self) -> anyhow::Result<Configuration> {
        Configuration::new(self.cx.started().settings.clone(), self.own.clone(), self.cache.clone())
    }

    /// Saves the options, and applies the live ones. Returns those that need a restart.
    async fn apply(&mut self) -> anyhow::Result<Vec<&'static str>> {
        let live = &self.cx.config;
        let (started, desired) = (live.started(), Arc::new(self.desired()?));
        let mut reasons = desired.effective.restart_reasons(&started.effective);
        if desired.network().ranges != started.network().ranges {
            reasons.extend(desired.network().ranges.options().map(|(name, _)| name));
        }
        if !reasons.is_empty() {
            if let Some(error) = self.cache.failure() {
                bail!("{error}");
            }
            (self.options.components.check)(&desired.options)?;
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
        let applied = (self.options.components.apply)(&*self.cx.api()?, &desired.options);
        live.replace(desired);
        if let Some(document) = &self.cache.document {
            document.remove_other_files(&started.paths().run_dir)?;
        }
        applied?;
        // On a full disk, the live options apply all the same.
        saved.map(|()| reasons)
    }

    /// Returns the writes that update this server's record, the list of servers and the cluster version.
    fn bookkeeping(&self, state: &State, error: Option<String>, is_final: bool) -> Txn {
        let node = self.cx.started().node();
        let mut txn = Txn::default();
        for member in &state.servers.members {
            let empty = ServerRecord {
                version: cluster_version::FIRST,
                address: member.address,
                api_port: node.api_port,
                revision: 0,
                error: None,
                unsettled: BTreeMap::new(),
                keys: None,
            };
            if member.name == node.name {
                let revision =
                    if is_final { state.revision } else { agreement::revision_before(member, state.revision) };
                let (version, unsettled) = (supported_version(), self.fingerprints(state));
                let keys = self.cx.pki.rotation().map(Rotation::position);
                let record = ServerRecord { version, revision, error: error.clone(), unsettled, keys, ..empty };
                if member.record.as_ref() != Some(&record) {
                    txn.then.push(SERVERS.named(&member.name).put(&record));
                }
            } else if member.record.is_none() && self.must_remember(state, &member.name) {
                txn.compare.push(SERVERS.named(&member.name).is_at(0));
                txn.then.push(SERVERS.named(&member.name).put(&empty));
            }
        }
        txn.then.extend(state.servers.former.iter().map(|name| SERVERS.named(name).delete()));
        let lowest = state.servers.members.iter().map(Member::version).min().unwrap_or(cluster_version::FIRST);
        // This server's record may still be that of a release that was rolled back.
        let lowest = lowest.min(supported_version());
        if lowest > state.cluster_version {
            let (compare, op) = cluster_version::raise(&self.cx.store.snapshot(), lowest);
            txn.compare.push(compare);
            txn.then.push(op);
        }
        txn
    }

    /// With an external etcd, a server of an earlier release would otherwise be forgotten while it restarts.
    fn must_remember(&self, state: &State, name: &str) -> bool {
        self.cx.has_external_etcd()
            && state.cluster_version < cluster_version::CLUSTER_OPTIONS
            && self.cx.nodes.get("", name).is_some()
    }

    /// Returns this server's values for the unsettled options.
    fn fingerprints(&self, state: &State) -> BTreeMap<String, Option<Fingerprint>> {
        let (effective, _) = Configuration::resolve(&self.cx.started().settings, &self.own, &self.cache);
        let fingerprint = |name: &str| {
            let value =
                effective.comparable(options::find(name).filter(|option| option.policy.change != Change::Fixed)?)?;
            // Keyed, because an external etcd holds the digests unencrypted.
            let secret = self.cx.pki.service_account_key();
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
        let mut members = state.servers.members.clone();
        let unsettled = state.document_or_initial().unsettled;
        for record in
            members.iter_mut().filter(|member| member.name == self.cx.name()).flat_map(|member| &mut member.record)
        {
            (record.error, record.unsettled) = (None, self.fingerprints(state));
        }
        let mut problems = agreement::problems(&members, &unsettled);
        problems.extend(error.map(|error| not_applied(self.cx.name(), error)));
        let config = self.cx.config.current();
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

    async fn restart_in_turn(&self, state: &State, reasons: &[&str]) -> anyhow::Result<Next> {
        let ServerContext { config: live, store, restart_lock, .. } = &*self.cx;
        if corten_maintenance::is_restarting_another(&self.cx)? {
            live.advance(Phase::Current);
            return Ok(Next::After(TURN_INTERVAL));
        }
        match state.servers.restarting.as_deref() {
            Some(name) if name != self.cx.name() => {
                live.advance(Phase::Current);
                return Ok(Next::OnChange);
            }
            None if state.servers.members.len() > 1 => {
                let lease = store.grant(RESTART_TIMEOUT).await?;
                if !state.turns.write(store, turns::OPTIONS, self.cx.name().to_owned(), lease).await? {
                    store.revoke(lease).await?;
                    return Ok(Next::OnChange);
                }
            }
            _ => {}
        }
        let _guard = restart_lock.lock().await;
        tracing::info!(options = ?reasons, "the cluster's options changed; restarting");
        tokio::time::sleep(RESTART_DELAY).await;
        live.advance(Phase::Outdated);
        std::future::pending().await
    }

    /// Gives this server's Node its role, which a node may not claim itself. Returns whether the Node has it.
    async fn label_node(&self) -> anyhow::Result<bool> {
        let cx = &self.cx;
        let Some(node) = cx.nodes.get("", cx.name()) else { return Ok(false) };
        if !has_label(&node) {
            let nodes = Api::<Node>::all(cx.client(Identity::controller_manager())?);
            let patch = Patch::Merge(json!({"metadata": {"labels": {SERVER_LABEL: ""}}}));
            nodes.patch(cx.name(), &PatchParams::default(), &patch).await.context("cannot label this server's Node")?;
        }
        Ok(true)
    }
}
