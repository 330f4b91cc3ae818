//! HorizontalPodAutoscaler strategy. autoscaling/v2 is the storage version; autoscaling/v1 is a view.

mod columns;
mod defaults;
mod metrics;
mod v1;
mod validate;

use corten_api::api::autoscaling::v2::HorizontalPodAutoscaler;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::{ColumnHead, Subresource, WriteContext};

pub(crate) use v1::HorizontalPodAutoscalersV1;

/// Round-trip annotations for the v2 fields that v1 lacks. They never appear on v2 objects.
const METRICS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/behavior";

const fn names(version: &'static str) -> Names<'static> {
    Names {
        version,
        short: &["hpa"],
        categories: &["all"],
        ..names_of::<HorizontalPodAutoscaler>("horizontalpodautoscaler")
    }
}

pub(crate) struct HorizontalPodAutoscalers;

impl Kind for HorizontalPodAutoscalers {
    type Object = HorizontalPodAutoscaler;

    const NAMES: Names<'static> = names("v2");
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const COLUMNS: &'static [ColumnHead<'static>] = columns::COLUMNS;

    fn cells(autoscaler: &HorizontalPodAutoscaler, _now: Timestamp) -> Vec<Value> {
        columns::cells(autoscaler)
    }

    fn default(autoscaler: &mut HorizontalPodAutoscaler) {
        defaults::autoscaler(autoscaler);
    }

    fn prepare(
        new: &mut HorizontalPodAutoscaler,
        _old: Option<&HorizontalPodAutoscaler>,
        _cx: &WriteContext<'_>,
    ) -> Result<(), Status> {
        if let Some(annotations) = &mut new.metadata.annotations {
            annotations.retain(|key, _| {
                ![METRICS_ANNOTATION, CURRENT_METRICS_ANNOTATION, CONDITIONS_ANNOTATION, BEHAVIOR_ANNOTATION]
                    .contains(&key.as_str())
            });
            if annotations.is_empty() {
                new.metadata.annotations = None;
            }
        }
        Ok(())
    }

    fn validate(autoscaler: &HorizontalPodAutoscaler, old: Option<&HorizontalPodAutoscaler>, errs: &mut FieldErrors) {
        validate::autoscaler(autoscaler, old, errs);
    }

    fn validate_status(new: &HorizontalPodAutoscaler, _old: &HorizontalPodAutoscaler, errs: &mut FieldErrors) {
        validate::status(new, errs);
    }
}
