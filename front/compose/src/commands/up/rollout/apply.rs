//! Applies the objects of one service, and restores the previous ones.

use std::time::Duration;

use anyhow::anyhow;
use corten_api::well_known::REPLACED_PODS_ANNOTATION;
use serde_json::{Value, json};

use super::{Applied, Rollout, Until, must_replace, updated_object};
use crate::cluster::{Kind, Watcher, concurrently, pods};
use crate::commands::live::{self, revision};
use crate::commands::up::preflight::needs_recreation;
use crate::commands::up::progress::STOP_TIMEOUT;
use crate::commands::up::{binds, fill, revision};
use crate::json::{annotation, is_terminating, label, name, number};
use crate::translate::{Workload, names};

/// Time for the nodes to begin holding connections, and for the old pod to finish the requests that it has.
const HOLD_DELAY: Duration = Duration::from_millis(80);
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(120);

impl<'a> Rollout<'a> {
    pub(super) async fn apply(&mut self, workload: &'a Workload, until: Until<'_>) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let mut live =
            [Kind::Deployment, Kind::Job].iter().find_map(|kind| self.watcher.get(*kind, &workload.id)).cloned();
        if let Some(target) = self.target {
            fill::fill(cluster, self.manifests, target, workload, live.as_ref()).await?;
        }
        if let Some(old) = live.take_if(|live| must_replace(workload, live)) {
            cluster.delete(&old).await?;
        }
        if !workload.is_stateless && live.as_ref().is_none_or(|live| live["spec"]["replicas"] == 0) {
            // The pods of a deleted or stopped workload may still use the volumes.
            let stuck = cluster.wait_until_stopped(|pod| pods::belongs_to(pod, &workload.id), STOP_TIMEOUT).await?;
            if let Some(pod) = stuck.first() {
                anyhow::bail!("{} cannot start, because {}", workload.id, pods::describe_stuck(pod));
            }
        }
        let is_serving =
            !workload.is_job() && live.as_ref().is_some_and(|live| number(&live["status"]["readyReplicas"]) > 0);
        let is_changed = live.as_ref().is_some_and(|live| revision(live) != workload.revision);
        let mut previous = Vec::new();
        if is_serving && is_changed {
            let mut network = match self.existing {
                Some(existing) => existing.to_vec(),
                None => cluster.list(&live::NETWORK_KINDS).await?,
            };
            network.retain(|object| !live::is_workload(object) && label(object, names::SERVICE) == workload.id);
            previous.extend(live.iter().cloned().chain(network));
        }
        let mut object = updated_object(workload, live.as_ref(), is_serving);
        if self.target.is_some() {
            crate::commands::warn(&binds::prepare(&mut object, live.as_ref()));
        }
        let hold = workload.stops_first.is_some() && !previous.is_empty();
        let may_defer = !hold && matches!(until, Until::Done);
        let deferred = if may_defer { moved_route(workload, &previous) } else { Vec::new() };
        let object = if self.existing.is_some() && !hold {
            let network = concurrently(workload.network.iter().map(|object| self.replace(object)));
            tokio::try_join!(cluster.apply(&object), network)?.0
        } else {
            self.apply_network(workload, hold, &deferred).await?;
            cluster.apply(&object).await?
        };
        let is_restart =
            live.as_ref().is_some_and(|live| revision::hash(revision(live)) == revision::hash(&workload.revision));
        let verb = if is_restart { "restarting" } else { "updating" };
        let action = match (&live, workload.stops_first) {
            (None, _) => "created".to_owned(),
            (_, Some(reason)) if is_changed && is_serving => {
                format!("{verb}; the old version stops first, because {reason}")
            }
            _ if is_changed => verb.to_owned(),
            (Some(live), _) if binds::types(live).ne(binds::types(&object)) => "updating its bind mounts".to_owned(),
            (Some(live), _) if live["spec"]["replicas"] != object["spec"]["replicas"] => {
                format!("scaling to {}", workload.replicas)
            }
            _ if self.unchecked.contains(&workload.name) => {
                "same settings; `--pull always` looks for a newer image".to_owned()
            }
            _ => "unchanged".to_owned(),
        };
        eprintln!("{}: {action}", workload.name);
        self.applied.insert(&workload.name, Applied { object, previous, deferred, is_done: false });
        Ok(())
    }

    pub(super) async fn apply_deferred(&mut self, workload: &Workload) -> anyhow::Result<()> {
        let is_ready = |pod: &Value| annotation(pod, names::REVISION) == workload.revision && pods::is_ready(pod);
        if let Some(applied) = self.applied.get_mut(workload.name.as_str()).filter(|it| !it.deferred.is_empty())
            && (workload.replicas == 0 || self.watcher.objects(Kind::Pod).any(is_ready))
        {
            let objects = std::mem::take(&mut applied.deferred);
            concurrently(objects.iter().map(|object| self.cluster.apply(object))).await?;
        }
        Ok(())
    }

    /// Applies a service's network objects. With `hold`, nodes then keep its new connections for its next pods.
    async fn apply_network(&self, workload: &Workload, hold: bool, deferred: &[Value]) -> anyhow::Result<()> {
        let current = self.watcher.objects(Kind::Pod).filter(|pod| pods::belongs_to(pod, &workload.id));
        let replaced = current.filter(|pod| pods::is_running(pod)).map(name).collect::<Vec<_>>().join(",");
        for object in workload.network.iter().filter(|object| !deferred.contains(object)) {
            let mut object = object.clone();
            if hold && Kind::of(&object) == Kind::Service {
                object["metadata"]["annotations"][REPLACED_PODS_ANNOTATION] = json!(replaced);
            }
            self.replace(&object).await?;
        }
        if hold {
            tokio::time::sleep(HOLD_DELAY).await;
        }
        Ok(())
    }

    /// Applies an object. A Service that cannot be updated is deleted first.
    async fn replace(&self, object: &Value) -> anyhow::Result<()> {
        if Kind::of(object) == Kind::Service
            && self.watcher.get(Kind::Service, name(object)).is_some_and(|live| needs_recreation(live, object))
        {
            self.cluster.delete(object).await?;
        }
        self.cluster.apply(object).await.map(drop)
    }

    /// Restores the services whose update has not finished, and waits until they serve again.
    pub(in crate::commands) async fn roll_back(&mut self) -> anyhow::Result<()> {
        let mut restored = Vec::new();
        for (service, applied) in self.applied.iter().filter(|(_, applied)| !applied.is_done) {
            let Some(deployment) = applied.previous.first() else { continue };
            for old in &applied.previous {
                let mut object = live::portable(old);
                // The failed version may have the volumes that the old one lacks.
                if Kind::of(old) == Kind::Deployment && applied.object["spec"]["strategy"]["type"] == "Recreate" {
                    object["spec"]["strategy"] = json!({"type": "Recreate"});
                }
                self.replace(&object).await?;
            }
            eprintln!("{service}: rolling back to the previous version");
            restored.push((name(deployment).to_owned(), revision(deployment).to_owned()));
        }
        let is_restored = |watcher: &Watcher, (id, revision): &(String, String)| {
            let pods: Vec<&Value> =
                watcher.objects(Kind::Pod).filter(|pod| pods::belongs_to(pod, id) && !is_terminating(pod)).collect();
            pods.iter().all(|pod| annotation(pod, names::REVISION) == revision)
                && pods.iter().any(|pod| pods::is_ready(pod))
        };
        let wait = self.watcher.until(|watcher| Ok(restored.iter().all(|it| is_restored(watcher, it)).then_some(())));
        tokio::time::timeout(ROLLBACK_TIMEOUT, wait).await.map_err(|_| anyhow!("the previous version is not ready"))?
    }
}

/// Returns a service's Ingress with its Service and policy, if that leads to another port than the `previous` one.
fn moved_route(workload: &Workload, previous: &[Value]) -> Vec<Value> {
    let [old, new] = [previous, &workload.network].map(|all| all.iter().find(|it| Kind::of(it) == Kind::Ingress));
    let backend = "/spec/rules/0/http/paths/0/backend";
    let moved = old.zip(new).filter(|(old, new)| old.pointer(backend) != new.pointer(backend));
    workload.network.iter().filter(|object| moved.is_some_and(|(_, new)| name(new) == name(object))).cloned().collect()
}
