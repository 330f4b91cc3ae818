//! Applies the services in dependency order, waits for them, and rolls a failed update back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::anyhow;
use corten_api::well_known::REPLACED_PODS_ANNOTATION;
use corten_base::Clock;
use kube::api::{ListParams, LogParams};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::preflight::{PENDING, needs_recreation};
use super::progress::{self, Failure, Progress, STOP_TIMEOUT, View};
use super::{binds, revision};
use crate::cluster::{Cluster, Kind, RECHECK, Watcher, concurrently, pods};
use crate::commands::live::{self, Settings, revision};
use crate::json::{annotation, clean, condition, is_terminating, label, name, number, text};
use crate::translate::{Condition, Manifests, Target, Workload, availability, names};

/// How long a new pod must be ready before an old one stops, so that one that crashes at once replaces nothing.
const MIN_READY_SECONDS: u64 = 2;
/// How long a new pod gets no traffic during an update if nothing tells when it is ready.
const WARM_UP_SECONDS: u64 = 3;
/// Time for the nodes to begin holding connections, and for the old pod to finish the requests that it has.
const HOLD_DELAY: Duration = Duration::from_millis(80);
/// Lines of a failed container's log in the error.
const LOG_LINES: i64 = 10;
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(120);

/// The point at which a rollout returns.
#[derive(Clone, Copy)]
pub(in crate::commands) enum Until<'a> {
    /// All services are applied.
    Applied,
    /// Their containers have started, and have replaced those that were serving.
    Started,
    /// They are running and healthy, or have completed.
    Done,
    /// They are applied, and meet the conditions of this service, which is not one of them.
    Unblocked(&'a Workload),
}

pub(in crate::commands) struct Rollout<'a> {
    cluster: &'a Cluster,
    manifests: &'a Manifests,
    /// `None` if the manifests come from the cluster, so that their volumes and directories exist.
    target: Option<&'a Target>,
    /// The services whose tag may stand for another image than the one that they run.
    pub(super) unchecked: BTreeSet<String>,
    /// The project's objects, if the workloads are known to need no change of the others.
    pub(in crate::commands) existing: Option<&'a [Value]>,
    watcher: Watcher,
    applied: BTreeMap<&'a str, Applied>,
    /// For each pod, a summary of its state and the time at which that was first seen.
    since: BTreeMap<String, (String, Instant)>,
}

struct Applied {
    /// The Deployment or Job, as the server returned it.
    object: Value,
    /// The Deployment that was serving before this update, and its Services and policies.
    previous: Vec<Value>,
    /// The objects of a route to another port, which the old pods do not serve. They wait for a new pod.
    deferred: Vec<Value>,
    is_done: bool,
}

impl<'a> Rollout<'a> {
    pub(in crate::commands) async fn start(
        cluster: &'a Cluster,
        manifests: &'a Manifests,
        target: Option<&'a Target>,
    ) -> anyhow::Result<Self> {
        Ok(Self::new(cluster, manifests, target, Self::watch(cluster).await?))
    }

    /// Starts the watches that a rollout needs.
    pub(in crate::commands) async fn watch(cluster: &Cluster) -> anyhow::Result<Watcher> {
        Watcher::start(cluster, &[Kind::Pod, Kind::Deployment, Kind::Job, Kind::Service, Kind::Slice]).await
    }

    pub(super) fn new(
        cluster: &'a Cluster,
        manifests: &'a Manifests,
        target: Option<&'a Target>,
        watcher: Watcher,
    ) -> Self {
        Self {
            cluster,
            manifests,
            target,
            unchecked: BTreeSet::new(),
            existing: None,
            watcher,
            applied: BTreeMap::new(),
            since: BTreeMap::new(),
        }
    }

    /// Like [`Self::run`], but leaves a failed update in place.
    pub(in crate::commands) async fn attempt(
        &mut self,
        until: Until<'_>,
        timeout: Option<Duration>,
    ) -> anyhow::Result<()> {
        match tokio::time::timeout(timeout.unwrap_or(Duration::MAX), Box::pin(self.converge(until))).await {
            Ok(result) => result,
            Err(_) => Err(self.timeout_error(timeout.unwrap_or_default())),
        }
    }

