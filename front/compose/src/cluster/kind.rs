//! The kinds of objects that the commands use.

use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Namespace,
    Node,
    Pod,
    Service,
    Secret,
    ConfigMap,
    Claim,
    Event,
    Deployment,
    ReplicaSet,
    Job,
    Policy,
    Slice,
    Ingress,
    Lease,
}

/// Name, API version and plural, in the order of the variants.
const KINDS: [(Kind, &str, &str, &str); 15] = [
    (Kind::Namespace, "Namespace", "v1", "namespaces"),
    (Kind::Node, "Node", "v1", "nodes"),
    (Kind::Pod, "Pod", "v1", "pods"),
    (Kind::Service, "Service", "v1", "services"),
    (Kind::Secret, "Secret", "v1", "secrets"),
    (Kind::ConfigMap, "ConfigMap", "v1", "configmaps"),
    (Kind::Claim, "PersistentVolumeClaim", "v1", "persistentvolumeclaims"),
    (Kind::Event, "Event", "v1", "events"),
    (Kind::Deployment, "Deployment", "apps/v1", "deployments"),
    (Kind::ReplicaSet, "ReplicaSet", "apps/v1", "replicasets"),
    (Kind::Job, "Job", "batch/v1", "jobs"),
    (Kind::Policy, "NetworkPolicy", "networking.k8s.io/v1", "networkpolicies"),
    (Kind::Slice, "EndpointSlice", "discovery.k8s.io/v1", "endpointslices"),
    (Kind::Ingress, "Ingress", "networking.k8s.io/v1", "ingresses"),
    (Kind::Lease, "Lease", "coordination.k8s.io/v1", "leases"),
];

impl Kind {
    /// Returns the kind of an object that this crate has built or requested.
    pub(crate) fn of(object: &Value) -> Self {
        KINDS.iter().find(|(_, name, ..)| object["kind"] == *name).expect("objects have a listed kind").0
    }

    pub(crate) fn name(self) -> &'static str {
        KINDS[self as usize].1
    }

    pub(crate) fn api_version(self) -> &'static str {
        KINDS[self as usize].2
    }

    pub(crate) fn plural(self) -> &'static str {
        KINDS[self as usize].3
    }

    /// Returns the URL path of the collection.
    pub(super) fn path(self, namespace: Option<&str>) -> String {
        let root = if self.api_version() == "v1" { "api" } else { "apis" };
        let namespace = namespace.filter(|_| !matches!(self, Self::Namespace | Self::Node));
        let scope = namespace.map(|name| format!("namespaces/{name}/")).unwrap_or_default();
        format!("/{root}/{}/{scope}{}", self.api_version(), self.plural())
    }
}
