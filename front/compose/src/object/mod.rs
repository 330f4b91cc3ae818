//! Kubernetes objects, which are read through their types and written as JSON.
//!
//! Invariant: no object is serialized from its type. That would reorder the fields of a pod template, whose hash is its
//! revision, and would drop those that only a later server knows.

mod kind;
pub(crate) mod pods;

use std::any::Any;
use std::sync::{Arc, LazyLock};

use anyhow::Context;
use corten_api::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};
use corten_api::api::batch::v1::{CronJob, CronJobSpec, Job};
use corten_api::api::core::v1::{
    Container, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod, PodSpec, PodTemplateSpec, Secret, Service,
    ServicePort, ServiceSpec,
};
use corten_api::api::networking::v1::{Ingress, IngressRule, IngressSpec, NetworkPolicy, NetworkPolicySpec};
use corten_api::meta::ObjectMeta;
use corten_base::Timestamp;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

pub(crate) use kind::Kind;

/// Unwraps an optional reference, or returns one to the default of its type.
macro_rules! or_default {
    ($type:ty, $value:expr) => {{
        static DEFAULT: LazyLock<$type> = LazyLock::new(Default::default);
        $value.unwrap_or(&*DEFAULT)
    }};
}

/// An object that this crate has built or read. A field that it lacks is empty, also if its kind has no such field.
#[derive(Clone, Deserialize)]
#[serde(try_from = "Value")]
pub(crate) struct Object {
    kind: Kind,
    json: Value,
    metadata: ObjectMeta,
    typed: Arc<dyn Any + Send + Sync>,
}

/// A status condition that is true.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Condition<'a> {
    pub(crate) reason: &'a str,
    pub(crate) message: &'a str,
}

impl Object {
    /// Fails unless the JSON is valid for its kind.
    pub(crate) fn new(json: Value) -> anyhow::Result<Self> {
        let kind = Kind::of(&json)?;
        let invalid = || format!("invalid {} {}", kind.name(), corten_api::json::name(&json));
        let (metadata, typed) = kind.decode(&json).with_context(invalid)?;
        Ok(Self { kind, json, metadata, typed })
    }

    /// Like [`Self::new`], for JSON without `apiVersion` and `kind`.
    pub(crate) fn of(kind: Kind, mut json: Value) -> anyhow::Result<Self> {
        json["apiVersion"] = kind.api_version().into();
        json["kind"] = kind.name().into();
        Self::new(json)
    }

    /// Returns a copy with a change of its JSON.
    pub(crate) fn edited(&self, change: impl FnOnce(&mut Value)) -> anyhow::Result<Self> {
        let mut json = self.json.clone();
        change(&mut json);
        Self::new(json)
    }

    /// Returns a copy with one more annotation.
    pub(crate) fn annotated(&self, key: &str, value: &str) -> anyhow::Result<Self> {
        self.edited(|json| json["metadata"]["annotations"][key] = value.into())
    }

    /// Returns a copy under another name, which a dry run validates as a new object.
    pub(crate) fn as_new(&self) -> anyhow::Result<Self> {
        let name = format!("check-{}", crate::names::hash(self.name().as_bytes()));
        self.edited(|json| json["metadata"]["name"] = name.into())
    }

    pub(crate) fn json(&self) -> &Value {
        &self.json
    }

    /// Returns the spec with all its fields, to copy or compare it.
    pub(crate) fn spec_json(&self) -> &Value {
        &self.json["spec"]
    }

    /// Like [`Self::spec_json`], for the pod template.
    pub(crate) fn template_json(&self) -> &Value {
        let spec = self.spec_json();
        &(if self.kind == Kind::CronJob { &spec["jobTemplate"]["spec"] } else { spec })["template"]
    }