    pub(in crate::commands) async fn run(mut self, until: Until<'_>, timeout: Option<Duration>) -> anyhow::Result<()> {
        let result = self.attempt(until, timeout).await;
        if result.is_err()
            && let Err(error) = self.roll_back().await
        {
            eprintln!("warning: cannot roll back: {error:#}");
        }
        result
    }

    async fn converge(&mut self, until: Until<'_>) -> anyhow::Result<()> {
        let workloads = &self.manifests.workloads;
        // A container may look up any other service when it starts. Published ports may have to be released first.
        for object in workloads.iter().flat_map(|workload| &workload.network) {
            let is_name = Kind::of(object) == Kind::Service && object["spec"]["type"] != "LoadBalancer";
            if is_name && self.watcher.get(Kind::Service, name(object)).is_none() {
                self.cluster.apply(object).await?;
            }
        }
        loop {
            self.track_pods();
            for workload in workloads {
                if !self.applied.contains_key(workload.name.as_str()) && self.is_unblocked(workload).await? {
                    self.apply(workload, until).await?;
                }
                self.apply_deferred(workload).await?;
                let is_fatal = |failure: &Failure| match until {
                    Until::Done => !self.is_optional(workload),
                    Until::Started => failure.pod.is_none() || self.is_update(workload),
                    Until::Applied | Until::Unblocked(_) => false,
                };
                match self.progress(workload) {
                    Progress::Done => self.mark_done(workload),
                    Progress::Failed(failure) if is_fatal(&failure) => {
                        return Err(self.explain(workload, failure).await);
                    }
                    _ => {}
                }
            }
            let is_settled = |workload: &Workload| match (self.progress(workload), until) {
                (Progress::Done | Progress::Failed(_), _) | (_, Until::Applied | Until::Unblocked(_)) => true,
                (Progress::Started(_), Until::Started) => !self.is_update(workload),
                _ => false,
            };
            if self.applied.len() == workloads.len() && workloads.iter().all(is_settled) {
                match until {
                    Until::Unblocked(workload) if !self.is_unblocked(workload).await? => {}
                    _ => return Ok(()),
                }
            }
            tokio::time::timeout(RECHECK, self.watcher.changed()).await.unwrap_or(Ok(()))?;
        }
    }

    /// Returns whether a service has been applied in place of a version that was serving.
    fn is_update(&self, workload: &Workload) -> bool {
        self.applied.get(workload.name.as_str()).is_some_and(|applied| !applied.previous.is_empty())
    }

    /// Returns whether a service has dependents, and none of them requires it.
    fn is_optional(&self, workload: &Workload) -> bool {
        let uses = self
            .manifests
            .workloads
            .iter()
            .flat_map(|other| &other.dependencies)
            .filter(|dependency| dependency.name == workload.name);
        uses.map(|dependency| !dependency.required).reduce(|all, optional| all && optional).unwrap_or(false)
    }

    /// Returns whether the conditions of `depends_on` are met.
    async fn is_unblocked(&self, workload: &Workload) -> anyhow::Result<bool> {
        let mut warnings = Vec::new();
        for dependency in &workload.dependencies {
            let Some(other) = self.manifests.workloads.iter().find(|other| other.name == dependency.name) else {
                continue;
            };
            match (self.progress(other), dependency.condition) {
                (Progress::Done, _)
                | (Progress::Started(_) | Progress::Failed(Failure { pod: Some(_), .. }), Condition::Started) => {}
                (Progress::Failed(failure), _) if dependency.required => {
                    return Err(self
                        .explain(other, failure)
                        .await
                        .context(format!("a dependency of {} failed", workload.name)));
                }
                (Progress::Failed(failure), _) => {
                    warnings.push(format!("optional dependency {} {}", other.name, failure.reason));
                }
                _ => return Ok(false),
            }
        }
        crate::commands::warn(&warnings);
        Ok(true)
    }

