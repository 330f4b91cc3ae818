//! The kinds and the metadata of routing objects.

use std::collections::BTreeMap;

use corten_base::Timestamp;
use corten_client::Key;
use kube::core::{ApiResource, GroupVersionKind};
use serde::Deserialize;

pub(crate) const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum Kind {
    #[default]
    Ingress,
    IngressClass,
    GatewayClass,
    Gateway,
    HTTPRoute,
    GRPCRoute,
    TLSRoute,
    BackendTLSPolicy,
    ReferenceGrant,
    ConfigMap,
}

impl Kind {
    pub(crate) fn resource(self) -> ApiResource {
        let (group, version, plural) = match self {
            Self::Ingress => ("networking.k8s.io", "v1", "ingresses"),
            Self::IngressClass => ("networking.k8s.io", "v1", "ingressclasses"),
            Self::GatewayClass => (GATEWAY_GROUP, "v1", "gatewayclasses"),
            Self::Gateway => (GATEWAY_GROUP, "v1", "gateways"),
            Self::HTTPRoute => (GATEWAY_GROUP, "v1", "httproutes"),
            Self::GRPCRoute => (GATEWAY_GROUP, "v1", "grpcroutes"),
            Self::TLSRoute => (GATEWAY_GROUP, "v1", "tlsroutes"),
            Self::BackendTLSPolicy => (GATEWAY_GROUP, "v1", "backendtlspolicies"),
            Self::ReferenceGrant => (GATEWAY_GROUP, "v1beta1", "referencegrants"),
            Self::ConfigMap => ("", "v1", "configmaps"),
        };
        ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, &format!("{self:?}")), plural)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) generation: i64,
    pub(crate) creation_timestamp: Timestamp,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) managed_fields: Vec<ManagedFields>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ManagedFields {
    pub(crate) manager: String,
}

impl Metadata {
    pub(crate) fn key(&self) -> Key {
        Key::new(&self.namespace, &self.name)
    }
}