    /// Returns the object as its Kubernetes type, if that is `K`.
    pub(crate) fn typed<K: Any>(&self) -> Option<&K> {
        self.typed.downcast_ref()
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    pub(crate) fn name(&self) -> &str {
        text(&self.metadata.name)
    }

    pub(crate) fn namespace(&self) -> &str {
        text(&self.metadata.namespace)
    }

    pub(crate) fn uid(&self) -> &str {
        text(&self.metadata.uid)
    }

    pub(crate) fn label(&self, key: &str) -> &str {
        entry(&self.metadata.labels, key)
    }

    pub(crate) fn annotation(&self, key: &str) -> &str {
        entry(&self.metadata.annotations, key)
    }

    pub(crate) fn created(&self) -> anyhow::Result<Timestamp> {
        let time = self.metadata.creation_timestamp.as_ref().map(|time| time.0);
        time.with_context(|| format!("{} has no creation time", self.name()))
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// Returns the `ownerReferences` of an object that is deleted with this one.
    pub(crate) fn as_owner(&self) -> Value {
        json!([{"apiVersion": self.kind.api_version(), "kind": self.kind.name(), "name": self.name(), "uid": self.uid()}])
    }

    /// Returns the condition of this type, if it is true.
    pub(crate) fn condition(&self, kind: &str) -> Option<Condition<'_>> {
        Condition::deserialize(corten_api::json::condition(&self.json, kind)?).ok()
    }
}

/// The fields of pods and workloads. The pod of a workload or ReplicaSet is its template.
impl Object {
    pub(crate) fn pod_metadata(&self) -> &ObjectMeta {
        self.template().map_or(&self.metadata, |template| or_default!(ObjectMeta, template.metadata.as_ref()))
    }

    pub(crate) fn pod_label(&self, key: &str) -> &str {
        entry(&self.pod_metadata().labels, key)
    }

    pub(crate) fn pod_annotation(&self, key: &str) -> &str {
        entry(&self.pod_metadata().annotations, key)
    }

    pub(crate) fn pod_spec(&self) -> &PodSpec {
        let spec = self.template().map(|template| &template.spec).or(self.typed::<Pod>().map(|pod| &pod.spec));
        or_default!(PodSpec, spec.and_then(Option::as_ref))
    }

    /// Returns the pod's only container.
    pub(crate) fn container(&self) -> &Container {
        or_default!(Container, self.pod_spec().containers.first())
    }

    pub(crate) fn is_workload(&self) -> bool {
        Kind::WORKLOADS.contains(&self.kind)
    }

    /// Returns the wanted replicas of a Deployment or ReplicaSet.
    pub(crate) fn replicas(&self) -> Option<u64> {
        let replicas = match self.kind {
            Kind::Deployment => self.typed::<Deployment>()?.spec.as_ref()?.replicas,
            _ => self.typed::<ReplicaSet>()?.spec.as_ref()?.replicas,
        };
        replicas?.try_into().ok()
    }

    /// Returns the replicas of a Deployment, or the completions of a Job.
    pub(crate) fn scale(&self) -> u64 {
        if let Some(schedule) = self.schedule() {
            return count(schedule.job_template.spec.as_ref().and_then(|job| job.completions).or(Some(1)));
        }
        self.replicas().unwrap_or_else(|| count(self.typed::<Job>().and_then(|job| job.spec.as_ref()?.completions)))
    }

    /// Returns the spec of a CronJob.
    pub(crate) fn schedule(&self) -> Option<&CronJobSpec> {
        Some(&self.typed::<CronJob>()?.spec)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        let suspend = self.typed::<Job>().and_then(|job| job.spec.as_ref()?.suspend);
        self.replicas() == Some(0) || suspend.or_else(|| self.schedule()?.suspend) == Some(true)
    }

    /// Whether a Deployment stops its old pods before it starts new ones.
    pub(crate) fn recreates(&self) -> bool {
        self.typed::<Deployment>().and_then(|it| it.spec.as_ref()?.strategy.as_ref()?.type_.as_deref())
            == Some("Recreate")
    }

    pub(crate) fn deployment_status(&self) -> &DeploymentStatus {
        or_default!(DeploymentStatus, self.typed::<Deployment>().and_then(|it| it.status.as_ref()))
    }

    fn template(&self) -> Option<&PodTemplateSpec> {
        match self.kind {
            Kind::Deployment => Some(&self.typed::<Deployment>()?.spec.as_ref()?.template),
            Kind::Job => Some(&self.typed::<Job>()?.spec.as_ref()?.template),
            Kind::CronJob => Some(&self.schedule()?.job_template.spec.as_ref()?.template),
            _ => self.typed::<ReplicaSet>()?.spec.as_ref()?.template.as_ref(),
        }
    }
}

/// The fields of Secrets, claims, Services, Ingresses and policies.
impl Object {
    pub(crate) fn secret_data(&self, key: &str) -> &[u8] {
        self.typed::<Secret>().and_then(|secret| secret.data.as_ref()?.get(key)).map_or(&[], |value| &value.0)
    }

