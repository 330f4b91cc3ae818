//! The selectors of the built-in kinds.

use corten_api::api::apps::v1::{DaemonSet, Deployment, ReplicaSet};
use corten_api::api::batch::v1::Job;
use corten_api::api::core::v1::{ReplicationController, Service};
use corten_api::api::policy::v1::PodDisruptionBudget;
use corten_api::selector::Labels;

use crate::index::Selecting;

macro_rules! selecting {
    ($($kind:ty),+: |$field:ident| $labels:expr) => {$(
        impl Selecting for $kind {
            fn selector(&self) -> Option<Labels> {
                let $field = &self.spec.as_ref()?.selector;
                $labels
            }
        }
    )+};
}

selecting!(DaemonSet, Deployment, ReplicaSet: |selector| Labels::from_selector(selector).ok());
selecting!(Job, PodDisruptionBudget: |selector| Labels::from_selector(selector.as_ref()?).ok());
selecting!(ReplicationController, Service: |map| map.as_ref().filter(|map| !map.is_empty()).map(Labels::from_map));
