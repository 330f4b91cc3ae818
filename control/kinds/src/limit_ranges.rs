//! LimitRange strategy.

use std::collections::BTreeSet;

use corten_api::api::core::v1::{LimitRange, LimitRangeItem};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::quantity::Quantity;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::quantities::{self, ResourceList};
use crate::table::{CREATED_AT, NAME};
use crate::{ColumnHead, text};

const TYPES: [&str; 3] = ["Pod", "Container", "PersistentVolumeClaim"];

pub(crate) struct LimitRanges;

impl Kind for LimitRanges {
    type Object = LimitRange;

    const NAMES: Names<'static> = Names { short: &["limits"], ..names_of::<LimitRange>("limitrange") };
    const CREATE_ON_UPDATE: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, CREATED_AT];

    fn cells(range: &LimitRange, _now: Timestamp) -> Vec<Value> {
        vec![json!(range.metadata.creation_timestamp)]
    }

    fn default(range: &mut LimitRange) {
        for item in range.spec.iter_mut().flat_map(|spec| &mut spec.limits).filter(|item| item.type_ == "Container") {
            let fill = |to: &mut ResourceList, from: &ResourceList| {
                for (name, amount) in from {
                    to.entry(name.clone()).or_insert_with(|| amount.clone());
                }
            };
            let default = item.default.get_or_insert_default();
            fill(default, item.max.as_ref().unwrap_or(&ResourceList::new()));
            let request = item.default_request.get_or_insert_default();
            fill(request, default);
            fill(request, item.min.as_ref().unwrap_or(&ResourceList::new()));
            // Omit empty maps.
            item.default = item.default.take().filter(|amounts| !amounts.is_empty());
            item.default_request = item.default_request.take().filter(|amounts| !amounts.is_empty());
        }
    }

    fn validate(range: &LimitRange, _old: Option<&LimitRange>, errs: &mut FieldErrors) {
        let mut types = BTreeSet::new();
        for (index, item) in range.spec.iter().flat_map(|spec| &spec.limits).enumerate() {
            let path = format!("spec.limits[{index}]");
            text::qualified_name(&item.type_, &format!("{path}.type"), errs);
            if !item.type_.contains('/') && !TYPES.contains(&item.type_.as_str()) {
                let why = "must be a standard limit type or fully qualified";
                errs.invalid(format!("{path}.type"), &item.type_, why);
            }
            if !types.insert(&item.type_) {
                errs.duplicate(format!("{path}.type"), &item.type_);
            }
            validate_resource_names(item, &path, errs);
            validate_bounds(item, &path, errs);
        }
    }
}

fn validate_resource_names(item: &LimitRangeItem, path: &str, errs: &mut FieldErrors) {
    let mut validate_field = |field: &str, amounts: &Option<ResourceList>| {
        for (name, amount) in amounts.iter().flatten() {
            let path = format!("{path}.{field}[{name}]");
            match item.type_.as_str() {
                "Pod" | "Container" => quantities::validate_container_resource_name(name, &path, errs),
                _ => text::qualified_name(name, &path, errs),
            }
            if let Err(error) = Quantity::from_api(amount) {
                errs.invalid(path, &amount.0, error.to_string());
            }
        }
    };
    validate_field("max", &item.max);
    validate_field("min", &item.min);
    validate_field("maxLimitRequestRatio", &item.max_limit_request_ratio);
    if item.type_ != "Pod" {
        validate_field("default", &item.default);
        validate_field("defaultRequest", &item.default_request);
        let storage = |amounts: &Option<ResourceList>| amounts.as_ref().is_some_and(|all| all.contains_key("storage"));
        if item.type_ == "PersistentVolumeClaim" && !storage(&item.min) && !storage(&item.max) {
            let why = "either minimum or maximum storage value is required, but neither was provided";
            errs.required(format!("{path}.limits"), why);
        }
        return;
    }
    for (field, amounts) in [("default", &item.default), ("defaultRequest", &item.default_request)] {
        if amounts.as_ref().is_some_and(|amounts| !amounts.is_empty()) {
            errs.forbidden(format!("{path}.{field}"), "may not be specified when `type` is 'Pod'");
        }
    }
}

/// Validates the min, max, defaults and ratio of each resource against each other.
fn validate_bounds(item: &LimitRangeItem, path: &str, errs: &mut FieldErrors) {
    let maps = [&item.max, &item.min, &item.default, &item.default_request, &item.max_limit_request_ratio];
    let resources: BTreeSet<&String> = maps.into_iter().flatten().flat_map(ResourceList::keys).collect();
    let get = |map: &Option<ResourceList>, name: &String| {
        map.as_ref().and_then(|map| map.get(name)).map(quantities::parse_or_zero)
    };
    for name in resources {
        let (max, min, default) = (get(&item.max, name), get(&item.min, name), get(&item.default, name));
        let (request, ratio) = (get(&item.default_request, name), get(&item.max_limit_request_ratio, name));
        let mut check_order = |smaller: Option<Quantity>,
                               larger: Option<Quantity>,
                               field: &str,
                               reported: Option<Quantity>,
                               labels: [&str; 2]| {
            if let (Some(smaller), Some(larger), Some(shown)) = (smaller, larger, reported)
                && smaller > larger
            {
                let why = format!("{} {smaller} is greater than {} {larger}", labels[0], labels[1]);
                errs.invalid(format!("{path}.{field}[{name}]"), shown.to_string(), why);
            }
        };
        check_order(min, max, "min", min, ["min value", "max value"]);
        check_order(min, request, "defaultRequest", request, ["min value", "default request value"]);
        check_order(request, max, "defaultRequest", request, ["default request value", "max value"]);
        check_order(request, default, "defaultRequest", request, ["default request value", "default limit value"]);
        check_order(min, default, "default", min, ["min value", "default value"]);
        check_order(default, max, "default", max, ["default value", "max value"]);
        let Some(ratio) = ratio else { continue };
        let path = format!("{path}.maxLimitRequestRatio[{name}]");
        if ratio < Quantity::from_units(1) {
            errs.invalid(path, ratio.to_string(), format!("ratio {ratio} is less than 1"));
        } else if let (Some(max), Some(min)) = (max, min)
            && let (max_millis, min_millis) = (max.millis(), min.millis())
            && min_millis > 0
            && i128::from(ratio.millis()) * i128::from(min_millis) > i128::from(max_millis) * 1000
        {
            let limit = approximate(max_millis) / approximate(min_millis);
            errs.invalid(path, ratio.to_string(), format!("ratio {ratio} is greater than max/min = {limit:.6}"));
        }
    }
}

/// Converts to a float for error messages.
#[expect(clippy::cast_precision_loss, reason = "used only in messages")]
fn approximate(millis: i64) -> f64 {
    millis as f64
}
