//! The services of a project as the cluster has them, for the commands that work without the files.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use corten_api::well_known::{FINISHED_PODS_ANNOTATION, REPLACED_PODS_ANNOTATION};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::json::clean;
use crate::names;
use crate::object::{Kind, Object, pods};
use crate::translate::{Dependency, Manifests, Placement, VolumeGroup, Workload};

/// Annotation of a Deployment or Job with its [`Settings`] as JSON.
pub(super) const SETTINGS: &str = "compose.corten.dev/rollout";
const VERSION: u32 = 1;
/// The kinds of a service's objects besides its workload.
pub(super) const NETWORK_KINDS: [Kind; 3] = [Kind::Service, Kind::Policy, Kind::Ingress];

/// Rollout settings and state, recorded in an annotation of the workload.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Settings {
    version: u32,
    pub(super) replicas: u64,
    strategy: Value,
    is_stateless: bool,
    must_complete: bool,
    restarts: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) may_exit: bool,
    health_timeout_seconds: Option<u64>,
    depends_on: Vec<Dependency>,
    /// The LoadBalancer Services that `stop` has deleted to free their ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) released: Vec<Object>,
}

impl Settings {
    pub(super) fn of(workload: &Workload) -> Self {
        Self {
            version: VERSION,
            replicas: workload.replicas,
            strategy: workload.object.spec_json()["strategy"].clone(),
            is_stateless: workload.is_stateless,
            must_complete: workload.must_complete,
            restarts: workload.restarts,
            may_exit: workload.may_exit,
            health_timeout_seconds: workload.health_timeout.map(|timeout| timeout.as_secs()),
            depends_on: workload.dependencies.clone(),
            released: Vec::new(),
        }
    }

    /// Reads the settings of a Deployment or Job. One from an earlier release has none, and gets defaults.
    pub(super) fn read(object: &Object) -> anyhow::Result<Self> {
        let (spec, replicas) = (object.spec_json(), object.scale());
        let mut settings = match object.annotation(SETTINGS) {
            "" => Self { version: VERSION, replicas: 1, strategy: spec["strategy"].clone(), ..Self::default() },
            text => {
                let settings = serde_json::from_str(text).ok().filter(|settings: &Self| settings.version == VERSION);
                settings.with_context(|| {
                    format!("the annotation {SETTINGS} of {} is invalid or of a later release: run `up`", object.name())
                })?
            }
        };
        // `kubectl scale` may have changed it.
        if replicas > 0 {
            settings.replicas = replicas;
        }
        Ok(settings)
    }

    pub(super) fn write(&self, object: &mut Value) {
        object["metadata"]["annotations"][SETTINGS] = json!(json!(self).to_string());
    }

    /// Returns whether a Deployment or Job is one of the dependencies.
    pub(super) fn depends_on(&self, workload: &Object) -> bool {
        self.depends_on.iter().any(|dependency| pods::is_of(workload, &dependency.name))
    }
}

/// Marks a Job as not part of the current release, whose code or variables it lacks, so that it does not run again.
pub(super) async fn exclude(cluster: &Cluster, job: &Object) -> anyhow::Result<()> {
    cluster.merge(job, &json!({"metadata": {"annotations": {names::ROLLED_BACK: "true"}}})).await
}

/// Returns whether a Job has been [excluded](exclude).
pub(super) fn is_rolled_back(object: &Object) -> bool {
    !object.annotation(names::ROLLED_BACK).is_empty()
}

/// Returns the workloads of the project's release, and their network objects.
pub(super) async fn objects(cluster: &Cluster) -> anyhow::Result<Vec<Object>> {
    let mut objects = cluster.list(&[&Kind::WORKLOADS[..], &NETWORK_KINDS].concat()).await?;
    objects.retain(|object| !object.is_terminating() && !is_rolled_back(object));
    Ok(objects)
}

/// Returns the workload of a service.
pub(super) fn workload_of<'a>(workloads: &'a [Object], service: &str) -> Option<&'a Object> {
    workloads.iter().find(|workload| pods::is_of(workload, service))
}

/// Returns the manifests that run the services of these objects, also those that are stopped.
pub(super) fn manifests(cluster: &Cluster, objects: &[Object]) -> anyhow::Result<Manifests> {
    let workloads = objects.iter().filter(|object| object.is_workload()).map(|object| workload(object, objects));
    let is_shared = |object: &&Object| object.label(names::SERVICE).is_empty() && !object.is_workload();
    Ok(Manifests {
        namespace: cluster.scope.namespace_object()?,
        shared: all_portable(objects.iter().filter(is_shared))?,
        workloads: sort(workloads.collect::<anyhow::Result<_>>()?),
        external: Vec::new(),
        networks: Vec::new(),
        routes: Vec::new(),
        warnings: Vec::new(),
    })
}