    pub(crate) fn claim_spec(&self) -> &PersistentVolumeClaimSpec {
        or_default!(PersistentVolumeClaimSpec, self.typed::<PersistentVolumeClaim>().and_then(|it| it.spec.as_ref()))
    }

    pub(crate) fn service_spec(&self) -> &ServiceSpec {
        or_default!(ServiceSpec, self.typed::<Service>().and_then(|it| it.spec.as_ref()))
    }

    pub(crate) fn service_ports(&self) -> impl Iterator<Item = &ServicePort> {
        self.service_spec().ports.iter().flatten()
    }

    pub(crate) fn is_load_balancer(&self) -> bool {
        text(&self.service_spec().type_) == "LoadBalancer"
    }

    pub(crate) fn is_headless(&self) -> bool {
        text(&self.service_spec().cluster_ip) == "None"
    }

    /// Returns the only address at which a Service publishes its ports, if there is one.
    pub(crate) fn published_address(&self) -> Option<&str> {
        let spec = self.service_spec();
        if spec.load_balancer_source_ranges.is_some() { Some("127.0.0.1") } else { spec.load_balancer_ip.as_deref() }
    }

    pub(crate) fn ingress_spec(&self) -> &IngressSpec {
        or_default!(IngressSpec, self.typed::<Ingress>().and_then(|it| it.spec.as_ref()))
    }

    pub(crate) fn ingress_rules(&self) -> impl Iterator<Item = &IngressRule> {
        self.ingress_spec().rules.iter().flatten()
    }

    /// Returns the host names and paths of an Ingress.
    pub(crate) fn ingress_paths(&self) -> impl Iterator<Item = (&str, &str)> {
        self.ingress_rules().flat_map(|rule| {
            rule.http.iter().flat_map(|http| &http.paths).map(|path| (text(&rule.host), text(&path.path)))
        })
    }

    /// Returns the Secret with an Ingress's certificate for a host.
    pub(crate) fn tls_secret(&self, host: &str) -> Option<&str> {
        let mut entries = self.ingress_spec().tls.iter().flatten();
        entries.find(|tls| tls.hosts.iter().flatten().any(|other| other == host))?.secret_name.as_deref()
    }

    pub(crate) fn policy_spec(&self) -> &NetworkPolicySpec {
        or_default!(NetworkPolicySpec, self.typed::<NetworkPolicy>().and_then(|it| it.spec.as_ref()))
    }
}

impl TryFrom<Value> for Object {
    type Error = String;

    fn try_from(json: Value) -> Result<Self, String> {
        Self::new(json).map_err(|error| format!("{error:#}"))
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        self.json == other.json
    }
}

impl std::fmt::Debug for Object {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.json.fmt(formatter)
    }
}

/// Returns an optional field as text.
pub(crate) fn text(field: &Option<String>) -> &str {
    field.as_deref().unwrap_or_default()
}

/// Returns an optional field as a count.
pub(crate) fn count(field: Option<impl TryInto<u64>>) -> u64 {
    field.and_then(|number| number.try_into().ok()).unwrap_or(0)
}

/// Returns the value of a key in an optional map.
pub(crate) fn entry<'a>(map: &'a Option<std::collections::BTreeMap<String, String>>, key: &str) -> &'a str {
    map.as_ref().and_then(|map| map.get(key)).map_or("", String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_keeps_unknown_fields_and_their_order() {
        let text = r#"{"kind":"Job","spec":{"z":1,"template":{"spec":{"containers":[{"name":"a","image":"i"}]}}}}"#;
        let job: Object = serde_json::from_str(text).unwrap();
        let job = job.edited(|json| json["metadata"]["name"] = json!("b")).unwrap();
        assert_eq!((job.name(), pods::image(&job)), ("b", "i"));
        assert!(json!(job).to_string().starts_with(&text[..text.len() - 1]), "{job:?}");
        let error = job.edited(|json| json["spec"]["completions"] = json!("many")).unwrap_err();
        assert_eq!(error.to_string(), "invalid Job b");
    }
}
