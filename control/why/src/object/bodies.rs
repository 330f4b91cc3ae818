//! Decodes an object into the type that is kept for its kind.

use corten_admin_api::problem;
use corten_api::Typed;
use corten_api::api::autoscaling::v2::HorizontalPodAutoscaler;
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::api::storage::v1::StorageClass;
use corten_api::api::{core, networking, policy};
use corten_api::well_known::{ALL_PORTS_ANNOTATION, FINISHED_PODS_ANNOTATION};
use serde::Deserialize;
use serde_json::Result;

use super::LabelMap;
use super::kinds::{
    Binding, Body, Ingress, Node, Parts, PodMetrics, Role, RouteSpec, RouteStatus, Service, VolumeSnapshotStatus,
    proxy_annotation,
};
use super::workloads::Workload;
use crate::optional::OrEmpty;

/// Approximate bytes in memory per byte of JSON.
pub(super) const EXPANSION: usize = 8;

/// The JSON of an object, and of its parts. An absent part is `null`.
pub(super) struct Json<'a> {
    pub(super) whole: &'a str,
    pub(super) annotations: &'a str,
    pub(super) spec: &'a str,
    pub(super) status: &'a str,
}

/// Returns the body and its estimated size, or `None` if the rules read only the metadata and conditions of this kind.
pub(super) fn decode(kind: (&str, &str), json: &Json<'_>, is_targeted: bool) -> Result<Option<(Body, usize)>> {
    let whole = json.whole.as_bytes();
    // The length of the JSON that is kept.
    let mut length = json.spec.len() + json.status.len();
    let body: Body = match kind {
        ("", "Pod") => Box::new(pod(core::v1::Pod::from_json(whole)?)),
        ("", "Service") => {
            let core::v1::Service { metadata, spec, status } = Typed::from_json(whole)?;
            let all_ports = metadata.annotations.or_empty().get(ALL_PORTS_ANNOTATION);
            Box::new(Service {
                spec: spec.unwrap_or_default(),
                has_address: status.and_then(|status| status.load_balancer?.ingress).is_some_and(|all| !all.is_empty()),
                has_all_ports: all_ports.is_some_and(|value| value == "true"),
            })
        }
        ("", "Node") => {
            let problems = part::<LabelMap>(json.annotations)?.remove(problem::ANNOTATION).unwrap_or_default();
            let (spec, status) = (part(json.spec)?, part(json.status)?);
            let node = Node { spec, status, problems: serde_json::from_str(&problems).ok() };
            length = json.spec.len() + problems.len() + node.status.allocatable.iter().flatten().count() * 20;
            Box::new(node)
        }
        ("", "PersistentVolumeClaim") => {
            let core::v1::PersistentVolumeClaim { spec, status, .. } = Typed::from_json(whole)?;
            Box::new(Parts::new(spec, status))
        }
        ("", "PersistentVolume") => {
            let core::v1::PersistentVolume { spec, status, .. } = Typed::from_json(whole)?;
            Box::new(Parts::new(spec, status))
        }
        ("", "ReplicationController")
        | ("apps", "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet")
        | ("batch", "Job" | "CronJob") => {
            let mut workload = Workload { spec: part(json.spec)?, status: part(json.status)?, finished_pods: 0 };
            if kind.1 == "ReplicaSet" {
                let finished = part::<LabelMap>(json.annotations)?.remove(FINISHED_PODS_ANNOTATION);
                workload.finished_pods = finished.or_empty().split_terminator(',').count() as i64;
            }
            let labels = workload.match_labels().iter().chain(workload.pod_labels());
            length = 100 + labels.map(|(key, value)| key.len() + value.len()).sum::<usize>();
            Box::new(workload)
        }
        ("autoscaling", "HorizontalPodAutoscaler") => {
            let HorizontalPodAutoscaler { spec, status, .. } = Typed::from_json(whole)?;
            Box::new(Parts::new(Some(spec), status))
        }
        ("policy", "PodDisruptionBudget") => {
            let policy::v1::PodDisruptionBudget { spec, status, .. } = Typed::from_json(whole)?;
            Box::new(Parts::new(spec, status))
        }
        ("networking.k8s.io", "Ingress") => {
            let networking::v1::Ingress { metadata, spec, status } = Typed::from_json(whole)?;
            length += if is_targeted { json.annotations.len() } else { 0 };
            let annotations = metadata.annotations.unwrap_or_default();
            let is_set = |name| proxy_annotation(&annotations, name).is_some_and(|value| !value.trim().is_empty());
            Box::new(Ingress {
                spec: spec.unwrap_or_default(),
                has_address: status.and_then(|status| status.load_balancer?.ingress).is_some_and(|all| !all.is_empty()),
                only_redirects: is_set("permanent-redirect") || is_set("temporal-redirect"),
                annotations: if is_targeted { annotations } else { LabelMap::new() },
            })
        }
        ("networking.k8s.io", "NetworkPolicy") => {
            Box::new(networking::v1::NetworkPolicy::from_json(whole)?.spec.unwrap_or_default())
        }
        ("gateway.networking.k8s.io", "HTTPRoute" | "GRPCRoute" | "TLSRoute") => {
            Box::new(Parts::<RouteSpec, RouteStatus> { spec: part(json.spec)?, status: part(json.status)? })
        }
        ("snapshot.storage.k8s.io", "VolumeSnapshot") => Box::new(part::<VolumeSnapshotStatus>(json.status)?),
        _ => {
            // These kinds have their fields at the top level.
            length = whole.len().saturating_sub(json.annotations.len());
            let metadata = Default::default();
            match kind {
                ("rbac.authorization.k8s.io", "Role" | "ClusterRole") => Box::new(part::<Role>(json.whole)?),
                ("rbac.authorization.k8s.io", _) => Box::new(part::<Binding>(json.whole)?),
                ("storage.k8s.io", "StorageClass") => Box::new(StorageClass { metadata, ..Typed::from_json(whole)? }),
                ("discovery.k8s.io", "EndpointSlice") => {
                    Box::new(EndpointSlice { metadata, ..Typed::from_json(whole)? })
                }
                ("metrics.k8s.io", "PodMetrics") => Box::new(part::<PodMetrics>(json.whole)?),
                _ => return Ok(None),
            }
        }
    };
    let bytes = size_of_val(&*body).max(length * EXPANSION);
    Ok(Some((body, bytes)))
}

fn pod(pod: core::v1::Pod) -> Parts<core::v1::PodSpec, core::v1::PodStatus> {
    let Parts { mut spec, mut status } = Parts::new(pod.spec, pod.status);
    // The elements of these lists take kilobytes each, so spare capacity would be most of the pod's size.
    spec.init_containers.iter_mut().chain([&mut spec.containers]).for_each(Vec::shrink_to_fit);
    spec.volumes.iter_mut().for_each(Vec::shrink_to_fit);
    status.container_statuses.iter_mut().chain(&mut status.init_container_statuses).for_each(Vec::shrink_to_fit);
    status.conditions = None;
    Parts { spec, status }
}

/// Decodes a part that may be `null`.
pub(super) fn part<'a, T: Deserialize<'a> + Default>(json: &'a str) -> Result<T> {
    serde_json::from_str(json).map(Option::unwrap_or_default)
}
