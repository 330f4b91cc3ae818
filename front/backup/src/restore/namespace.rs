//! Chooses and prepares the objects that return to a namespace.

use corten_api::compose::APPLICATION_LABEL;
use corten_api::well_known::{COMPOSE_PROJECT_LABEL, FINISHED_PODS_ANNOTATION};
use corten_cli::portable;
use serde_json::{Value, json};

use super::previews;
use crate::json::{self, annotation, controller, name};
use crate::views::{Object, Pod, Reference, Secret, Service, Workload};

/// The fields that only a Service with an external address may have.
const EXTERNAL_FIELDS: [&str; 7] = [
    "allocateLoadBalancerNodePorts",
    "externalIPs",
    "externalTrafficPolicy",
    "healthCheckNodePort",
    "loadBalancerClass",
    "loadBalancerIP",
    "loadBalancerSourceRanges",
];
/// Where an object may have a pod's spec.
const POD_SPECS: [&str; 3] = ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"];

/// An object to create or update.
pub(super) struct Prepared {
    pub(super) object: Value,
    /// Its UID in the backup.
    pub(super) uid: String,
    /// Its owner references in the backup.
    pub(super) owners: Vec<Value>,
}

/// Prepares the objects of one namespace, other than claims, for the namespace `to`. Also returns what it leaves out of
/// a copy, because that would disturb the original.
pub(super) fn prepare(objects: &[Value], from: &str, to: &str) -> (Vec<Prepared>, Vec<String>) {
    let mut prepared = Vec::new();
    let mut notes = Vec::new();
    for object in objects.iter().filter(|object| !is_derived(object, objects)) {
        match conflict(object).filter(|_| from != to) {
            _ if json::kind(object) == "VolumeSnapshot"
                && Object(object).api_version().starts_with("snapshot.storage.k8s.io/") =>
            {
                notes.push(format!("VolumeSnapshot {}: a new one would have other data", name(object)));
            }
            Some(why) => notes.push(format!("{} {}: {why}", json::kind(object), name(object))),
            None => {
                let mut new = Prepared::new(object, from, to);
                if let Some(replicas) = unfinished_replicas(object, objects) {
                    Workload::set_replicas(&mut new.object, Some(replicas));
                }
                if from != to && unpublish(&mut new.object) {
                    notes.push(format!(
                        "the public ports of {} {}: the original needs them",
                        json::kind(object),
                        name(object)
                    ));
                }
                prepared.push(new);
            }
        }
    }
    prepared.sort_by_key(|prepared| portable::creation_order(&prepared.object));
    (prepared, notes)
}

impl Prepared {
    pub(super) fn new(saved: &Value, from: &str, to: &str) -> Self {
        let mut object = saved.clone();
        json::renew(&mut object);
        object["metadata"]["namespace"] = json!(to);
        rename_project(&mut object, from, to);
        portable::release(&mut object);
        if json::kind(saved) == "RoleBinding" {
            let subjects = object.get_mut("subjects").and_then(Value::as_array_mut).into_iter().flatten();
            subjects
                .filter(|subject| Reference(subject).namespace() == from)
                .for_each(|subject| Reference::set_namespace(subject, to));
        }
        let owners = Object(saved).owners().iter().map(|owner| owner.0.clone()).collect();
        Self { object, uid: Object(saved).uid().to_owned(), owners }
    }

    /// Whether the existing object would change. Pods and Jobs cannot, and stay.
    pub(super) fn differs(&self, current: &Value) -> bool {
        let to = json::namespace(current);
        !matches!(json::kind(current), "Pod" | "Job")
            && comparable(&Self::new(current, to, to).object) != comparable(&self.object)
    }

    /// Gives an existing object the saved content.
    pub(super) fn apply_to(&self, current: &mut Value) {
        let mut metadata = current["metadata"].take();
        for field in ["labels", "annotations"] {
            metadata[field] = self.object["metadata"][field].clone();
        }
        *current = self.object.clone();
        current["metadata"] = metadata;
    }
}

/// Makes the labels and selectors of a compose project name another one.
pub(super) fn rename_project(value: &mut Value, from: &str, to: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename_project(item, from, to)),
        Value::Object(fields) => {
            for label in [COMPOSE_PROJECT_LABEL, APPLICATION_LABEL] {
                if let Some(project) = fields.get_mut(label).filter(|project| *project == from) {
                    *project = json!(to);
                }
            }
            fields.values_mut().for_each(|field| rename_project(field, from, to));
        }
        _ => {}
    }
}

/// Removes the ports that an object has outside the cluster's network. Returns whether it had any.
fn unpublish(object: &mut Value) -> bool {
    let before = object.clone();
    let remove_from_ports = |owner: &mut Value, fields: &[&str]| {
        let ports = owner.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten();
        ports.for_each(|port| json::remove(port, "", fields));
    };
    if json::kind(object) == "Service" {
        if matches!(Service(object).type_(), "LoadBalancer" | "NodePort") {
            Service::set_type(object, "ClusterIP");
        }
        let spec = &mut object["spec"];
        remove_from_ports(spec, &["nodePort"]);
        json::remove(spec, "", &EXTERNAL_FIELDS);
        json::remove(object, "/metadata/annotations", &["service.beta.kubernetes.io/load-balancer-source-ranges"]);
    }
    for spec in POD_SPECS {
        for list in ["containers", "initContainers"] {
            let containers = object.pointer_mut(&format!("{spec}/{list}")).and_then(Value::as_array_mut);
            containers
                .into_iter()
                .flatten()
                .for_each(|container| remove_from_ports(container, &["hostPort", "hostIP"]));
        }
    }
    *object != before
}

