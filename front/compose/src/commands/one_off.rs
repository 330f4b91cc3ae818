//! The objects of a one-off container, made from those of its service. Pure.

use anyhow::ensure;
use corten_api::api::core::v1::ContainerPort;
use corten_api::pod_options::{self, PodOptions};
use corten_api::well_known::{OWN_NAMES_ANNOTATION, REPLACE_AFTER_ANNOTATION};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::json::{clean, container_mut};
use crate::names;
use crate::object::{Kind, Object, count, pods, text};
use crate::translate::{Placement, Workload};

/// Returns a pod with a service's settings and networks, which none of its Services selects.
pub(super) fn pod(cluster: &Cluster, workload: &Workload, name: &str) -> anyhow::Result<Object> {
    let mut pod = workload.object.template_json().clone();
    let metadata = &mut pod["metadata"];
    if let Some(labels) = metadata["labels"].as_object_mut() {
        labels.retain(|key, _| key != names::SERVICE && key != names::EXCLUSIVE && !key.starts_with(names::ALIAS));
    }
    metadata["labels"][names::ONE_OFF] = json!(workload.id);
    metadata["annotations"][names::SERVICE_NAME] = json!(workload.name);
    for key in [OWN_NAMES_ANNOTATION, REPLACE_AFTER_ANNOTATION, names::IMAGE_VOLUMES] {
        metadata["annotations"][key].take();
    }
    let image_volumes: Vec<Value> =
        serde_json::from_str(workload.object.pod_annotation(names::IMAGE_VOLUMES)).unwrap_or_default();
    if let Ok(mut options) = PodOptions::parse(workload.object.pod_annotation(pod_options::ANNOTATION)) {
        // The fixed addresses stay those of the service.
        options.resolver.iter_mut().flat_map(|resolver| resolver.networks.values_mut()).for_each(|it| *it = None);
        let options = PodOptions { finish: None, await_listener: None, ..options };
        metadata["annotations"][pod_options::ANNOTATION] = json!(options.to_annotation());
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
    container["lifecycle"]["preStop"]["sleep"].take();
    let grace = count(workload.object.pod_spec().termination_grace_period_seconds);
    spec["terminationGracePeriodSeconds"] = json!(grace.saturating_sub(pods::drain_seconds(&workload.object)));
    cluster.object(Kind::Pod, name, clean(pod))
}

/// Returns the published ports of a service as host ports, which unlike a Service end with their container.
pub(super) fn host_ports(workload: &Workload) -> anyhow::Result<Vec<ContainerPort>> {
    let mut ports: Vec<ContainerPort> = Vec::new();
    for service in workload.network.iter().filter(|object| object.service_spec().type_.is_some()) {
        for port in service.service_ports() {
            let Some(target) = pods::target(&workload.object, port) else { continue };
            let number = target.container_port;
            ensure!(
                service.is_load_balancer() && !ports.iter().any(|other| other.name == target.name),
                "`run` publishes port {number} at exactly one given port: use `--publish PORT:{number}`"
            );
            let host_ip = service.published_address().map(str::to_owned);
            ports.push(ContainerPort { host_port: Some(port.port), host_ip, ..target.clone() });
        }
    }
    Ok(ports)
}

/// Adds [`host_ports`] to a pod, which then runs on `node` if that is this machine.
pub(super) fn publish(pod: &mut Value, ports: &[ContainerPort], node: Option<&str>) {
    if ports.is_empty() {
        return;
    }
    container_mut(pod)["ports"] = json!(ports);
    if let Some(node) = node {
        Placement::Required.apply(node, &mut pod["spec"]);
    }
}

/// Returns the policies for a service's one-off containers: copies of those that confine it, and one for each of the
/// [`host_ports`], which opens it only in the pods that have a port of that name.
pub(super) fn policies(cluster: &Cluster, workload: &Workload, ports: &[ContainerPort]) -> anyhow::Result<Vec<Object>> {
    let confines = |object: &&Object| object.policy_spec().policy_types.iter().flatten().any(|kind| kind == "Egress");
    let policy = |name: &str, mut spec: Value| {
        spec["podSelector"] = json!({"matchLabels": {names::ONE_OFF: workload.id}});
        cluster.object(Kind::Policy, &names::dns_label(&format!("{name}-one-off")), json!({"spec": spec}))
    };
    let open = |port: &ContainerPort| {
        let rule = json!({"ports": [{"port": port.name, "protocol": port.protocol}]});
        let name = format!("{}-{}", workload.id, text(&port.name));
        policy(&name, json!({"policyTypes": ["Ingress"], "ingress": [rule]}))
    };
    let copies = workload.network.iter().filter(confines).map(|it| policy(it.name(), it.spec_json().clone()));
    // A policy would isolate a pod that is on no network.
    let has_network =
        workload.object.pod_metadata().labels.iter().flatten().any(|(key, _)| key.starts_with(names::NETWORK));
    copies.chain(ports.iter().filter(|_| has_network).map(open)).collect()
}

/// Returns a Job that runs a pod once, and is then deleted with it.
pub(super) fn self_removing(cluster: &Cluster, pod: &Object) -> anyhow::Result<Object> {
    let mut metadata = pod.json()["metadata"].clone();
    metadata["name"].take();
    let template = json!({"metadata": metadata, "spec": pod.spec_json()});
    let body = json!({
        "metadata": {"labels": {names::ONE_OFF: pod.label(names::ONE_OFF)}},
        "spec": {"backoffLimit": 0, "ttlSecondsAfterFinished": 0, "template": template},
    });
    cluster.object(Kind::Job, pod.name(), clean(body))
}
