//! The objects of a one-off container, made from those of its service. Pure.

use anyhow::ensure;
use corten_api::pod_options::{self, PodOptions};
use corten_api::well_known::{OWN_NAMES_ANNOTATION, REPLACE_AFTER_ANNOTATION};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Kind};
use crate::json::{clean, items, name, number, text};
use crate::translate::{Placement, Workload, names, published_address};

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

/// Returns the published ports of a service as host ports, which unlike a Service end with their container.
pub(super) fn host_ports(workload: &Workload) -> anyhow::Result<Vec<Value>> {
    let targets = items(&workload.object["spec"]["template"]["spec"]["containers"][0]["ports"]);
    let mut ports = Vec::new();
    for spec in workload.network.iter().map(|object| &object["spec"]).filter(|spec| spec["type"].is_string()) {
        for port in items(&spec["ports"]) {
            let Some(target) = targets.iter().find(|target| target["name"] == port["targetPort"]) else { continue };
            let number = &target["containerPort"];
            ensure!(
                spec["type"] == "LoadBalancer" && !ports.iter().any(|other: &Value| other["name"] == target["name"]),
                "`run` publishes port {number} at exactly one given port: use `--publish PORT:{number}`"
            );
            let mut target = target.clone();
            (target["hostPort"], target["hostIP"]) = (port["port"].clone(), json!(published_address(spec)));
            ports.push(clean(target));
        }
    }
    Ok(ports)
}

/// Adds [`host_ports`] to a pod, which then runs on `node` if that is this machine.
pub(super) fn publish(pod: &mut Value, ports: &[Value], node: Option<&str>) {
    if ports.is_empty() {
        return;
    }
    pod["spec"]["containers"][0]["ports"] = json!(ports);
    if let Some(node) = node {
        Placement::Required.apply(node, &mut pod["spec"]);
    }
}

/// Returns the policies for a service's one-off containers: copies of those that confine it, and one for each of the
/// [`host_ports`], which opens it only in the pods that have a port of that name.
pub(super) fn policies(cluster: &Cluster, workload: &Workload, ports: &[Value]) -> Vec<Value> {
    let confines = |object: &&Value| {
        Kind::of(object) == Kind::Policy
            && object["spec"]["policyTypes"].as_array().is_some_and(|types| types.contains(&json!("Egress")))
    };
    let policy = |name: &str, mut spec: Value| {
        spec["podSelector"] = json!({"matchLabels": {names::ONE_OFF: workload.id}});
        cluster.object(Kind::Policy, &names::dns_label(&format!("{name}-one-off")), json!({"spec": spec}))
    };
    let open = |port: &Value| {
        let rule = json!({"ports": [{"port": port["name"], "protocol": port["protocol"]}]});
        let name = format!("{}-{}", workload.id, text(&port["name"]));
        policy(&name, json!({"policyTypes": ["Ingress"], "ingress": [rule]}))
    };
    let copies = workload.network.iter().filter(confines).map(|it| policy(name(it), it["spec"].clone()));
    // A policy would isolate a pod that is on no network.
    let labels = workload.object["spec"]["template"]["metadata"]["labels"].as_object();
    let has_network = labels.into_iter().flatten().any(|(key, _)| key.starts_with(names::NETWORK));
    copies.chain(ports.iter().filter(|_| has_network).map(open)).collect()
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