fn comparable(object: &Value) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|_, value| *value != json!({}));
    }
    object
}

/// Whether an object is left out of the restore, or restored with its data.
fn is_derived(object: &Value, all: &[Value]) -> bool {
    match json::kind(object) {
        "PersistentVolumeClaim" => true,
        "Job" if previews::is_expiry(object) => controller(object).is_some() || json::is_terminating(object),
        "Secret" if !annotation(object, "kubernetes.io/service-account.uid").is_empty() => true,
        _ => portable::is_derived(object, all),
    }
}

/// Returns the replicas that a Deployment still needs, if some have finished and must not run again.
fn unfinished_replicas(object: &Value, all: &[Value]) -> Option<u64> {
    let is_own = |set: &&Value| {
        json::kind(set) == "ReplicaSet" && Object(set).owners().iter().any(|owner| owner.uid() == Object(object).uid())
    };
    let replicas = Workload(object).replicas().filter(|_| json::kind(object) == "Deployment")?;
    let finished =
        all.iter().filter(is_own).flat_map(|set| annotation(set, FINISHED_PODS_ANNOTATION).split_terminator(','));
    Some(finished.count() as u64).filter(|count| *count > 0).map(|count| replicas.saturating_sub(count))
}

/// Says why a copy of an object cannot be beside the original.
fn conflict(object: &Value) -> Option<&'static str> {
    let pods = [Pod(object), Workload(object).template(), Workload(object).job_template()];
    if pods.into_iter().flat_map(Pod::volumes).any(|volume| volume.is("hostPath") || volume.is("nfs")) {
        Some("it would share a directory with the original")
    } else if pods.into_iter().any(Pod::uses_host_network) {
        Some("it would share the node's ports with the original")
    } else if matches!(json::kind(object), "Ingress" | "HTTPRoute" | "GRPCRoute" | "TLSRoute" | "Gateway") {
        Some("it would take the original's traffic")
    } else if Secret(object).type_() == "helm.sh/release.v1" {
        Some("Helm would manage the original's objects through it")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_takes_nothing_from_the_original_and_repeats_no_job() {
        let object = |kind: &str, name: &str, mut rest: Value| {
            rest["kind"] = json!(kind);
            rest["metadata"]["name"] = json!(name);
            rest["metadata"]["uid"] = json!("1");
            rest
        };
        let pods = |spec: Value| json!({"template": {"spec": spec}});
        let objects = [
            object(
                "Deployment",
                "web",
                json!({"status": {}, "spec": pods(json!({"containers": [{"ports": [{"hostPort": 80}]}]}))}),
            ),
            object("DaemonSet", "proxy", json!({"spec": pods(json!({"hostNetwork": true}))})),
            object("Deployment", "files", json!({"spec": {"template": {"spec": {"volumes": [{"hostPath": {}}]}}}})),
            object("Pod", "web-1", json!({"metadata": {"ownerReferences": [{"controller": true}]}})),
            object("Job", "migrate", json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}})),
            object("Ingress", "web", json!({})),
            object("Secret", "release", json!({"type": "helm.sh/release.v1"})),
            object(
                "Service",
                "web",
                json!({"spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.9", "ports": [{"nodePort": 30000}]}}),
            ),
            object("RoleBinding", "ci", json!({"subjects": [{"namespace": "a"}, {"namespace": "other"}]})),
        ];
        let (copy, notes) = prepare(&objects, "a", "b");
        assert_eq!(
            json!(copy.into_iter().map(|prepared| prepared.object).collect::<Vec<_>>()),
            json!([
                {"kind": "RoleBinding", "metadata": {"name": "ci", "namespace": "b"}, "subjects": [{"namespace": "b"}, {"namespace": "other"}]},
                {"kind": "Service", "metadata": {"name": "web", "namespace": "b"}, "spec": {"type": "ClusterIP", "ports": [{}]}},
                {"kind": "Deployment", "metadata": {"name": "web", "namespace": "b"}, "spec": pods(json!({"containers": [{"ports": [{}]}]}))},
            ])
        );
        assert_eq!(notes.len(), 6);
        let (in_place, notes) = prepare(&objects, "a", "a");
        assert_eq!((in_place.len(), notes.len()), (7, 0));
    }

    #[test]
    fn a_finished_service_returns_stopped() {
        let deployment =
            json!({"kind": "Deployment", "metadata": {"name": "seed", "uid": "1"}, "spec": {"replicas": 1}});
        let owners = json!([{"kind": "Deployment", "uid": "1", "controller": true}]);
        let metadata = json!({"ownerReferences": owners, "annotations": {FINISHED_PODS_ANNOTATION: "seed-1"}});
        let (prepared, _) = prepare(&[deployment, json!({"kind": "ReplicaSet", "metadata": metadata})], "a", "a");
        assert_eq!(Vec::from_iter(prepared.iter().map(|it| it.object["spec"]["replicas"].as_u64())), [Some(0)]);
    }
}
