//! Cluster health data that is not in API objects, for `why`, alerts and metrics.

pub(crate) mod client_certificates;
mod heartbeats;
mod metrics;
mod own;

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use corten_admin_api::backups::{self, Record};
use corten_admin_api::problem::Problem;
use corten_api::Typed;
use corten_api::api::core::v1::{ConfigMap, PersistentVolume};
use corten_api::status::Status;
use corten_apiserver::{Identity, Server};
use corten_backup::ScheduleStatus;
use corten_base::{Clock, Tasks};
use corten_pki::Pki;
use corten_store::{Member, Role, Snapshot, Store};
use corten_why::{Facts, Report, ServerFault, Subject};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::SERVER_RECORDS;
use crate::records::below;
use crate::{ControlPlaneConfig, LiveConfig, alerts, image_copies};
use heartbeats::Heartbeats;

const NODE_LEASES: &str = "/registry/leases/kube-node-lease/";
/// The time that a new or restarted schedule has to start a backup, unless ten intervals are less.
const BACKUP_GRACE: Duration = Duration::from_mins(10);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// One server's view of the cluster's health.
pub struct Health {
    pub(crate) server: Weak<Server>,
    pub(crate) store: Store,
    pub(crate) live: LiveConfig,
    pub(crate) clock: Clock,
    pub(crate) pki: Arc<Pki>,
    /// Reads through another server while this one cannot use the store.
    fallback: kube::Client,
    snapshots: watch::Receiver<ScheduleStatus>,
    heartbeats: Mutex<Heartbeats>,
    /// Since when backups have been scheduled in this process.
    backups_since: Mutex<Option<Instant>>,
    problems: watch::Sender<Vec<Problem>>,
}

impl Health {
    pub(crate) fn start(
        server: &Arc<Server>,
        store: &Store,
        config: &ControlPlaneConfig,
        pki: &Arc<Pki>,
        fallback: kube::Client,
        snapshots: watch::Receiver<ScheduleStatus>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let health = Arc::new(Self {
            server: Arc::downgrade(server),
            store: store.clone(),
            live: config.live.clone(),
            clock: config.clock.clone(),
            pki: Arc::clone(pki),
            fallback,
            snapshots,
            heartbeats: Mutex::default(),
            backups_since: Mutex::default(),
            problems: watch::Sender::default(),
        });
        let weak = Arc::downgrade(&health);
        server.add_metrics(move |out| weak.upgrade().into_iter().for_each(|health| metrics::collect(&health, out)));
        tasks.spawn(
            "health",
            tasks.cancelled().run_until_cancelled_owned(Arc::clone(&health).follow().boxed()).map(drop),
        );
        let record = client_certificates::record(store.clone(), server.certificate_uses());
        tasks.spawn("client-certificates", tasks.cancelled().run_until_cancelled_owned(record.boxed()).map(drop));
        health
    }

    pub(crate) fn name(&self) -> &str {
        &self.live.started().node().name
    }

    /// Examines a subject with the permissions of `user`. Whoever may list the nodes also learns of the cluster itself.
    pub(crate) async fn diagnose(&self, user: Identity, subject: Subject) -> Result<Report, Status> {
        let server = self.server.upgrade().ok_or_else(Status::no_such_path)?;
        let caller = server.caller(user.clone());
        let is_node = matches!(&subject, Subject::One { resource, .. } if resource == "nodes");
        let mut facts = None;
        if (is_node || subject.includes_cluster()) && caller.authorize("list", "", "nodes", "", "").is_ok() {
            let facts = facts.insert(self.facts().await);
            if !is_node && self.is_disconnected() && !self.others_have_quorum(facts).await {
                return Ok(corten_why::without_quorum(facts, self.name()));
            }
            if caller.authorize("get", "", "configmaps", backups::NAMESPACE, backups::NAME).is_err() {
                facts.backups.clear();
            }
            if caller.authorize("list", "certificates.k8s.io", "certificatesigningrequests", "", "").is_err() {
                facts.client_certificates.clear();
                facts.expiring_users.clear();
            }
        }
        let client = kube::Client::new(server.service(user), "default");
        corten_why::diagnose_with(client, subject, facts, self.clock.now()).await
    }

    pub(crate) fn is_disconnected(&self) -> bool {
        *self.store.role().borrow() == Role::Disconnected
    }

    /// Whether there is evidence that the cluster works without this server.
    pub(crate) async fn others_have_quorum(&self, facts: &Facts) -> bool {
        let api = corten_client::Api::<ConfigMap>::namespaced(self.fallback.clone(), backups::NAMESPACE);
        facts.servers.iter().any(|server| server.fault.is_none())
            || matches!(tokio::time::timeout(QUORUM_TIMEOUT, api.get_opt(backups::NAME)).await, Ok(Ok(_)))
    }

