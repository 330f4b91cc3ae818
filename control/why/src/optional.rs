//! Accessors for the optional fields of Kubernetes types, for which an absent field means an empty one.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use corten_api::api::core::v1 as core;
use corten_api::api::networking::v1 as networking;
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use corten_api::meta::{LabelSelector, Time};
use jiff::Timestamp;

/// An optional field.
pub(crate) trait OrEmpty {
    type Target: ?Sized;

    fn or_empty(&self) -> &Self::Target;
}

impl OrEmpty for Option<String> {
    type Target = str;

    fn or_empty(&self) -> &str {
        self.as_deref().unwrap_or_default()
    }
}

impl<T> OrEmpty for Option<Vec<T>> {
    type Target = [T];

    fn or_empty(&self) -> &[T] {
        self.as_deref().unwrap_or_default()
    }
}

macro_rules! or_empty {
    ($($type:ty),*) => {$(
        impl OrEmpty for Option<$type> {
            type Target = $type;

            fn or_empty(&self) -> &$type {
                static EMPTY: LazyLock<$type> = LazyLock::new(Default::default);
                self.as_ref().unwrap_or(&EMPTY)
            }
        }
    )*};
}

or_empty!(BTreeMap<String, String>, LabelSelector, networking::HTTPIngressRuleValue, networking::ServiceBackendPort);
or_empty!(core::Capabilities, core::ContainerState, core::ContainerStateWaiting, core::EnvVarSource, core::Lifecycle);
or_empty!(core::ObjectReference, core::PodDNSConfig, core::PodSecurityContext, core::SecurityContext);
or_empty!(core::ResourceRequirements, core::VolumeResourceRequirements);

/// Returns an optional time as a timestamp.
pub(crate) fn time(time: &Option<Time>) -> Option<Timestamp> {
    time.as_ref().map(|time| time.0)
}

/// Returns the amount of a resource as it is written.
pub(crate) fn amount<'a>(amounts: &'a Option<BTreeMap<String, Quantity>>, resource: &str) -> Option<&'a str> {
    Some(&amounts.as_ref()?.get(resource)?.0)
}

/// Returns the amount of a resource, or zero.
pub(crate) fn quantity(amounts: &Option<BTreeMap<String, Quantity>>, resource: &str) -> corten_api::quantity::Quantity {
    amount(amounts, resource).and_then(|amount| amount.parse().ok()).unwrap_or_default()
}
