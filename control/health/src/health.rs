//! Gathers the facts about the cluster that are not in its objects, and diagnoses with them.

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::backups;
use corten_admin_api::problem::Problem;
use corten_api::api::core::v1::ConfigMap;
use corten_api::status::Status;
use corten_apiserver::Identity;
use corten_base::metrics::Exposition;
use corten_server::{SERVERS, ServerContext, ServerRecord};
use corten_store::{Member, Snapshot};
use corten_why::{Facts, Report, ServerFault, Subject};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client_certificates;
use crate::heartbeats::Heartbeats;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// A feature's contribution to the health of the cluster. None of its methods may block.
pub trait HealthSource: Send + Sync {
    /// Fills in its part of the facts.
    fn add_facts(&self, _snapshot: &Snapshot, _facts: &mut Facts) {}

    /// Adds its metrics to a scrape.
    fn add_metrics(&self, _snapshot: &Snapshot, _out: &mut Exposition) {}

    /// Returns a problem that only this server can see.
    fn problem(&self, _snapshot: &Snapshot) -> Option<Problem> {
        None
    }

    /// Called at each heartbeat of this server's node.
    fn on_heartbeat(&self) {}
}

/// One server's view of the cluster's health.
pub struct Health {
    pub(crate) cx: Arc<ServerContext>,
    /// Reads through another server while this one cannot use the store.
    fallback: kube::Client,
    pub(crate) heartbeats: Mutex<Heartbeats>,
    sources: Mutex<Vec<Arc<dyn HealthSource>>>,
    pub(crate) problems: watch::Sender<Vec<Problem>>,
}

impl Health {
    pub(crate) fn new(cx: &Arc<ServerContext>, fallback: kube::Client) -> Self {
        let (heartbeats, sources, problems) = Default::default();
        Self { cx: Arc::clone(cx), fallback, heartbeats, sources, problems }
    }

    /// Adds a feature's contribution.
    pub fn add_source(&self, source: Arc<dyn HealthSource>) {
        self.sources.lock().push(source);
    }

    pub(crate) fn sources(&self) -> Vec<Arc<dyn HealthSource>> {
        self.sources.lock().clone()
    }

    /// Examines a subject with the permissions of `user`. Whoever may list the nodes also learns of the cluster itself.
    pub async fn diagnose(&self, user: Identity, subject: Subject) -> Result<Report, Status> {
        let caller = self.cx.api()?.caller(user.clone());
        let is_node = matches!(&subject, Subject::One { resource, .. } if resource == "nodes");
        let mut facts = None;
        if (is_node || subject.includes_cluster()) && caller.authorize("list", "", "nodes", "", "").is_ok() {
            let facts = facts.insert(self.facts().await);
            if !is_node && self.cx.is_disconnected() && !self.others_have_quorum(facts).await {
                return Ok(corten_why::without_quorum(facts, self.cx.name()));
            }
            if caller.authorize("get", "", "configmaps", backups::NAMESPACE, backups::NAME).is_err() {
                facts.backups.clear();
            }
            if caller.authorize("list", "certificates.k8s.io", "certificatesigningrequests", "", "").is_err() {
                facts.client_certificates.clear();
                facts.expiring_users.clear();
            }
        }
        corten_why::diagnose_with(self.cx.client(user)?, subject, facts, self.cx.clock.now()).await
    }

    /// Whether there is evidence that the cluster works without this server.
    pub async fn others_have_quorum(&self, facts: &Facts) -> bool {
        let api = corten_client::Api::<ConfigMap>::namespaced(self.fallback.clone(), backups::NAMESPACE);
        facts.servers.iter().any(|server| server.fault.is_none())
            || matches!(tokio::time::timeout(QUORUM_TIMEOUT, api.get_opt(backups::NAME)).await, Ok(Ok(_)))
    }

    /// Returns the facts.
    pub async fn facts(&self) -> Facts {
        let servers = self.servers().await;
        let (snapshot, now) = (self.cx.store.snapshot(), self.cx.clock.now());
        let heartbeats = self.heartbeats.lock();
        let mut facts = Facts {
            servers,
            has_external_etcd: self.cx.has_external_etcd(),
            silences: heartbeats.silences(Instant::now()),
            clock_offsets: heartbeats.clock_offsets(),
            client_certificates: client_certificates::expiring(&snapshot, now),
            expiring_users: corten_apiserver::expiring_users(&snapshot, now),
            ..Facts::default()
        };
        drop(heartbeats);
        self.sources().iter().for_each(|source| source.add_facts(&snapshot, &mut facts));
        facts
    }

    /// Asks every server for its state.
    pub async fn servers(&self) -> Vec<corten_why::Server> {
        let server = |name: &str, is_voter, fault| corten_why::Server { name: name.to_owned(), is_voter, fault };
        if !self.cx.store.is_shared() {
            let is_full = matches!(self.cx.store.check_disk().await, Err(corten_store::StoreError::NoSpace));
            return vec![server(self.cx.name(), true, is_full.then_some(ServerFault::DiskFull))];
        }
        let members = self.cx.store.members().await;
        let registered = self.cx.registered();
        if self.cx.has_external_etcd() {
            let describe = |(name, record): (&str, Result<ServerRecord, _>)| {
                let is_up = registered.contains(&record.ok()?.address);
                Some(server(
                    name,
                    true,
                    (!is_up).then(|| ServerFault::Unreachable("its lease in etcd has expired".into())),
                ))
            };
            return SERVERS.all(&self.cx.store.snapshot()).filter_map(describe).collect();
        }
        let settled = self.heartbeats.lock().settled_revision();
        // Without a quorum, this server does not know who is registered.
        let is_out = |member: &Member| !self.cx.is_disconnected() && !registered.contains(&member.peer.address.ip());
        let follows = |member: &&Member| {
            member.status.as_ref().is_ok_and(|it| !it.is_disk_full && it.leader.is_some_and(|id| id != member.id))
        };
        let followers = || members.iter().filter(follows);
        let blames_leader = followers().count() > 1 && followers().all(is_out);
        let fault = |member: &Member| match &member.status {
            Err(error) => Some(ServerFault::Unreachable(format!("{}: {error}", member.peer.address))),
            Ok(status) if status.is_disk_full => Some(ServerFault::DiskFull),
            Ok(status) if blames_leader && status.leader == Some(member.id) => Some(ServerFault::UnreachableLeader),
            Ok(status) if status.leader.is_none() || is_out(member) && !blames_leader => {
                Some(ServerFault::Disconnected)
            }
            Ok(status) => {
                (status.revision < settled).then(|| ServerFault::Lagging(self.cx.store.revision() - status.revision))
            }
        };
        members.iter().map(|member| server(&member.peer.name, member.is_voter, fault(member))).collect()
    }
}