    pub(crate) async fn facts(&self) -> Facts {
        let servers = self.servers().await;
        let snapshot = self.store.snapshot();
        let heartbeats = self.heartbeats.lock();
        Facts {
            servers,
            has_external_etcd: self.has_external_etcd(),
            silences: heartbeats.silences(Instant::now()),
            clock_offsets: heartbeats.clock_offsets(),
            ca_rotation: crate::config::ca_rotation::unfinished(&snapshot),
            upgrade: crate::maintenance::problem(&snapshot, self.store.epoch(), self.clock.now()),
            backups: self.backup_problems(&snapshot),
            client_certificates: client_certificates::expiring(&snapshot, self.clock.now()),
            expiring_users: corten_apiserver::expiring_users(&snapshot, self.clock.now()),
            single_images: image_copies::single_copies(&snapshot),
            alert_targets: alerts::read_ledger(&snapshot).0.statuses(&alerts::settings(self).targets),
        }
    }

    pub(crate) fn has_external_etcd(&self) -> bool {
        self.live.started().options.uses_external_etcd()
    }

    /// Returns the addresses of the servers that can use the store.
    pub(crate) fn registered(&self) -> Vec<IpAddr> {
        match self.server.upgrade().filter(|_| !self.is_disconnected()) {
            Some(server) if self.store.is_shared() => server.servers(),
            Some(_) => vec![self.live.started().node().ip],
            None => Vec::new(),
        }
    }

    pub(crate) async fn servers(&self) -> Vec<corten_why::Server> {
        let server = |name: &str, is_voter, fault| corten_why::Server { name: name.to_owned(), is_voter, fault };
        if !self.store.is_shared() {
            let is_full = matches!(self.store.check_disk().await, Err(corten_store::StoreError::NoSpace));
            return vec![server(self.name(), true, is_full.then_some(ServerFault::DiskFull))];
        }
        let members = self.store.members().await;
        let registered = self.registered();
        if self.has_external_etcd() {
            let describe = |(name, entry): (&str, &corten_store::Entry)| {
                let record: serde_json::Value = serde_json::from_slice(&entry.value).ok()?;
                let is_up = registered.contains(&record["address"].as_str()?.parse().ok()?);
                Some(server(
                    name,
                    true,
                    (!is_up).then(|| ServerFault::Unreachable("its lease in etcd has expired".into())),
                ))
            };
            return below(&self.store.snapshot(), SERVER_RECORDS).filter_map(describe).collect();
        }
        let settled = self.heartbeats.lock().settled_revision();
        // Without a quorum, this server does not know who is registered.
        let is_out = |member: &Member| !self.is_disconnected() && !registered.contains(&member.peer.address.ip());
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
                (status.revision < settled).then(|| ServerFault::Lagging(self.store.revision() - status.revision))
            }
        };
        members.iter().map(|member| server(&member.peer.name, member.is_voter, fault(member))).collect()
    }

    fn backup_problems(&self, snapshot: &Snapshot) -> Vec<Problem> {
        if self.live.started().options.passive {
            return vec![backups::passive_copy()];
        }
        let record = backup_record(snapshot);
        let volumes = below(snapshot, "/registry/persistentvolumes/");
        let volumes = volumes.filter_map(|(_, entry)| PersistentVolume::from_json(&entry.value).ok());
        let mut problems = record.problems(&volumes.filter_map(backups::local_claim).collect(), self.clock.now());
        let interval = self.live.current().options.backup_interval;
        let grace = BACKUP_GRACE.min(interval.saturating_mul(10));
        if !interval.is_zero() && self.backups_since.lock().is_some_and(|since| since.elapsed() > grace) {
            problems.extend(record.overdue(interval, self.clock.now()));
        }
        if problems.is_empty() {
            problems.extend(record.missing());
        }
        problems
    }

    /// Follows the nodes' heartbeats. That of this server's own node also paces its checks.
    async fn follow(self: Arc<Self>) {
        loop {
            let Ok(mut watch) = self.store.watch(NODE_LEASES.into(), self.store.revision()) else {
                tokio::task::yield_now().await;
                continue;
            };
            self.heartbeats
                .lock()
                .expect(below(&self.store.snapshot(), NODE_LEASES).map(|(node, _)| node), Instant::now());
            while let Ok(events) = watch.next().await {
                for event in events.iter() {
                    let node = String::from_utf8_lossy(&event.key[NODE_LEASES.len()..]);
                    self.heartbeats.lock().record(&node, event, self.clock.now(), Instant::now());
                    if node == self.name() {
                        self.check().await;
                    }
                }
            }
        }
    }

    async fn check(&self) {
        if self.store.status().is_disk_full {
            // This notices freed space.
            let _ = self.store.check_disk().await;
        }
        self.problems();
        let options = &self.live.current().options;
        let mut since = self.backups_since.lock();
        *since = since
            .or(Some(Instant::now()))
            .filter(|_| options.backup_repository.is_some() && !options.backup_interval.is_zero());
    }
}

fn backup_record(snapshot: &Snapshot) -> Record {
    let entry = snapshot.get(format!("/registry/configmaps/{}/{}", backups::NAMESPACE, backups::NAME).as_bytes());
    Record::of(entry.and_then(|entry| ConfigMap::from_json(&entry.value).ok()).as_ref())
}
