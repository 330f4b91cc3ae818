//! What is kept of each kind beyond its metadata and conditions, and how the rules get it.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use corten_admin_api::problem::Problem;
use corten_api::api::autoscaling::v2::{HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus};
use corten_api::api::core::v1 as core;
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::api::networking::v1::{HTTPIngressPath, IngressSpec, NetworkPolicySpec};
use corten_api::api::policy::v1::{PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use corten_api::api::rbac::v1::{PolicyRule, RoleRef, Subject};
use corten_api::api::storage::v1::StorageClass;
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::Deserialize;

use super::workloads::Workload;
use super::{Condition, LabelMap, Object, Values};
use crate::optional::OrEmpty;

/// One of the types below.
pub(super) type Body = Box<dyn Any + Send + Sync>;

macro_rules! accessors {
    ($($name:ident: $type:ty,)*) => {
        /// Each accessor returns empty fields for another kind, and for a pod that is only summarized.
        impl Object {$(
            pub(crate) fn $name(&self) -> &$type {
                static EMPTY: LazyLock<$type> = LazyLock::new(Default::default);
                self.body.as_ref().and_then(|body| body.downcast_ref()).unwrap_or(&EMPTY)
            }
        )*}
    };
}

accessors! {
    as_autoscaler: Parts<HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus>,
    as_binding: Binding,
    as_budget: Parts<PodDisruptionBudgetSpec, PodDisruptionBudgetStatus>,
    as_claim: Parts<core::PersistentVolumeClaimSpec, core::PersistentVolumeClaimStatus>,
    as_class: StorageClass,
    as_ingress: Ingress,
    as_metrics: PodMetrics,
    as_node: Node,
    as_pod: Parts<core::PodSpec, core::PodStatus>,
    as_policy: NetworkPolicySpec,
    as_role: Role,
    as_route: Parts<RouteSpec, RouteStatus>,
    as_service: Service,
    as_slice: EndpointSlice,
    as_volume: Parts<core::PersistentVolumeSpec, core::PersistentVolumeStatus>,
    as_volume_snapshot: VolumeSnapshotStatus,
    as_workload: Workload,
}

impl Object {
    /// Returns the phase of a pod, a claim or a volume.
    pub(crate) fn phase(&self) -> &str {
        let phases = [&self.as_pod().status.phase, &self.as_claim().status.phase, &self.as_volume().status.phase];
        phases.into_iter().find_map(Option::as_deref).unwrap_or_default()
    }

    /// Returns the storage class of a claim or a volume.
    pub(crate) fn storage_class(&self) -> &str {
        let of_claim = self.as_claim().spec.storage_class_name.as_deref();
        of_claim.unwrap_or(self.as_volume().spec.storage_class_name.or_empty())
    }

    pub(crate) fn uses_host_network(&self) -> bool {
        self.as_pod().spec.host_network == Some(true)
    }

    /// Returns the keys of a ConfigMap or Secret, unless it comes from a list.
    pub(crate) fn values(&self) -> Option<&Values> {
        self.body.as_ref()?.downcast_ref()
    }
}

#[derive(Default)]
pub(crate) struct Parts<Spec, Status> {
    pub(crate) spec: Spec,
    pub(crate) status: Status,
}

impl<Spec: Default, Status: Default> Parts<Spec, Status> {
    pub(super) fn new(spec: Option<Spec>, status: Option<Status>) -> Self {
        Self { spec: spec.unwrap_or_default(), status: status.unwrap_or_default() }
    }
}

#[derive(Default)]
pub(crate) struct Service {
    pub(crate) spec: core::ServiceSpec,
    /// Whether a load balancer has published an address.
    pub(crate) has_address: bool,
    /// Whether it forwards all ports, and not only the listed ones.
    pub(crate) has_all_ports: bool,
}

impl Service {
    pub(crate) fn is_type(&self, name: &str) -> bool {
        self.spec.type_.or_empty() == name
    }

    pub(crate) fn cluster_ip(&self) -> &str {
        self.spec.cluster_ip.or_empty()
    }

    pub(crate) fn is_headless(&self) -> bool {
        self.cluster_ip() == "None"
    }

    pub(crate) fn selector(&self) -> &LabelMap {
        self.spec.selector.or_empty()
    }

    pub(crate) fn ports(&self) -> &[core::ServicePort] {
        self.spec.ports.or_empty()
    }
}

#[derive(Default)]
pub(crate) struct Ingress {
    pub(crate) spec: IngressSpec,
    /// Whether a controller has published an address.
    pub(crate) has_address: bool,
    /// Whether an annotation redirects every request, so that the backends are never used.
    pub(crate) only_redirects: bool,
    /// They are kept only for the checks of a named object.
    pub(crate) annotations: LabelMap,
}

/// Returns an annotation that the ingress proxy reads, by its name without the prefix.
pub(super) fn proxy_annotation<'a>(annotations: &'a LabelMap, name: &str) -> Option<&'a str> {
    let mut prefixes = ["ingress.corten.dev", "nginx.ingress.kubernetes.io"].into_iter();
    prefixes.find_map(|prefix| annotations.get(&format!("{prefix}/{name}")).map(String::as_str))
}

