//! ReplicaSet strategy.

use corten_api::api::apps::v1::{ReplicaSet, ReplicaSetSpec};
use corten_api::api::core::v1::PodTemplateSpec;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::pods::template;
use crate::table::{AGE, NAME, containers, number, selector, wide};
use crate::{ColumnHead, Subresource, counts};

pub(crate) struct ReplicaSets;

impl Kind for ReplicaSets {
    type Object = ReplicaSet;

    const NAMES: Names<'static> =
        Names { short: &["rs"], categories: &["all"], ..names_of::<ReplicaSet>("replicaset") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status, Subresource::Scale];
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        number("Desired"),
        number("Current"),
        number("Ready"),
        AGE,
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ];
    const GENERATION: bool = true;
    const FIELDS: &'static [&'static str] = &["status.replicas"];

    fn cells(set: &ReplicaSet, _now: Timestamp) -> Vec<Value> {
        let spec = set.spec.clone().unwrap_or_default();
        let status = set.status.clone().unwrap_or_default();
        let (names, images) = containers(spec.template.as_ref().and_then(|template| template.spec.as_ref()));
        vec![
            json!(spec.replicas.unwrap_or(1)),
            json!(status.replicas),
            json!(status.ready_replicas.unwrap_or(0)),
            names.into(),
            images.into(),
            selector(&spec.selector).into(),
        ]
    }

    fn default(set: &mut ReplicaSet) {
        let spec = set.spec.get_or_insert_with(ReplicaSetSpec::default);
        spec.replicas.get_or_insert(1);
        template::default(spec.template.get_or_insert_default());
    }

    fn validate(set: &ReplicaSet, old: Option<&ReplicaSet>, errs: &mut FieldErrors) {
        let Some(spec) = &set.spec else { return };
        counts::not_negative(spec.replicas, "spec.replicas", errs);
        counts::not_negative(spec.min_ready_seconds, "spec.minReadySeconds", errs);
        template::validate_selector(&spec.selector, errs);
        template::validate_replicas(&spec.selector, &spec.template.clone().unwrap_or_default(), &set.metadata, errs);
        let before = old.and_then(|old| old.spec.as_ref()).map(|spec| &spec.selector);
        template::validate_selector_update(&spec.selector, before, errs);
    }

    fn warnings(new: &ReplicaSet, old: Option<&ReplicaSet>) -> Vec<String> {
        let mut warnings = old.map_or_else(|| template::name_warnings(&new.metadata), |_| Vec::new());
        warnings.extend(template::warnings(template_of(new), old.and_then(template_of), "spec.template"));
        warnings
    }

    fn validate_status(new: &ReplicaSet, _old: &ReplicaSet, errs: &mut FieldErrors) {
        let status = new.status.clone().unwrap_or_default();
        let subtotals = [
            ("fullyLabeledReplicas", status.fully_labeled_replicas),
            ("readyReplicas", status.ready_replicas),
            ("availableReplicas", status.available_replicas),
        ];
        validate_replicas(status.replicas, &subtotals, status.observed_generation, errs);
        counts::not_negative(status.terminating_replicas, "status.terminatingReplicas", errs);
    }
}

fn template_of(object: &ReplicaSet) -> Option<&PodTemplateSpec> {
    object.spec.as_ref().and_then(|spec| spec.template.as_ref())
}

/// Validates status replica counts against each other. `subtotals` are the fully labeled, ready and available counts,
/// in that order.
pub(crate) fn validate_replicas(
    total: i32,
    subtotals: &[(&str, Option<i32>); 3],
    observed: Option<i64>,
    errs: &mut FieldErrors,
) {
    counts::not_negative(Some(total), "status.replicas", errs);
    counts::none_negative("status", &subtotals.map(|(field, count)| (field, count.map(i64::from))), errs);
    counts::not_negative(observed, "status.observedGeneration", errs);
    counts::none_above(i64::from(total), "cannot be greater than status.replicas", "status", subtotals, errs);
    let ready = i64::from(subtotals[1].1.unwrap_or(0));
    counts::none_above(ready, "cannot be greater than readyReplicas", "status", &subtotals[2..], errs);
}
