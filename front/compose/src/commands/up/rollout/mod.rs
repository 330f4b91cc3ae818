//! Applies the services in dependency order, waits for them, and rolls a failed update back.

mod apply;
mod object;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::anyhow;
use corten_api::api::core::v1::Event;
use corten_base::Clock;
use kube::api::{ListParams, LogParams};
use tokio::time::Instant;

use super::preflight::PENDING;
use super::progress::{self, Failure, Progress, View};
use crate::cluster::{Cluster, Watcher};
use crate::object::{Kind, Object, count, pods, text};
use crate::translate::{Condition, Manifests, Target, Workload};
pub(super) use object::{must_replace, updated_object};

/// Time for a quota to notice a stopped pod, and for a controller to try again.
const QUOTA_DELAY: Duration = Duration::from_secs(10);
/// Lines of a failed container's log in the error.
const LOG_LINES: i64 = 10;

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
    pub(super) target: Option<&'a Target>,
    /// The sources of the bind mounts are on this machine, and are created if they are missing.
    pub(super) prepares_binds: bool,
    /// A Job that fails does not stop the services that wait for it.
    pub(in crate::commands) ignores_failed_jobs: bool,
    /// The services whose tag may stand for another image than the one that they run.
    pub(super) unchecked: BTreeSet<String>,
    /// The project's objects, if the workloads are known to need no change of the others.
    pub(in crate::commands) existing: Option<&'a [Object]>,
    watcher: Watcher,
    applied: BTreeMap<&'a str, Applied>,
    /// For each pod, a summary of its state and the time at which that was first seen.
    since: BTreeMap<String, (String, Instant)>,
    started: Instant,
    /// The time from the start until a pod was last seen starting or stopping.
    busy_for: Duration,
}

struct Applied {
    /// The Deployment or Job, as the server returned it.
    object: Object,
    /// The Deployment that was serving before this update, and its Services and policies.
    previous: Vec<Object>,
    /// The objects of a route to another port, which the old pods do not serve. They wait for a new pod.
    deferred: Vec<Object>,
    is_done: bool,
}

impl<'a> Rollout<'a> {
    /// Starts the rollout of manifests that come from the cluster.
    pub(in crate::commands) async fn start(cluster: &'a Cluster, manifests: &'a Manifests) -> anyhow::Result<Self> {
        Ok(Self::new(cluster, manifests, Self::watch(cluster).await?))
    }

    /// Starts the watches that a rollout needs.
    pub(in crate::commands) async fn watch(cluster: &Cluster) -> anyhow::Result<Watcher> {
        Watcher::start(cluster, &[Kind::Pod, Kind::Deployment, Kind::Job, Kind::Service, Kind::Slice]).await
    }

    pub(super) fn new(cluster: &'a Cluster, manifests: &'a Manifests, watcher: Watcher) -> Self {
        Self {
            cluster,
            manifests,
            target: None,
            prepares_binds: false,
            ignores_failed_jobs: false,
            unchecked: BTreeSet::new(),
            existing: None,
            watcher,
            applied: BTreeMap::new(),
            since: BTreeMap::new(),
            started: Instant::now(),
            busy_for: Duration::ZERO,
        }
    }