    async fn apply(&mut self, workload: &'a Workload, until: Until<'_>) -> anyhow::Result<()> {
        let cluster = self.cluster;
        let mut live =
            [Kind::Deployment, Kind::Job].iter().find_map(|kind| self.watcher.get(*kind, &workload.id)).cloned();
        if let Some(target) = self.target {
            super::fill::fill(cluster, self.manifests, target, workload, live.as_ref()).await?;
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

    async fn apply_deferred(&mut self, workload: &Workload) -> anyhow::Result<()> {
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
        let own = self.watcher.objects(Kind::Pod).filter(|pod| pods::belongs_to(pod, &workload.id));
        let replaced = own.filter(|pod| pods::is_running(pod)).map(name).collect::<Vec<_>>().join(",");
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

    fn track_pods(&mut self) {
        let mut since = BTreeMap::new();
        for pod in self.watcher.objects(Kind::Pod) {
            let state = format!(
                "{} {:?}",
                pods::status(pod)["restartCount"],
                [pods::is_running(pod), pods::is_ready(pod), is_terminating(pod)]
            );
            let known = self.since.remove(name(pod)).filter(|(known, _)| *known == state);
            since.insert(name(pod).to_owned(), known.unwrap_or((state, Instant::now())));
        }
        self.since = since;
    }

    fn progress(&self, workload: &Workload) -> Progress {
        let Some(applied) = self.applied.get(workload.name.as_str()) else {
            return Progress::Starting("it waits for its dependencies or volumes".to_owned());
        };
        let is_observed = |live: &&Value| {
            live["metadata"]["uid"] == applied.object["metadata"]["uid"]
                && (workload.is_job()
                    || number(&live["status"]["observedGeneration"])
                        >= number(&applied.object["metadata"]["generation"]))
        };
        let Some(object) = self.watcher.get(Kind::of(&workload.object), &workload.id).filter(is_observed) else {
            return Progress::Starting("the controller has not seen it yet".to_owned());
        };
        let age = |pod: &Value| self.since.get(name(pod)).map_or(Duration::ZERO, |(_, since)| since.elapsed());
        // The watch may still show the pods of the Job that this one replaces.
        let is_owned = |pod: &Value| {
            !workload.is_job() || pod["metadata"]["ownerReferences"][0]["uid"] == object["metadata"]["uid"]
        };
        let pods = self.watcher.objects(Kind::Pod).filter(|pod| pods::belongs_to(pod, &workload.id) && is_owned(pod));
        let view = View {
            now: Clock::system().now(),
            is_update: !applied.previous.is_empty(),
            object,
            pods: pods.map(|pod| (pod, age(pod))).collect(),
            slices: self.watcher.objects(Kind::Slice).collect(),
        };
        let services = workload.network.iter().filter_map(|service| self.watcher.get(Kind::Service, name(service)));
        match (progress::progress(workload, &view), services.filter_map(|service| condition(service, PENDING)).next()) {
            // Once everything is applied, no other service of the project is about to release the port.
            (Progress::Done, Some(pending))
                if self.applied.len() == self.manifests.workloads.len()
                    && view.pods.iter().all(|(_, age)| age.as_secs() > 5) =>
            {
                Progress::Failed(Failure {
                    reason: format!("cannot publish its ports: {}", text(&pending["message"])),
                    pod: None,
                })
            }
            (Progress::Done, Some(pending)) if self.applied.len() == self.manifests.workloads.len() => {
                Progress::Started(text(&pending["message"]).to_owned())
            }
            (progress, _) => progress,
        }
    }

    fn mark_done(&mut self, workload: &Workload) {
        if let Some(applied) = self.applied.get_mut(workload.name.as_str()).filter(|applied| !applied.is_done) {
            applied.is_done = true;
            let job = self.watcher.get(Kind::Job, &workload.id).filter(|_| workload.is_job());
            let state = if job.is_some_and(|job| condition(job, "Complete").is_some()) {
                "completed"
            } else {
                workload.health_timeout.map_or("running", |_| "healthy")
            };
            eprintln!("{}: {}", workload.name, if workload.replicas == 0 { "stopped" } else { state });
        }
    }

    fn timeout_error(&self, timeout: Duration) -> anyhow::Error {
        let describe = |workload: &Workload| match self.progress(workload) {
            Progress::Done => None,
            Progress::Starting(reason) | Progress::Started(reason) | Progress::Failed(Failure { reason, .. }) => {
                Some(format!("\n  {}: {reason}", workload.name))
            }
        };
        anyhow!(
            "not ready after {} s:{}",
            timeout.as_secs(),
            self.manifests.workloads.iter().filter_map(describe).collect::<String>()
        )
    }

    /// Returns the error for a failure, with the last probe result and the end of the log where they can be read.
    async fn explain(&self, workload: &Workload, failure: Failure) -> anyhow::Error {
        let mut message = format!("{} {}", workload.name, failure.reason);
        let Some(pod) = failure.pod else { return anyhow!(message) };
        let params = ListParams::default().fields(&format!("involvedObject.name={pod},reason=Unhealthy"));
        let events =
            self.cluster.search(Kind::Event, Some(&self.cluster.namespace), &params).await.unwrap_or_default().0;
        if let Some(event) = events.last().filter(|_| failure.reason.starts_with("is unhealthy")) {
            message += &format!("\n  {}", text(&event["message"]).trim());
        }
        let params = LogParams { tail_lines: Some(LOG_LINES), limit_bytes: Some(8192), ..LogParams::default() };
        if let Ok(request) = self.cluster.request(Kind::Pod).logs(&pod, &params) {
            let log = self.cluster.client.request_text(request).await.unwrap_or_default();
            message.extend(log.lines().map(|line| format!("\n  {pod}  | {line}")));
        }
        anyhow!(message)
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
        let wait = async {
            while !restored.iter().all(|service| is_restored(&self.watcher, service)) {
                self.watcher.changed().await?;
            }
            Ok(())
        };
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

/// Returns whether the live workload must be deleted first. As under Compose, `up` runs a finished Job again.
pub(super) fn must_replace(workload: &Workload, live: &Value) -> bool {
    let has_ended = live::has_finished(live, []);
    let is_resized = number(&live["spec"]["completions"]) != workload.replicas;
    Kind::of(live) != Kind::of(&workload.object)
        || (workload.is_job() && (has_ended || is_resized || revision(live) != workload.revision))
}

/// Returns a workload's object with the settings that depend on the live one.
pub(super) fn updated_object(workload: &Workload, live: Option<&Value>, is_serving: bool) -> Value {
    let mut object = workload.object.clone();
    Settings::of(workload).write(&mut object);
    let spec = &mut object["spec"];
    spec["template"]["metadata"]["annotations"][names::REVISION] = json!(workload.revision);
    let Some(live) = live.filter(|_| !workload.is_job()) else { return object };
    let is_changed = revision(live) != workload.revision;
    if !is_changed {
        availability::keep(&live["spec"]["template"], &mut spec["template"]);
    } else if !is_serving {
        // The broken pods need not stay until the new ones are ready. Recreate also waits for those of a dead node.
        spec["strategy"] = match workload.is_stateless {
            true => json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": "100%"}}),
            false => json!({"type": "Recreate"}),
        };
    }
    let is_rolling = is_serving && workload.stops_first.is_none();
    if spec["minReadySeconds"].is_null() && is_rolling {
        spec["minReadySeconds"] =
            if is_changed { json!(MIN_READY_SECONDS) } else { live["spec"]["minReadySeconds"].clone() };
    }
    let container = &mut spec["template"]["spec"]["containers"][0];
    if container["readinessProbe"].is_null()
        && container["startupProbe"].is_null()
        && container["lifecycle"]["postStart"].is_null()
    {
        container["lifecycle"]["postStart"] = match is_changed {
            true => json!(is_rolling.then(|| json!({"sleep": {"seconds": WARM_UP_SECONDS}}))),
            false => live["spec"]["template"]["spec"]["containers"][0]["lifecycle"]["postStart"].clone(),
        };
    }
    clean(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::translate::tests::convert;

    #[test]
    fn a_service_of_an_earlier_release_gets_new_settings_only_with_a_change() {
        let manifests = convert("services: {a: {image: i, ports: ['80:80']}}").expect("valid");
        let workload = &manifests.workloads[0];
        let current = updated_object(workload, None, false);
        let mut earlier = current.clone();
        availability::keep(&Value::Null, &mut earlier["spec"]["template"]);
        let mut earlier = clean(earlier);
        assert_ne!(earlier, current);
        // The revision does not cover the settings.
        let mut unlabelled = earlier["spec"]["template"].clone();
        unlabelled["metadata"]["annotations"][names::REVISION].take();
        assert_eq!(names::hash(clean(unlabelled).to_string().as_bytes()), workload.revision);
        for live in [&earlier, &current] {
            assert_eq!(updated_object(workload, Some(live), true), *live);
        }
        earlier["spec"]["template"]["metadata"]["annotations"][names::REVISION] = json!("other");
        assert_eq!(updated_object(workload, Some(&earlier), true)["spec"]["template"], current["spec"]["template"]);
    }
}
