//! API kinds: the built-in ones, one module each, and custom resources.
//!
//! A kind is a declaration (`Kind`) of its names, scope, columns and subresources, plus its own
//! defaulting, validation and update rules. Everything else (routes, discovery, OpenAPI, tables) derives from it.
//! `KINDS` is the only list of built-in kinds; a `CustomDefinition` gives the kinds of a CustomResourceDefinition.

mod access_modes;
mod admission;
mod any_kind;
mod api_services;
mod certificates;
mod cluster_role_bindings;
mod cluster_roles;
mod common_warnings;
mod conditions;
mod config_maps;
mod controller_revisions;
mod counts;
mod cron_jobs;
mod csi_drivers;
mod csi_nodes;
mod csi_storage_capacities;
mod custom;
mod daemon_sets;
mod deployments;
mod devices;
mod endpoint_slices;
mod endpoints;
mod events;
mod events_k8s_io;
mod flow;
mod horizontal_pod_autoscalers;
mod jobs;
mod key_pair;
mod kind;
mod leases;
mod limit_ranges;
mod meta;
mod namespaces;
mod net;
mod networking;
mod nodes;
mod persistent_volume_claims;
mod persistent_volumes;
mod pod_disruption_budgets;
mod pod_templates;
mod pods;
mod priority_classes;
mod quantities;
mod ratchet;
mod rbac;
mod replica_sets;
mod replication_controllers;
mod resource_quotas;
mod role_bindings;
mod roles;
mod runtime_classes;
mod secrets;
mod selectors;
mod service_accounts;
mod services;
mod stateful_sets;
mod storage_classes;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod view;
mod virtual_kinds;
mod volume_attachments;
mod volume_attributes_classes;

use std::sync::{Arc, LazyLock};

use kind::Erased;
use view::Viewed;

pub use admission::{ExpressionCompiler, ExpressionRole};
pub use any_kind::{
    AnyKind, Cidr, Claims, ColumnHead, Deletion, KindRef, Operation, ProxyTarget, Requester, Row, Subresource,
    Warnings, WriteContext,
};
pub use api_services::local_api_service_condition;
pub use custom::{CLEANUP_FINALIZER, CustomDefinition, CustomKind, DefinitionSummary, definition_status};
pub use meta::validate_labels_and_annotations;
pub use priority_classes::SYSTEM_CLASSES;
pub use virtual_kinds::{SCALE, VirtualKind};

