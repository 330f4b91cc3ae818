//! Informer transforms that drop the fields no plan reads.
//!
//! A decoded pod is several times the size of its JSON, most of which only its node reads. A component that needs
//! complete objects (the agent, for its own pods) uses a field selector.

use std::any::Any;

use corten_api::api::core::v1::{Container, ContainerStatus, Pod, Volume};
use kube::Resource;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Drops the fields no plan reads.
pub(crate) fn trim<K: Resource + Any>(object: &mut K) {
    if let Some(pod) = (object as &mut dyn Any).downcast_mut::<Pod>() {
        trim_pod(pod);
        shrink_lists(pod);
    }
}

/// Frees the spare capacity of a pod's lists, whose items take kilobytes each.
pub(crate) fn shrink_lists<K: Any>(object: &mut K) {
    let Some(pod) = (object as &mut dyn Any).downcast_mut::<Pod>() else { return };
    if let Some(spec) = &mut pod.spec {
        spec.init_containers.iter_mut().chain([&mut spec.containers]).for_each(Vec::shrink_to_fit);
        spec.volumes.iter_mut().for_each(Vec::shrink_to_fit);
    }
    if let Some(status) = &mut pod.status {
        status.container_statuses.iter_mut().chain(&mut status.init_container_statuses).for_each(Vec::shrink_to_fit);
    }
}

fn trim_pod(pod: &mut Pod) {
    if let Some(annotations) = &mut pod.metadata.annotations {
        annotations.remove(LAST_APPLIED);
    }
    if let Some(spec) = &mut pod.spec {
        spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()).for_each(trim_container);
        spec.ephemeral_containers = None;
        spec.dns_config = None;
        spec.host_aliases = None;
        spec.security_context = None;
        spec.image_pull_secrets = None;
        if let Some(volumes) = &mut spec.volumes {
            volumes.retain(is_relevant_volume);
        }
        spec.volumes.take_if(|volumes| volumes.is_empty());
    }
    if let Some(status) = &mut pod.status {
        let all = [&mut status.container_statuses, &mut status.init_container_statuses];
        all.into_iter().flatten().flatten().for_each(trim_status);
        status.ephemeral_container_statuses = None;
    }
}

/// Keeps only what the scheduler and controllers read: name, image, ports, resources, and resize and restart policies.
fn trim_container(container: &mut Container) {
    let original = std::mem::take(container);
    *container = Container {
        name: original.name,
        image: original.image,
        ports: original.ports,
        resources: original.resources,
        resize_policy: original.resize_policy,
        restart_policy: original.restart_policy,
        restart_policy_rules: original.restart_policy_rules,
        ..Container::default()
    };
}

/// Whether a volume affects scheduling or protects an object from deletion.
fn is_relevant_volume(volume: &Volume) -> bool {
    let is_claimed = volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();
    is_claimed || volume.csi.is_some() || volume.image.is_some()
}

fn trim_status(status: &mut ContainerStatus) {
    status.image_id = String::new();
    status.container_id = None;
    status.volume_mounts = None;
    status.user = None;
    status.allocated_resources_status = None;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trimmed_pod_keeps_the_fields_plans_read() {
        let mut pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": {"name": "web", "annotations": {LAST_APPLIED: "{}", "kept": "yes"}},
            "spec": {
                "nodeName": "a", "tolerations": [{"operator": "Exists"}],
                "containers": [{
                    "name": "c", "image": "i", "command": ["x"], "env": [{"name": "A", "value": "b"}],
                    "ports": [{"containerPort": 80, "hostPort": 80}], "resources": {"requests": {"cpu": "1"}},
                    "livenessProbe": {"tcpSocket": {"port": 80}}, "volumeMounts": [{"name": "v", "mountPath": "/v"}],
                }],
                "volumes": [{"name": "v", "emptyDir": {}}, {"name": "w", "persistentVolumeClaim": {"claimName": "w"}}],
            },
            "status": {"phase": "Running", "containerStatuses": [{
                "name": "c", "image": "i", "imageID": "sha256:1", "containerID": "corten://1", "ready": true,
                "restartCount": 2, "state": {"terminated": {"exitCode": 3}},
            }]},
        }))
        .expect("a pod");
        trim(&mut pod);
        let expected = serde_json::json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "web", "annotations": {"kept": "yes"}},
            "spec": {
                "nodeName": "a", "tolerations": [{"operator": "Exists"}],
                "containers": [{
                    "name": "c", "image": "i", "ports": [{"containerPort": 80, "hostPort": 80}],
                    "resources": {"requests": {"cpu": "1"}},
                }],
                "volumes": [{"name": "w", "persistentVolumeClaim": {"claimName": "w"}}],
            },
            "status": {"phase": "Running", "containerStatuses": [{
                "name": "c", "image": "i", "imageID": "", "ready": true, "restartCount": 2,
                "state": {"terminated": {"exitCode": 3}},
            }]},
        });
        assert_eq!(serde_json::to_value(&pod).expect("encode"), expected);
    }
}
