//! JSON conversion of typed objects.
//!
//! serde's code is generic: each crate that calls `serde_json` with a deeply nested type such as Pod instantiates
//! thousands of functions again. The implementations of [`Typed`] are compiled once, here
//! (docs/adr/0007-compiled-once.md).

use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use k8s_openapi::serde::de::Error;
use serde_json::{Result, Value};

/// An object, or a part of one, whose type is known at compile time.
pub trait Typed: Sized {
    /// Deserializes from JSON text.
    ///
    /// # Errors
    ///
    /// If the text is not valid JSON for this type.
    fn from_json(text: &[u8]) -> Result<Self>;

    /// Deserializes from a JSON value.
    ///
    /// # Errors
    ///
    /// If the value does not match this type.
    fn from_ref(value: &Value) -> Result<Self>;

    /// Like [`Self::from_ref`], for an owned value.
    ///
    /// # Errors
    ///
    /// If the value does not match this type.
    fn from_value(value: Value) -> Result<Self> {
        Self::from_ref(&value)
    }

    /// Serializes to JSON text.
    ///
    /// # Errors
    ///
    /// Never fails for Kubernetes types.
    fn to_json(&self) -> Result<Vec<u8>>;

    /// Serializes to a JSON value.
    ///
    /// # Errors
    ///
    /// Never fails for Kubernetes types.
    fn to_value(&self) -> Result<Value>;
}

macro_rules! typed {
    ($($type:ty)*) => {$(
        impl Typed for $type {
            #[inline(never)]
            fn from_json(text: &[u8]) -> Result<Self> {
                // One check of the whole text is faster than one for each string.
                serde_json::from_str(str::from_utf8(text).map_err(<serde_json::Error as Error>::custom)?)
            }

            #[inline(never)]
            fn from_ref(value: &Value) -> Result<Self> {
                k8s_openapi::serde::Deserialize::deserialize(value)
            }

            #[inline(never)]
            fn to_json(&self) -> Result<Vec<u8>> {
                serde_json::to_vec(self)
            }

            #[inline(never)]
            fn to_value(&self) -> Result<Value> {
                serde_json::to_value(self)
            }
        }
    )*};
}

/// Kinds of one group and version.
macro_rules! group {
    ($group:ident $version:ident: $($kind:ident)*) => {
        typed! { $(k8s_openapi::api::$group::$version::$kind)* }
    };
}

group!(admissionregistration v1: MutatingAdmissionPolicy MutatingAdmissionPolicyBinding MutatingWebhookConfiguration
    ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration);
typed!(APIService Value);
group!(apps v1: ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet);
group!(authentication v1: TokenRequest TokenReview);
group!(authorization v1: SubjectAccessReview);
group!(autoscaling v1: HorizontalPodAutoscaler);
group!(autoscaling v2: HorizontalPodAutoscaler);
group!(batch v1: CronJob Job);
group!(certificates v1: CertificateSigningRequest);
group!(coordination v1: Lease);
group!(core v1: Binding ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume PersistentVolumeClaim Pod
    PodSpec PodTemplate PodTemplateSpec ReplicationController ResourceQuota Secret Service ServiceAccount Volume);
group!(discovery v1: EndpointSlice);
group!(events v1: Event);
group!(flowcontrol v1: FlowSchema PriorityLevelConfiguration);
group!(networking v1: IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR);
group!(node v1: RuntimeClass);
group!(policy v1: PodDisruptionBudget);
group!(rbac v1: ClusterRole ClusterRoleBinding Role RoleBinding);
group!(resource v1: DeviceClass ResourceClaim ResourceClaimTemplate ResourceSlice);
group!(scheduling v1: PriorityClass);
group!(storage v1: CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment VolumeAttributesClass);
