//! DaemonSet strategy.

use corten_api::IntOrString;
use corten_api::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetUpdateStrategy, RollingUpdateDaemonSet};
use corten_api::api::core::v1::PodTemplateSpec;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::pods::template;
use crate::table::{AGE, NAME, column, containers, labels, number, selector, wide};
use crate::{ColumnHead, Subresource, WriteContext, counts, selectors, text};

const ROLLING: &str = "RollingUpdate";
/// Template generation: a spec field before apps/v1, an annotation in apps/v1.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

pub(crate) struct DaemonSets;

impl Kind for DaemonSets {
    type Object = DaemonSet;

    const NAMES: Names<'static> = Names { short: &["ds"], categories: &["all"], ..names_of::<DaemonSet>("daemonset") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        number("Desired"),
        number("Current"),
        number("Ready"),
        number("Up-to-date"),
        number("Available"),
        column("Node Selector"),
        AGE,
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ];
    const GENERATION: bool = true;

    fn cells(set: &DaemonSet, _now: Timestamp) -> Vec<Value> {
        let spec = set.spec.clone().unwrap_or_default();
        let status = set.status.clone().unwrap_or_default();
        let pod = spec.template.spec.as_ref();
        let (names, images) = containers(pod);
        vec![
            json!(status.desired_number_scheduled),
            json!(status.current_number_scheduled),
            json!(status.number_ready),
            json!(status.updated_number_scheduled.unwrap_or(0)),
            json!(status.number_available.unwrap_or(0)),
            labels(pod.and_then(|pod| pod.node_selector.as_ref())).into(),
            names.into(),
            images.into(),
            selector(&spec.selector).into(),
        ]
    }

    fn default(set: &mut DaemonSet) {
        let spec = set.spec.get_or_insert_with(DaemonSetSpec::default);
        let strategy = spec.update_strategy.get_or_insert_default();
        if strategy.type_.get_or_insert_with(|| ROLLING.to_owned()) == ROLLING {
            let rolling = strategy.rolling_update.get_or_insert_default();
            rolling.max_unavailable.get_or_insert(IntOrString::Int(1));
            rolling.max_surge.get_or_insert(IntOrString::Int(0));
        }
        spec.revision_history_limit.get_or_insert(10);
        template::default(&mut spec.template);
    }

    fn prepare(new: &mut DaemonSet, old: Option<&DaemonSet>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        let given = template_generation(new)?;
        let generation = match old {
            None => given.unwrap_or(0).max(1),
            // On update, the client's value is ignored.
            Some(old) => {
                let before = template_generation(old).ok().flatten().unwrap_or(1);
                let template = |set: &DaemonSet| set.spec.as_ref().map(|spec| spec.template.clone());
                before.saturating_add(i64::from(template(new) != template(old)))
            }
        };
        let annotations = new.metadata.annotations.get_or_insert_default();
        annotations.insert(TEMPLATE_GENERATION.to_owned(), generation.to_string());
        Ok(())
    }

    fn validate(set: &DaemonSet, old: Option<&DaemonSet>, errs: &mut FieldErrors) {
        let Some(spec) = &set.spec else { return };
        selectors::validate_label_selector(&spec.selector, "spec.selector", errs);
        template::validate_match(&spec.selector, &spec.template, "spec.template", errs);
        template::validate(&spec.template, &set.metadata, "spec.template", errs);
        template::validate_long_running(&spec.template, "DaemonSet", "spec.template", errs);
        counts::not_negative(spec.min_ready_seconds, "spec.minReadySeconds", errs);
        if let Some(strategy) = &spec.update_strategy {
            validate_strategy(strategy, errs);
        }
        counts::not_negative(spec.revision_history_limit, "spec.revisionHistoryLimit", errs);
        let before = old.and_then(|old| old.spec.as_ref()).map(|spec| &spec.selector);
        template::validate_selector_update(&spec.selector, before, errs);
    }

    fn warnings(new: &DaemonSet, old: Option<&DaemonSet>) -> Vec<String> {
        template::warnings(template_of(new), old.and_then(template_of), "spec.template")
    }

    fn validate_status(new: &DaemonSet, old: &DaemonSet, errs: &mut FieldErrors) {
        let status = new.status.clone().unwrap_or_default();
        let widen = |count: Option<i32>| count.map(i64::from);
        let numbers = [
            ("currentNumberScheduled", Some(status.current_number_scheduled.into())),
            ("numberMisscheduled", Some(status.number_misscheduled.into())),
            ("desiredNumberScheduled", Some(status.desired_number_scheduled.into())),
            ("numberReady", Some(status.number_ready.into())),
            ("observedGeneration", status.observed_generation),
            ("updatedNumberScheduled", widen(status.updated_number_scheduled)),
            ("numberAvailable", widen(status.number_available)),
            ("numberUnavailable", widen(status.number_unavailable)),
            ("collisionCount", widen(status.collision_count)),
        ];
        counts::none_negative("status", &numbers, errs);
        let before = old.status.as_ref().and_then(|status| status.collision_count);
        counts::not_decremented(status.collision_count, before, "status.collisionCount", errs);
    }
}

fn template_of(object: &DaemonSet) -> Option<&PodTemplateSpec> {
    object.spec.as_ref().map(|spec| &spec.template)
}

fn template_generation(set: &DaemonSet) -> Result<Option<i64>, Status> {
    let annotations = set.metadata.annotations.as_ref();
    let Some(text) = annotations.and_then(|annotations| annotations.get(TEMPLATE_GENERATION)) else { return Ok(None) };
    let number = text.parse().map_err(|_| {
        let why = format!("the annotation {TEMPLATE_GENERATION} must be a number: parsing {text:?}: invalid syntax");
        Status::bad_request(why)
    })?;
    Ok(Some(number))
}

fn validate_strategy(strategy: &DaemonSetUpdateStrategy, errs: &mut FieldErrors) {
    let path = "spec.updateStrategy";
    match (strategy.type_.as_deref().unwrap_or_default(), &strategy.rolling_update) {
        ("OnDelete", _) => {}
        (ROLLING, None) => errs.required(format!("{path}.rollingUpdate"), ""),
        (ROLLING, Some(rolling)) => validate_rolling(rolling, &format!("{path}.rollingUpdate"), errs),
        _ => counts::not_supported(path, strategy, &[ROLLING, "OnDelete"], errs),
    }
}

/// Validates a rolling update: exactly one of `maxUnavailable` and `maxSurge` must be non-zero.
fn validate_rolling(rolling: &RollingUpdateDaemonSet, path: &str, errs: &mut FieldErrors) {
    let zero = IntOrString::Int(0);
    let unavailable = rolling.max_unavailable.as_ref().unwrap_or(&zero);
    let surge = rolling.max_surge.as_ref().unwrap_or(&zero);
    let (unavailable_path, surge_path) = (format!("{path}.maxUnavailable"), format!("{path}.maxSurge"));
    for check in [counts::validate_int_or_percent, counts::at_most_100_percent] {
        check(unavailable, &unavailable_path, errs);
        check(surge, &surge_path, errs);
    }
    match (counts::int_or_percent_value(unavailable) != 0, counts::int_or_percent_value(surge) != 0) {
        (true, true) => text::invalid_value(surge, "may not be set when maxUnavailable is non-zero", &surge_path, errs),
        (false, false) => errs.required(unavailable_path, "cannot be 0 when maxSurge is 0"),
        _ => {}
    }
}