    /// Like [`Self::run`], but leaves a failed update in place.
    pub(in crate::commands) async fn attempt(
        &mut self,
        until: Until<'_>,
        timeout: Option<Duration>,
    ) -> anyhow::Result<()> {
        let result = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), Box::pin(self.converge(until))).await;
        result.map_err(|_| self.timeout_error(timeout.unwrap_or_default()))?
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
            let is_name = object.kind() == Kind::Service && !object.is_load_balancer();
            if is_name && self.watcher.get(Kind::Service, object.name()).is_none() {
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
                    Until::Done => !self.is_optional(workload) && !self.may_fail(workload),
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
            self.watcher.changed_or_due().await?;
        }
    }

    /// Returns whether a service has been applied in place of a version that was serving.
    fn is_update(&self, workload: &Workload) -> bool {
        self.applied.get(workload.name.as_str()).is_some_and(|applied| !applied.previous.is_empty())
    }

    /// Returns whether a service has dependents, and none of them requires it.
    fn is_optional(&self, workload: &Workload) -> bool {
        let dependencies = self.manifests.workloads.iter().flat_map(|other| &other.dependencies);
        let uses = dependencies.filter(|dependency| dependency.name == workload.name);
        uses.map(|dependency| !dependency.required).reduce(|all, optional| all && optional).unwrap_or(false)
    }

    fn may_fail(&self, workload: &Workload) -> bool {
        self.ignores_failed_jobs && workload.is_job()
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
                (Progress::Failed(failure), _) if dependency.required && !self.may_fail(other) => {
                    let error = self.explain(other, failure).await;
                    return Err(error.context(format!("a dependency of {} failed", workload.name)));
                }
                (Progress::Failed(_), _) if self.may_fail(other) => {}
                (Progress::Failed(failure), _) => {
                    warnings.push(format!("optional dependency {} {}", other.name, failure.reason));
                }
                _ => return Ok(false),
            }
        }
        crate::commands::warn(&warnings);
        Ok(true)
    }

    fn track_pods(&mut self) {
        let mut since = BTreeMap::new();
        for pod in self.watcher.objects(Kind::Pod) {
            let state = format!(
                "{:?} {:?}",
                pods::status(pod).map(|status| status.restart_count),
                [pods::is_running(pod), pods::is_ready(pod), pod.is_terminating()]
            );
            let known = self.since.remove(pod.name()).filter(|(known, _)| *known == state);
            let age = known.as_ref().map_or(Duration::ZERO, |(_, since)| since.elapsed());
            let is_rolling = self.applied.values().any(|it| !it.is_done && pods::belongs_to(pod, it.object.name()));
            if is_rolling && progress::is_in_transition(pod, age) {
                self.busy_for = self.started.elapsed();
            }
            since.insert(pod.name().to_owned(), known.unwrap_or((state, Instant::now())));
        }
        self.since = since;
    }

    fn progress(&self, workload: &Workload) -> Progress {
        let Some(applied) = self.applied.get(workload.name.as_str()) else {
            return Progress::Starting("it waits for its dependencies or volumes".to_owned());
        };
        if workload.is_scheduled() {
            return Progress::Done;
        }
        let is_observed = |live: &&Object| {
            live.uid() == applied.object.uid()
                && (workload.is_job()
                    || count(live.deployment_status().observed_generation)
                        >= count(applied.object.metadata().generation))
        };
        let Some(object) = self.watcher.get(workload.object.kind(), &workload.id).filter(is_observed) else {
            return Progress::Starting("the controller has not seen it yet".to_owned());
        };
        let age = |pod: &Object| self.since.get(pod.name()).map_or(Duration::ZERO, |(_, since)| since.elapsed());
        // The watch may still show the pods of the Job that this one replaces.
        let is_owned = |pod: &Object| {
            !workload.is_job()
                || pod.metadata().owner_references.iter().flatten().any(|owner| owner.uid == object.uid())
        };
        let pods = self.watcher.objects(Kind::Pod).filter(|pod| pods::belongs_to(pod, &workload.id) && is_owned(pod));
        let view = View {
            now: Clock::system().now(),
            // A controller's backoff is at most as long as its failures have lasted.
            awaits_quota: self.started.elapsed() < 2 * self.busy_for + QUOTA_DELAY,
            is_update: !applied.previous.is_empty(),
            object,
            pods: pods.map(|pod| (pod, age(pod))).collect(),
            slices: self.watcher.objects(Kind::Slice).collect(),
        };
        let services = workload.network.iter().filter_map(|service| self.watcher.get(Kind::Service, service.name()));
        match (progress::progress(workload, &view), services.filter_map(|service| service.condition(PENDING)).next()) {
            // Once everything is applied, no other service of the project is about to release the port.
            (Progress::Done, Some(pending))
                if self.applied.len() == self.manifests.workloads.len()
                    && view.pods.iter().all(|(_, age)| age.as_secs() > 5) =>
            {
                Progress::Failed(Failure::new(format!("cannot publish its ports: {}", pending.message)))
            }
            (Progress::Done, Some(pending)) if self.applied.len() == self.manifests.workloads.len() => {
                Progress::Started(pending.message.to_owned())
            }
            (progress, _) => progress,
        }
    }

    fn mark_done(&mut self, workload: &Workload) {
        if let Some(applied) = self.applied.get_mut(workload.name.as_str()).filter(|applied| !applied.is_done) {
            applied.is_done = true;
            let job = self.watcher.get(Kind::Job, &workload.id).filter(|_| workload.is_job());
            let mut own = self.watcher.objects(Kind::Pod).filter(|pod| pods::belongs_to(pod, &workload.id));
            let state = if job.is_some_and(|job| job.condition("Complete").is_some()) {
                "completed"
            } else if workload.is_scheduled() {
                "scheduled"
            } else if workload.may_exit && !own.any(pods::is_running) {
                "exited with code 0"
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
        let events = self.cluster.select(Kind::Event, &params).await.unwrap_or_default();
        if let Some(event) = events.last().and_then(Object::typed::<Event>).filter(|_| failure.is_unhealthy) {
            message += &format!("\n  {}", text(&event.message).trim());
        }
        let params = LogParams { tail_lines: Some(LOG_LINES), limit_bytes: Some(8192), ..LogParams::default() };
        if let Ok(request) = self.cluster.request(Kind::Pod).logs(&pod, &params) {
            let log = self.cluster.api.bytes(request).await.unwrap_or_default();
            message.extend(String::from_utf8_lossy(&log).lines().map(|line| format!("\n  {pod}  | {line}")));
        }
        anyhow!(message)
    }
}
