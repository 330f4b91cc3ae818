//! The objects of a one-off container, made from those of its service. Pure.

use corten_api::pod_options::{self, PodOptions};
use corten_api::well_known::{OWN_NAMES_ANNOTATION, REPLACE_AFTER_ANNOTATION};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Kind};
use crate::json::{clean, name, number, text};
use crate::translate::{Workload, names};

/// Returns a pod with a service's settings and networks, which none of its Services selects.
pub(super) fn pod(cluster: &Cluster, workload: &Workload, name: &str) -> Value {
    let mut pod = cluster.object(Kind::Pod, name, workload.object["spec"]["template"].clone());
    let metadata = &mut pod["metadata"];
    if let Some(labels) = metadata["labels"].as_object_mut() {
        labels.retain(|key, _| key != names::SERVICE && key != names::EXCLUSIVE && !key.starts_with(names::ALIAS));
    }
    metadata["labels"][names::ONE_OFF] = json!(workload.id);
    metadata["annotations"][names::SERVICE_NAME] = json!(workload.name);
    for key in [OWN_NAMES_ANNOTATION, REPLACE_AFTER_ANNOTATION] {
        metadata["annotations"][key].take();
    }
    let annotations = &mut metadata["annotations"];
    let image_volumes: Vec<Value> =
        serde_json::from_str(text(&annotations[names::IMAGE_VOLUMES].take())).unwrap_or_default();
    if let Ok(mut options) = PodOptions::parse(text(&annotations[pod_options::ANNOTATION])) {
        // The fixed addresses stay those of the service.
        options.resolver.iter_mut().flat_map(|resolver| resolver.networks.values_mut()).for_each(|it| *it = None);
        let options = PodOptions { finish: None, await_listener: None, ..options };
        annotations[pod_options::ANNOTATION] = json!(options.to_annotation());
    }
    let spec = &mut pod["spec"];
    spec["restartPolicy"] = json!("Never");
    spec["affinity"]["podAntiAffinity"].take();
    spec["topologySpreadConstraints"].take();
    let container = &mut spec["containers"][0];
    for key in ["ports", "readinessProbe", "startupProbe", "livenessProbe", "restartPolicy", "restartPolicyRules"] {
        container[key].take();
    }
    // Each container has its own anonymous volumes.
    if let Some(mounts) = container["volumeMounts"].as_array_mut() {
        mounts.retain(|mount| !image_volumes.contains(&mount["mountPath"]));
    }
    let drain = number(&container["lifecycle"]["preStop"]["sleep"].take()["seconds"]);
    spec["terminationGracePeriodSeconds"] = json!(number(&spec["terminationGracePeriodSeconds"]).saturating_sub(drain));
    clean(pod)
}

/// Returns copies of the policies that confine a service, for its one-off containers.
pub(super) fn policies(cluster: &Cluster, workload: &Workload) -> Vec<Value> {
    let confines = |object: &&Value| {
        Kind::of(object) == Kind::Policy
            && object["spec"]["policyTypes"].as_array().is_some_and(|types| types.contains(&json!("Egress")))
    };
    let copy = |policy: &Value| {
        let mut spec = policy["spec"].clone();
        spec["podSelector"] = json!({"matchLabels": {names::ONE_OFF: workload.id}});
        cluster.object(Kind::Policy, &names::dns_label(&format!("{}-one-off", name(policy))), json!({"spec": spec}))
    };
    workload.network.iter().filter(confines).map(copy).collect()
}

/// Returns a Job that runs a pod once, and is then deleted with it.
pub(super) fn self_removing(cluster: &Cluster, pod: &Value) -> Value {
    let mut metadata = pod["metadata"].clone();
    metadata["name"].take();
    let template = json!({"metadata": metadata, "spec": pod["spec"]});
    let body = json!({
        "metadata": {"labels": {names::ONE_OFF: pod["metadata"]["labels"][names::ONE_OFF]}},
        "spec": {"backoffLimit": 0, "ttlSecondsAfterFinished": 0, "template": template},
    });
    clean(cluster.object(Kind::Job, name(pod), body))
}