fn workload(live: &Object, objects: &[Object]) -> anyhow::Result<Workload> {
    let settings = Settings::read(live)?;
    let id = live.name();
    let object = portable(live)?.edited(|object| {
        let spec = &mut object["spec"];
        if live.kind() == Kind::Job {
            spec["suspend"].take();
        } else if live.kind() == Kind::CronJob {
            spec["suspend"] = json!(false);
        } else {
            (spec["replicas"], spec["strategy"]) = (json!(settings.replicas), settings.strategy.clone());
        }
        *object = clean(object.take());
    })?;
    let own = objects.iter().filter(|other| !other.is_workload() && other.label(names::SERVICE) == id);
    let mut network = all_portable(own)?;
    network.retain(|other| {
        other.kind() != Kind::Service || settings.released.iter().all(|old| old.name() != other.name())
    });
    network.extend(settings.released.into_iter().filter(|released| released.kind() == Kind::Service));
    Ok(Workload {
        name: pods::service(live).to_owned(),
        id: id.to_owned(),
        stops_first: object.recreates().then_some("it must not run twice"),
        object,
        network,
        revision: revision(live).to_owned(),
        replicas: settings.replicas,

        is_stateless: settings.is_stateless,
        must_complete: settings.must_complete,
        restarts: settings.restarts,
        may_exit: settings.may_exit,
        health_timeout: settings.health_timeout_seconds.map(Duration::from_secs),
        dependencies: settings.depends_on,
        fills: Vec::new(),
        volume_group: VolumeGroup { services: Vec::new(), placement: Placement::Anywhere },
        attach: true,
    })
}

/// Puts each workload after its dependencies. Services from different versions of the files may have a cycle, which is cut.
fn sort(mut remaining: Vec<Workload>) -> Vec<Workload> {
    let mut sorted = Vec::new();
    while !remaining.is_empty() {
        let is_remaining = |dependency: &Dependency| remaining.iter().any(|other| other.name == dependency.name);
        let index = remaining.iter().position(|workload| !workload.dependencies.iter().any(is_remaining));
        let mut next = remaining.remove(index.unwrap_or(0));
        next.dependencies.retain(|dependency| remaining.iter().all(|other| other.name != dependency.name));
        sorted.push(next);
    }
    sorted
}

/// Returns an object without the fields that the cluster assigns, so that it can be applied or created again.
pub(super) fn portable(live: &Object) -> anyhow::Result<Object> {
    let kind = live.kind();
    let metadata = &live.json()["metadata"];
    let mut object = json!({
        "apiVersion": kind.api_version(),
        "kind": kind.name(),
        "metadata": {"name": metadata["name"], "labels": metadata["labels"], "annotations": metadata["annotations"]},
        "spec": live.spec_json(),
    });
    for key in ["deployment.kubernetes.io/revision", REPLACED_PODS_ANNOTATION] {
        object["metadata"]["annotations"][key].take();
    }
    let spec = &mut object["spec"];
    if kind == Kind::Job {
        spec["selector"].take();
        for key in ["controller-uid", "job-name", "batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-name"]
        {
            spec["template"]["metadata"]["labels"][key].take();
        }
    } else if kind == Kind::Service && !live.is_headless() {
        for key in ["clusterIP", "clusterIPs"] {
            spec[key].take();
        }
        for port in spec["ports"].as_array_mut().into_iter().flatten() {
            port["nodePort"].take();
        }
    }
    Object::new(clean(object))
}

pub(super) fn all_portable<'a>(live: impl IntoIterator<Item = &'a Object>) -> anyhow::Result<Vec<Object>> {
    live.into_iter().map(portable).collect()
}

/// Returns the revision of a workload, ReplicaSet or pod.
pub(super) fn revision(object: &Object) -> &str {
    object.pod_annotation(names::REVISION)
}

/// Returns whether a Job has ended, or a Deployment has a container that exited for good. `parts` are pods and
/// ReplicaSets.
pub(super) fn has_finished<'a>(workload: &Object, parts: impl IntoIterator<Item = &'a Object>) -> bool {
    if workload.kind() == Kind::Job {
        return workload.condition("Complete").or(workload.condition("Failed")).is_some();
    }
    if workload.kind() == Kind::CronJob {
        return false;
    }
    let mut own = parts.into_iter().filter(|part| pods::belongs_to(part, workload.name()) && !part.is_terminating());
    let has_finished_pods = |set: &Object| {
        set.metadata().annotations.as_ref().is_some_and(|all| all.contains_key(FINISHED_PODS_ANNOTATION))
    };
    own.any(|part| {
        revision(part) == revision(workload)
            && if part.kind() == Kind::Pod { pods::has_finished(part) } else { has_finished_pods(part) }
    })
}