impl Ingress {
    pub(crate) fn annotation(&self, name: &str) -> Option<&str> {
        proxy_annotation(&self.annotations, name)
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &HTTPIngressPath> {
        self.spec.rules.or_empty().iter().flat_map(|rule| &rule.http.or_empty().paths)
    }
}

/// A RoleBinding or ClusterRoleBinding.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Binding {
    pub(crate) role_ref: RoleRef,
    pub(crate) subjects: Option<Vec<Subject>>,
}

/// A Role or ClusterRole.
#[derive(Default, Deserialize)]
pub(crate) struct Role {
    pub(crate) rules: Option<Vec<PolicyRule>>,
}

#[derive(Default)]
pub(crate) struct Node {
    pub(crate) spec: core::NodeSpec,
    pub(crate) status: NodeStatus,
    /// The problems of its host, unless it runs an earlier release.
    pub(crate) problems: Option<Vec<Problem>>,
}

/// The Kubernetes type would decode the long list of images.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeStatus {
    pub(crate) allocatable: Option<BTreeMap<String, Quantity>>,
    pub(crate) node_info: NodeInfo,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeInfo {
    pub(crate) container_runtime_version: String,
}

/// The spec of a route of the Gateway API.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RouteSpec {
    pub(crate) parent_refs: Vec<RouteReference>,
    rules: Vec<RouteRule>,
}

impl RouteSpec {
    pub(crate) fn backends(&self) -> impl Iterator<Item = &RouteReference> {
        self.rules.iter().flat_map(|rule| &rule.backend_refs)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RouteRule {
    backend_refs: Vec<RouteReference>,
}

/// A route's reference to a parent or a backend.
#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct RouteReference {
    pub(crate) kind: Option<String>,
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    pub(crate) port: Option<i32>,
    pub(crate) weight: Option<i32>,
}

#[derive(Default, Deserialize)]
pub(crate) struct RouteStatus {
    pub(crate) parents: Option<Vec<ParentStatus>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ParentStatus {
    pub(crate) parent_ref: RouteReference,
    pub(crate) conditions: Option<Vec<Condition>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VolumeSnapshotStatus {
    pub(crate) bound_volume_snapshot_content_name: Option<String>,
    pub(crate) ready_to_use: Option<bool>,
    pub(crate) error: Option<VolumeSnapshotError>,
}

#[derive(Deserialize)]
pub(crate) struct VolumeSnapshotError {
    pub(crate) message: Option<String>,
}

#[derive(Default, Deserialize)]
pub(crate) struct PodMetrics {
    pub(crate) containers: Option<Vec<ContainerMetrics>>,
}

#[derive(Deserialize)]
pub(crate) struct ContainerMetrics {
    pub(crate) name: String,
    pub(crate) usage: Option<BTreeMap<String, Quantity>>,
}
