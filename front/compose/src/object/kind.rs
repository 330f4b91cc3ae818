//! The kinds of objects that the commands use.

use std::any::Any;
use std::sync::Arc;

use anyhow::Context;
use corten_api::Typed;
use corten_api::api::{apps, batch, coordination, core, discovery, networking};
use corten_api::k8s_openapi::Metadata;
use corten_api::meta::ObjectMeta;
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
    CronJob,
    Policy,
    Slice,
    Ingress,
    Lease,
}

type Decoded = serde_json::Result<(ObjectMeta, Arc<dyn Any + Send + Sync>)>;

struct Definition {
    kind: Kind,
    name: &'static str,
    api_version: &'static str,
    plural: &'static str,
    decode: fn(&Value) -> Decoded,
}

/// In the order of the variants.
static KINDS: [Definition; 16] = [
    define::<core::v1::Namespace>(Kind::Namespace),
    define::<core::v1::Node>(Kind::Node),
    define::<core::v1::Pod>(Kind::Pod),
    define::<core::v1::Service>(Kind::Service),
    define::<core::v1::Secret>(Kind::Secret),
    define::<core::v1::ConfigMap>(Kind::ConfigMap),
    define::<core::v1::PersistentVolumeClaim>(Kind::Claim),
    define::<core::v1::Event>(Kind::Event),
    define::<apps::v1::Deployment>(Kind::Deployment),
    define::<apps::v1::ReplicaSet>(Kind::ReplicaSet),
    define::<batch::v1::Job>(Kind::Job),
    define::<batch::v1::CronJob>(Kind::CronJob),
    define::<networking::v1::NetworkPolicy>(Kind::Policy),
    define::<discovery::v1::EndpointSlice>(Kind::Slice),
    define::<networking::v1::Ingress>(Kind::Ingress),
    define::<coordination::v1::Lease>(Kind::Lease),
];

const fn define<K: Typed + Metadata<Ty = ObjectMeta> + Send + Sync + 'static>(kind: Kind) -> Definition {
    let decode: fn(&Value) -> Decoded = |json| {
        let object = K::from_ref(json)?;
        Ok((object.metadata().clone(), Arc::new(object)))
    };
    Definition { kind, name: K::KIND, api_version: K::API_VERSION, plural: K::URL_PATH_SEGMENT, decode }
}

impl Kind {
    /// The kinds of the object that runs a service.
    pub(crate) const WORKLOADS: [Self; 3] = [Self::Deployment, Self::Job, Self::CronJob];

    pub(super) fn of(object: &Value) -> anyhow::Result<Self> {
        let definition = KINDS.iter().find(|definition| object["kind"] == definition.name);
        Ok(definition.context("it has an object of an unexpected kind")?.kind)
    }

    pub(super) fn decode(self, object: &Value) -> Decoded {
        (KINDS[self as usize].decode)(object)
    }

    pub(crate) fn name(self) -> &'static str {
        KINDS[self as usize].name
    }

    pub(crate) fn api_version(self) -> &'static str {
        KINDS[self as usize].api_version
    }

    pub(crate) fn plural(self) -> &'static str {
        KINDS[self as usize].plural
    }

    /// Returns the URL path of the collection.
    pub(crate) fn path(self, namespace: Option<&str>) -> String {
        let root = if self.api_version() == "v1" { "api" } else { "apis" };
        let namespace = namespace.filter(|_| !matches!(self, Self::Namespace | Self::Node));
        let scope = namespace.map(|name| format!("namespaces/{name}/")).unwrap_or_default();
        format!("/{root}/{}/{scope}{}", self.api_version(), self.plural())
    }
}