/// Returns whether nothing of a service runs or is about to.
pub(super) fn has_ended(workload: &Object, parts: &[&Object]) -> bool {
    let is_active =
        |part: &&Object| part.kind() == Kind::Pod && pods::belongs_to(part, workload.name()) && !pods::has_ended(part);
    (workload.is_stopped() || has_finished(workload, parts.iter().copied())) && !parts.iter().any(is_active)
}

/// Returns the names of the workloads of the named services. No names select all.
pub(super) fn select(cluster: &Cluster, objects: &[Object], services: &[String]) -> anyhow::Result<BTreeSet<String>> {
    let all = objects.iter().filter(|object| object.is_workload()).map(|object| object.name().to_owned());
    let all: BTreeSet<String> = all.collect();
    if let Some(service) = services.iter().find(|service| !all.contains(&cluster.scope.name(service))) {
        anyhow::bail!("no such service: {service} is not running in project {}", cluster.project);
    }
    Ok(if services.is_empty() { all } else { services.iter().map(|service| cluster.scope.name(service)).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::translate::tests::convert;

    /// Returns the workloads of a file as `up` stores them.
    fn stored(file: &str) -> Vec<Object> {
        let store = |workload: Workload| workload.object.edited(|json| Settings::of(&workload).write(json)).unwrap();
        convert(file).unwrap().workloads.into_iter().map(store).collect()
    }

    #[test]
    fn a_service_starts_with_the_replicas_that_it_had() {
        let object = stored("services: {a: {image: i, scale: 3}}").remove(0);
        for (current, expected) in [(0, 3), (5, 5)] {
            let object = object.edited(|json| json["spec"]["replicas"] = json!(current)).unwrap();
            assert_eq!(workload(&object, &[]).unwrap().object.replicas(), Some(expected));
        }
    }

    #[test]
    fn settings_of_a_later_release_are_refused() {
        let later = Settings { version: VERSION + 1, ..Settings::default() };
        let object = stored("services: {a: {image: i}}")[0].edited(|json| later.write(json)).unwrap();
        assert!(Settings::read(&object).is_err_and(|error| error.to_string().contains("of a later release")));
    }

    #[test]
    fn services_start_after_their_dependencies_and_a_cycle_is_cut() {
        let order = |objects: [Option<&Object>; 2]| {
            let sorted = sort(objects.map(|object| workload(object.unwrap(), &[]).unwrap()).into());
            Vec::from_iter(sorted.iter().map(|workload| format!("{} {}", workload.name, workload.dependencies.len())))
        };
        let old = stored("services: {a: {image: i}, b: {image: i, depends_on: [a]}}");
        let new = stored("services: {a: {image: i, depends_on: [b]}, b: {image: i}}");
        assert_eq!(order([workload_of(&old, "b"), workload_of(&old, "a")]), ["a 0", "b 1"]);
        assert_eq!(order([workload_of(&old, "b"), workload_of(&new, "a")]), ["b 0", "a 1"]);
    }

    #[test]
    fn only_the_current_revision_can_have_finished() {
        let metadata =
            |revision: &str| json!({"labels": {names::SERVICE: "a"}, "annotations": {names::REVISION: revision}});
        let deployment =
            json!({"kind": "Deployment", "metadata": {"name": "a"}, "spec": {"template": {"metadata": metadata("2")}}});
        let pod = |revision, phase: &str, reason: Option<&str>| json!({"kind": "Pod", "metadata": metadata(revision), "status": {"phase": phase, "reason": reason}});
        let set = |revision| {
            let own = json!({"labels": {names::SERVICE: "a"}, "annotations": {FINISHED_PODS_ANNOTATION: "1"}});
            json!({"kind": "ReplicaSet", "metadata": own, "spec": {"template": {"metadata": metadata(revision)}}})
        };
        let [deployment, running] = [deployment, pod("2", "Running", None)].map(|json| Object::new(json).unwrap());
        for (part, expected) in [
            (running.json().clone(), false),
            (pod("2", "Succeeded", None), true),
            (pod("2", "Failed", None), true),
            (pod("2", "Failed", Some("Evicted")), false),
            (pod("1", "Succeeded", None), false),
            (set("2"), true),
            (set("1"), false),
        ] {
            let part = Object::new(part).unwrap();
            assert_eq!(has_finished(&deployment, [&part]), expected, "{part:?}");
            assert_eq!(has_ended(&deployment, &[&part]), expected, "{part:?}");
            assert!(!has_ended(&deployment, &[&part, &running]), "{part:?}");
        }
    }
}