/// All built-in kinds, in discovery order.
pub static KINDS: LazyLock<Vec<KindRef>> = LazyLock::new(|| {
    vec![
        // core
        Arc::new(virtual_kinds::BINDINGS),
        Arc::new(virtual_kinds::COMPONENT_STATUSES),
        Arc::new(Erased(config_maps::ConfigMaps)),
        Arc::new(Erased(endpoints::EndpointsKind)),
        Arc::new(Erased(events::Events)),
        Arc::new(Erased(limit_ranges::LimitRanges)),
        Arc::new(Erased(namespaces::Namespaces)),
        Arc::new(Erased(nodes::Nodes)),
        Arc::new(Erased(persistent_volume_claims::PersistentVolumeClaims)),
        Arc::new(Erased(persistent_volumes::PersistentVolumes)),
        Arc::new(Erased(pods::Pods)),
        Arc::new(Erased(pod_templates::PodTemplates)),
        Arc::new(Erased(replication_controllers::ReplicationControllers)),
        Arc::new(Erased(resource_quotas::ResourceQuotas)),
        Arc::new(Erased(secrets::Secrets)),
        Arc::new(Erased(service_accounts::ServiceAccounts)),
        Arc::new(Erased(services::Services)),
        // apiextensions.k8s.io
        Arc::new(custom::Definitions),
        // apiregistration.k8s.io
        Arc::new(Erased(api_services::ApiServices)),
        // apps
        Arc::new(Erased(controller_revisions::ControllerRevisions)),
        Arc::new(Erased(daemon_sets::DaemonSets)),
        Arc::new(Erased(deployments::Deployments)),
        Arc::new(Erased(replica_sets::ReplicaSets)),
        Arc::new(Erased(stateful_sets::StatefulSets)),
        // authentication.k8s.io
        Arc::new(virtual_kinds::SELF_SUBJECT_REVIEWS),
        Arc::new(virtual_kinds::TOKEN_REVIEWS),
        // authorization.k8s.io
        Arc::new(virtual_kinds::LOCAL_SUBJECT_ACCESS_REVIEWS),
        Arc::new(virtual_kinds::SELF_SUBJECT_ACCESS_REVIEWS),
        Arc::new(virtual_kinds::SELF_SUBJECT_RULES_REVIEWS),
        Arc::new(virtual_kinds::SUBJECT_ACCESS_REVIEWS),
        // autoscaling
        Arc::new(Erased(horizontal_pod_autoscalers::HorizontalPodAutoscalers)),
        Arc::new(Viewed(horizontal_pod_autoscalers::HorizontalPodAutoscalersV1)),
        // batch
        Arc::new(Erased(cron_jobs::CronJobs)),
        Arc::new(Erased(jobs::Jobs)),
        // certificates.k8s.io
        Arc::new(Erased(certificates::SigningRequests)),
        // networking.k8s.io
        Arc::new(Erased(networking::IngressClasses)),
        Arc::new(Erased(networking::Ingresses)),
        Arc::new(Erased(networking::IpAddresses)),
        Arc::new(Erased(networking::NetworkPolicies)),
        Arc::new(Erased(networking::ServiceCidrs)),
        // admissionregistration.k8s.io
        Arc::new(Erased(admission::MutatingBindings)),
        Arc::new(Erased(admission::MutatingPolicies)),
        Arc::new(Erased(admission::MutatingWebhooks)),
        Arc::new(Erased(admission::ValidatingBindings)),
        Arc::new(Erased(admission::ValidatingPolicies)),
        Arc::new(Erased(admission::ValidatingWebhooks)),
        // coordination.k8s.io
        Arc::new(Erased(leases::Leases)),
        // events.k8s.io
        Arc::new(Viewed(events_k8s_io::EventsV1)),
        // policy
        Arc::new(Erased(pod_disruption_budgets::PodDisruptionBudgets)),
        // discovery.k8s.io
        Arc::new(Erased(endpoint_slices::EndpointSlices)),
        // storage.k8s.io
        Arc::new(Erased(csi_drivers::CsiDrivers)),
        Arc::new(Erased(csi_nodes::CsiNodes)),
        Arc::new(Erased(csi_storage_capacities::CsiStorageCapacities)),
        Arc::new(Erased(storage_classes::StorageClasses)),
        Arc::new(Erased(volume_attachments::VolumeAttachments)),
        Arc::new(Erased(volume_attributes_classes::VolumeAttributesClasses)),
        // scheduling.k8s.io
        Arc::new(Erased(priority_classes::PriorityClasses)),
        // node.k8s.io
        Arc::new(Erased(runtime_classes::RuntimeClasses)),
        // resource.k8s.io
        Arc::new(Erased(devices::DeviceClasses)),
        Arc::new(Erased(devices::ResourceClaims)),
        Arc::new(Erased(devices::ResourceClaimTemplates)),
        Arc::new(Erased(devices::ResourceSlices)),
        // rbac.authorization.k8s.io
        Arc::new(Erased(cluster_role_bindings::ClusterRoleBindings)),
        Arc::new(Erased(cluster_roles::ClusterRoles)),
        Arc::new(Erased(role_bindings::RoleBindings)),
        Arc::new(Erased(roles::Roles)),
        // flowcontrol.apiserver.k8s.io
        Arc::new(Erased(flow::FlowSchemas)),
        Arc::new(Erased(flow::PriorityLevels)),
        // metrics.k8s.io
        Arc::new(virtual_kinds::NODE_METRICS),
        Arc::new(virtual_kinds::POD_METRICS),
    ]
});

/// Returns a built-in kind in its preferred version.
#[must_use]
pub fn builtin(group: &str, kind: &str) -> Option<&'static KindRef> {
    KINDS.iter().find(|candidate| candidate.names().group == group && candidate.names().kind == kind)
}
