//! Applies the objects of one service, and restores the previous ones.

use std::time::Duration;

use anyhow::anyhow;
use corten_api::api::networking::v1::IngressBackend;
use corten_api::well_known::REPLACED_PODS_ANNOTATION;
use serde_json::json;

use super::{Applied, Rollout, Until, must_replace, updated_object};
use crate::cluster::{Watcher, concurrently};
use crate::commands::live::{self, revision};
use crate::commands::up::preflight::needs_recreation;
use crate::commands::up::progress::STOP_TIMEOUT;
use crate::commands::up::{binds, fill, revision};
use crate::names;
use crate::object::{Kind, Object, count, pods};
use crate::translate::Workload;

/// Time for the nodes to begin holding connections, and for the old pod to finish the requests that it has.
const HOLD_DELAY: Duration = Duration::from_millis(80);
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(120);

impl<'a> Rollout<'a> {
    pub(super) async fn apply(&mut self, workload: &'a Workload, until: Until<'_>) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let mut live =
            [Kind::Deployment, Kind::Job].iter().find_map(|kind| self.watcher.get(*kind, &workload.id)).cloned();
        if live.is_none() {
            live = cluster.list(&[Kind::CronJob]).await?.into_iter().find(|old| old.name() == workload.id);
        }
        if let Some(target) = self.target {
            fill::fill(cluster, self.manifests, target, workload, live.as_ref()).await?;
        }
        if let Some(old) = live.take_if(|live| must_replace(workload, live)) {
            cluster.delete(&old).await?;
        }
        if !workload.is_stateless
            && !workload.is_scheduled()
            && live.as_ref().is_none_or(|live| live.replicas() == Some(0))
        {
            // The pods of a deleted or stopped workload may still use the volumes.
            let stuck = cluster.wait_until_stopped(|pod| pods::belongs_to(pod, &workload.id), STOP_TIMEOUT).await?;
            if let Some(pod) = stuck.first() {
                anyhow::bail!("{} cannot start, because {}", workload.id, pods::describe_stuck(pod));
            }
        }
        let is_serving =
            !workload.is_job() && live.as_ref().is_some_and(|live| count(live.deployment_status().ready_replicas) > 0);
        let is_changed = live.as_ref().is_some_and(|live| revision(live) != workload.revision);
        let mut previous = Vec::new();
        if is_serving && is_changed {
            let mut network = match self.existing {
                Some(existing) => existing.to_vec(),
                None => cluster.list(&live::NETWORK_KINDS).await?,
            };
            network.retain(|object| !object.is_workload() && object.label(names::SERVICE) == workload.id);
            previous.extend(live.iter().cloned().chain(network));
        }
        let mut object = updated_object(workload, live.as_ref(), is_serving)?;
        if self.prepares_binds {
            crate::commands::warn(&binds::prepare(&mut object, live.as_ref())?);
        }
        let hold = workload.stops_first.is_some() && !previous.is_empty();
        let may_defer = !hold && matches!(until, Until::Done);
        let deferred = if may_defer { moved_route(workload, &previous) } else { Vec::new() };
        let object = if self.existing.is_some() && !hold {
            let network = concurrently(workload.network.iter().map(|object| self.replace(object)));
            tokio::try_join!(cluster.apply(&object), network)?.0
        } else {
            let network = workload.network.iter().filter(|object| !deferred.contains(object));
            self.apply_network(&workload.id, network, hold).await?;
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
            (Some(live), _) if live.replicas() != object.replicas() => {
                format!("scaling to {}", workload.replicas)
            }
            (Some(live), _) if live.schedule().map(|it| &it.schedule) != object.schedule().map(|it| &it.schedule) => {
                "changing its schedule".to_owned()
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
        let is_ready = |pod: &Object| pod.annotation(names::REVISION) == workload.revision && pods::is_ready(pod);
        if let Some(applied) = self.applied.get_mut(workload.name.as_str()).filter(|it| !it.deferred.is_empty())
            && (workload.replicas == 0 || self.watcher.objects(Kind::Pod).any(is_ready))
        {
            let objects = std::mem::take(&mut applied.deferred);
            concurrently(objects.iter().map(|object| self.cluster.apply(object))).await?;
        }
        Ok(())
    }

    /// Applies a service's network objects. With `hold`, nodes then keep its new connections for its next pods.
    async fn apply_network(&self, id: &str, objects: impl Iterator<Item = &Object>, hold: bool) -> anyhow::Result<()> {
        let current = self.watcher.objects(Kind::Pod).filter(|pod| pods::belongs_to(pod, id));
        let replaced = current.filter(|pod| !pods::has_ended(pod)).map(Object::name).collect::<Vec<_>>().join(",");
        let (services, others): (Vec<&Object>, Vec<&Object>) = objects.partition(|it| it.kind() == Kind::Service);
        let apply_service = async |service: &Object| match hold {
            true => self.replace(&service.annotated(REPLACED_PODS_ANNOTATION, &replaced)?).await,
            false => self.replace(service).await,
        };
        // An Ingress needs its Service first.
        concurrently(services.into_iter().map(apply_service)).await?;
        concurrently(others.into_iter().map(|object| self.replace(object))).await?;
        if hold {
            tokio::time::sleep(HOLD_DELAY).await;
        }
        Ok(())
    }

    /// Applies an object. A Service that cannot be updated is deleted first.
    async fn replace(&self, object: &Object) -> anyhow::Result<()> {
        if object.kind() == Kind::Service
            && self.watcher.get(Kind::Service, object.name()).is_some_and(|live| needs_recreation(live, object))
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
            let mut object = live::portable(deployment)?;
            // The failed version may have the volumes that the old one lacks.
            if applied.object.recreates() {
                object = object.edited(|json| json["spec"]["strategy"] = json!({"type": "Recreate"}))?;
            }
            let network = live::all_portable(&applied.previous[1..])?;
            self.apply_network(deployment.name(), network.iter(), object.recreates()).await?;
            self.replace(&object).await?;
            eprintln!("{service}: rolling back to the previous version");
            restored.push((deployment.name().to_owned(), revision(deployment).to_owned()));
        }
        let is_restored = |watcher: &Watcher, (id, revision): &(String, String)| {
            let pods: Vec<&Object> =
                watcher.objects(Kind::Pod).filter(|pod| pods::belongs_to(pod, id) && !pod.is_terminating()).collect();
            pods.iter().all(|pod| pod.annotation(names::REVISION) == revision)
                && pods.iter().any(|pod| pods::is_ready(pod))
        };
        let wait = self.watcher.until(|watcher| Ok(restored.iter().all(|it| is_restored(watcher, it)).then_some(())));
        tokio::time::timeout(ROLLBACK_TIMEOUT, wait).await.map_err(|_| anyhow!("the previous version is not ready"))?
    }
}

/// Returns a service's Ingress with its Service and policy, if that leads to another port than the `previous` one.
fn moved_route(workload: &Workload, previous: &[Object]) -> Vec<Object> {
    fn backend(ingress: &Object) -> Option<&IngressBackend> {
        Some(&ingress.ingress_rules().next()?.http.as_ref()?.paths.first()?.backend)
    }
    let [old, new] = [previous, &workload.network].map(|all| all.iter().find(|it| it.kind() == Kind::Ingress));

    let moved = old.zip(new).filter(|(old, new)| backend(old) != backend(new));
    let name = moved.map(|(_, new)| new.name());
    workload.network.iter().filter(|object| Some(object.name()) == name).cloned().collect()
}
