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

/// Implements the conversions of values. Those of text are compiled too for `hot` kinds, and go through a value for
/// `cold` ones, which halves their code.
macro_rules! typed {
    ($use:ident: $($type:ty)*) => {$(
        impl Typed for $type {
            typed!($use);

            #[inline(never)]
            fn from_ref(value: &Value) -> Result<Self> {
                k8s_openapi::serde::Deserialize::deserialize(value)
            }

            #[inline(never)]
            fn to_value(&self) -> Result<Value> {
                serde_json::to_value(self)
            }
        }
    )*};
    (hot) => {
        #[inline(never)]
        fn from_json(text: &[u8]) -> Result<Self> {
            // One check of the whole text is faster than one for each string.
            serde_json::from_str(str::from_utf8(text).map_err(<serde_json::Error as Error>::custom)?)
        }

        #[inline(never)]
        fn to_json(&self) -> Result<Vec<u8>> {
            serde_json::to_vec(self)
        }
    };
    (cold) => {
        fn from_json(text: &[u8]) -> Result<Self> {
            Self::from_ref(&Value::from_json(text)?)
        }

        fn to_json(&self) -> Result<Vec<u8>> {
            self.to_value()?.to_json()
        }
    };
}

/// Kinds of one group and version.
macro_rules! group {
    ($use:ident $group:ident $version:ident: $($kind:ident)*) => {
        typed! { $use: $(k8s_openapi::api::$group::$version::$kind)* }
    };
}

// Kinds that are read with each request, or change with each pod.
typed!(hot: Value);
group!(hot apps v1: DaemonSet Deployment ReplicaSet StatefulSet);
group!(hot authentication v1: TokenRequest);
group!(hot batch v1: Job);
group!(hot coordination v1: Lease);
group!(hot core v1: Binding ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolumeClaim Pod PodSpec
    PodTemplateSpec ResourceQuota Secret Service ServiceAccount Volume);
group!(hot discovery v1: EndpointSlice);
group!(hot scheduling v1: PriorityClass);

typed!(cold: APIService);
group!(cold admissionregistration v1: MutatingAdmissionPolicy MutatingAdmissionPolicyBinding
    MutatingWebhookConfiguration ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding
    ValidatingWebhookConfiguration);
group!(cold apps v1: ControllerRevision);
group!(cold authentication v1: TokenReview);
group!(cold authorization v1: SubjectAccessReview);
group!(cold autoscaling v1: HorizontalPodAutoscaler);
group!(cold autoscaling v2: HorizontalPodAutoscaler);
group!(cold batch v1: CronJob);
group!(cold certificates v1: CertificateSigningRequest);
group!(cold core v1: PersistentVolume PodTemplate ReplicationController);
group!(cold events v1: Event);
group!(cold flowcontrol v1: FlowSchema PriorityLevelConfiguration);
group!(cold networking v1: IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR);
group!(cold node v1: RuntimeClass);
group!(cold policy v1: PodDisruptionBudget);
group!(cold rbac v1: ClusterRole ClusterRoleBinding Role RoleBinding);
group!(cold resource v1: DeviceClass ResourceClaim ResourceClaimTemplate ResourceSlice);
group!(cold storage v1: CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment VolumeAttributesClass);
