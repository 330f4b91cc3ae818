//! ResourceSlice strategy.

use corten_api::api::resource::v1::{Device, DeviceAttribute, DeviceTaint, ResourceSlice, ResourceSliceSpec};
use corten_api::field::{FieldErrors, Problem};
use corten_api::meta::Time;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use super::requests::EFFECTS;
use super::status::validate_binding_conditions;
use super::{MAX_ITEMS, names, no_duplicates};
use crate::counts::max_items;
use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, WriteContext, selectors, text};

/// Maximum devices per slice: in general, and if any device has taints or consumes counters.
const MAX_DEVICES: (usize, usize) = (128, 64);
/// Limits on counter sets per slice, taints per device, and bytes per attribute value.
const MAX_COUNTER_SETS: usize = 8;
const MAX_TAINTS: usize = 16;
const MAX_ATTRIBUTE_VALUE_LENGTH: usize = 64;

pub(crate) struct ResourceSlices;

impl Kind for ResourceSlices {
    type Object = ResourceSlice;

    const NAMES: Names<'static> = names_of::<ResourceSlice>("resourceslice");
    const GENERATION: bool = true;
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Node"), column("Driver"), column("Pool"), AGE];
    const FIELDS: &'static [&'static str] = &["spec.nodeName", "spec.driver"];

    fn cells(slice: &ResourceSlice, _now: Timestamp) -> Vec<Value> {
        vec![
            slice.spec.node_name.clone().unwrap_or_default().into(),
            slice.spec.driver.clone().into(),
            slice.spec.pool.name.clone().into(),
        ]
    }

    fn unknown_field(name: &str) -> String {
        format!("field label not supported for resource.k8s.io/v1, Kind=ResourceSlice: {name}")
    }

    fn prepare(new: &mut ResourceSlice, _old: Option<&ResourceSlice>, cx: &WriteContext<'_>) -> Result<(), Status> {
        for taint in new.spec.devices.iter_mut().flatten().flat_map(|device| device.taints.iter_mut().flatten()) {
            taint.time_added.get_or_insert(Time(cx.now));
        }
        Ok(())
    }

    fn validate(slice: &ResourceSlice, old: Option<&ResourceSlice>, errs: &mut FieldErrors) {
        let spec = &slice.spec;
        text::driver_name(&spec.driver, "spec.driver", errs);
        names::pool(&spec.pool.name, "spec.pool.name", errs);
        if spec.pool.resource_slice_count <= 0 {
            errs.invalid("spec.pool.resourceSliceCount", spec.pool.resource_slice_count, "must be greater than zero");
        }
        if spec.pool.generation < 0 {
            errs.invalid("spec.pool.generation", spec.pool.generation, "must be greater than or equal to zero");
        }
        if let Some(old) = old.map(|old| &old.spec) {
            text::unchanged(&spec.pool.name, &old.pool.name, "spec.pool.name", errs);
            text::unchanged(&spec.driver, &old.driver, "spec.driver", errs);
            text::unchanged(&spec.node_name, &old.node_name, "spec.nodeName", errs);
        }
        validate_node_selection(spec, errs);
        validate_shared_counters(spec, errs);
        let devices = spec.devices.as_deref().unwrap_or_default();
        for (index, device) in devices.iter().enumerate() {
            self::validate_device(device, spec, &format!("spec.devices[{index}]"), errs);
        }
        let has_advanced_features = |device: &Device| device.taints.is_some() || device.consumes_counters.is_some();
        let max = if devices.iter().any(has_advanced_features) { MAX_DEVICES.1 } else { MAX_DEVICES.0 };
        max_items(devices.len(), max, "spec.devices", errs);
        no_duplicates(devices.iter().map(|device| &device.name), |index| format!("spec.devices[{index}].name"), errs);
    }
}

/// Validates that exactly one of `nodeName`, `nodeSelector`, `allNodes` and `perDeviceNodeSelection` is set.
fn validate_node_selection(spec: &ResourceSliceSpec, errs: &mut FieldErrors) {
    const ONE: &str = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let mut set = Vec::new();
    if let Some(name) = spec.node_name.as_deref() {
        set.push("`nodeName`");
        text::required_subdomain(name, "spec.nodeName", errs);
    }
    if let Some(selector) = &spec.node_selector {
        set.push("`nodeSelector`");
        selectors::validate_node_selector(selector, "spec.nodeSelector", errs);
        if selector.node_selector_terms.len() != 1 {
            let why = "must have exactly one node selector term";
            text::invalid_value(&selector.node_selector_terms, why, "spec.nodeSelector.nodeSelectorTerms", errs);
        }
    }
    for (is, name, field) in [
        (spec.all_nodes, "`allNodes`", "allNodes"),
        (spec.per_device_node_selection, "`perDeviceNodeSelection`", "perDeviceNodeSelection"),
    ] {
        match is {
            Some(true) => set.push(name),
            Some(false) => errs.invalid(format!("spec.{field}"), false, "must be either unset or set to true"),
            None => {}
        }
    }
    match set.len() {
        0 => errs.required("spec", ONE),
        1 => {}
        _ => {
            let value = format!("{{{}}}", set.join(", "));
            errs.invalid("spec", value, format!("{ONE}, but multiple fields are set"));
        }
    }
}

/// Validates `spec.sharedCounters`.
fn validate_shared_counters(spec: &ResourceSliceSpec, errs: &mut FieldErrors) {
    let sets = spec.shared_counters.as_deref().unwrap_or_default();
    for (index, set) in sets.iter().enumerate() {
        let path = format!("spec.sharedCounters[{index}]");
        text::dns_label(&set.name, &format!("{path}.name"), errs);
        if set.counters.is_empty() {
            errs.required(format!("{path}.counters"), "");
        }
        for name in set.counters.keys() {
            text::dns_label(name, &format!("{path}.counters"), errs);
        }
        max_items(set.counters.len(), MAX_ITEMS, &format!("{path}.counters"), errs);
    }
    max_items(sets.len(), MAX_COUNTER_SETS, "spec.sharedCounters", errs);
    no_duplicates(sets.iter().map(|set| &set.name), |index| format!("spec.sharedCounters[{index}].name"), errs);
}

fn validate_device(device: &Device, spec: &ResourceSliceSpec, path: &str, errs: &mut FieldErrors) {
    text::dns_label(&device.name, &format!("{path}.name"), errs);
    let (none, no_capacity) = Default::default();
    let (attributes, capacity) =
        (device.attributes.as_ref().unwrap_or(&none), device.capacity.as_ref().unwrap_or(&no_capacity));
    for (name, value) in attributes {
        let path = format!("{path}.attributes[{name}]");
        names::qualified(name, &path, errs);
        validate_attribute(value, &path, errs);
    }
    for name in capacity.keys() {
        names::qualified(name, &format!("{path}.capacity[{name}]"), errs);
    }
    let count = attributes.len() + capacity.len();
    if count > MAX_ITEMS {
        errs.invalid(path, count, format!("the total number of attributes and capacities must not exceed {MAX_ITEMS}"));
    }
    let taints = device.taints.as_deref().unwrap_or_default();
    for (index, taint) in taints.iter().enumerate() {
        self::validate_taint(taint, &format!("{path}.taints[{index}]"), errs);
    }
    max_items(taints.len(), MAX_TAINTS, &format!("{path}.taints"), errs);
    let consumed = device.consumes_counters.as_deref().unwrap_or_default();
    for (index, consumption) in consumed.iter().enumerate() {
        let path = format!("{path}.consumesCounters[{index}]");
        text::required(&consumption.counter_set, &format!("{path}.counterSet"), errs);
        if consumption.counters.is_empty() {
            errs.required(format!("{path}.counters"), "");
        }
    }
    let set = |index| format!("{path}.consumesCounters[{index}].counterSet");
    no_duplicates(consumed.iter().map(|consumption| &consumption.counter_set), set, errs);
    validate_device_node_selection(device, spec.per_device_node_selection == Some(true), path, errs);
    let ready = device.binding_conditions.as_deref().unwrap_or_default();
    validate_binding_conditions(ready, device.binding_failure_conditions.as_deref().unwrap_or_default(), path, errs);
}

/// Validates that a device selects nodes if, and only if, `perDeviceNodeSelection` is true.
fn validate_device_node_selection(device: &Device, per_device: bool, path: &str, errs: &mut FieldErrors) {
    let set = [
        ("nodeName", device.node_name.is_some()),
        ("nodeSelector", device.node_selector.is_some()),
        ("allNodes", device.all_nodes.is_some()),
    ];
    if !per_device {
        for (field, _) in set.iter().filter(|(_, is)| *is) {
            let why = "`{}` field in the device may only be set if `spec.perDeviceNodeSelection` is true in the slice";
            errs.forbidden(format!("{path}.{field}"), why.replace("{}", field));
        }
        return;
    }
    const ONE: &str = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    match set.iter().filter(|(_, is)| *is).count() {
        0 => errs.required(path, ONE),
        1 => {}
        _ => errs.invalid(path, "", ONE),
    }
    if let Some(name) = device.node_name.as_deref() {
        text::required_subdomain(name, &format!("{path}.nodeName"), errs);
    }
    if let Some(selector) = &device.node_selector {
        selectors::validate_node_selector(selector, &format!("{path}.nodeSelector"), errs);
    }
}

fn validate_attribute(attribute: &DeviceAttribute, path: &str, errs: &mut FieldErrors) {
    let set = [
        attribute.bool.is_some() || attribute.bools.is_some(),
        attribute.int.is_some() || attribute.ints.is_some(),
        attribute.string.is_some() || attribute.strings.is_some(),
        attribute.version.is_some() || attribute.versions.is_some(),
    ];
    match set.into_iter().filter(|is| *is).count() {
        0 => errs.required(path, "exactly one value must be specified"),
        1 => {}
        _ => text::invalid_value(attribute, "exactly one value must be specified", path, errs),
    }
    for (field, value) in [("string", &attribute.string), ("version", &attribute.version)] {
        let Some(value) = value else { continue };
        let path = format!("{path}.{field}");
        if field == "version" && !is_semantic_version(value) {
            errs.invalid(&path, value, "must be a string compatible with semver.org spec 2.0.0");
        }
        if value.len() > MAX_ATTRIBUTE_VALUE_LENGTH {
            errs.push(path, Problem::TooLong(MAX_ATTRIBUTE_VALUE_LENGTH));
        }
    }
}

fn validate_taint(taint: &DeviceTaint, path: &str, errs: &mut FieldErrors) {
    text::qualified_name(&taint.key, &format!("{path}.key"), errs);
    if let Some(value) = taint.value.as_deref().filter(|value| !value.is_empty()) {
        text::label_value(value, &format!("{path}.value"), errs);
    }
    text::required_one_of(Some(&taint.effect), &EFFECTS, &format!("{path}.effect"), errs);
}

/// Whether text is a version as semver.org defines it.
fn is_semantic_version(text: &str) -> bool {
    let (rest, build) = text.split_once('+').map_or((text, None), |(rest, build)| (rest, Some(build)));
    let (core, pre) = rest.split_once('-').map_or((rest, None), |(core, pre)| (core, Some(pre)));
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let number = |part: &str| digits(part) && (part == "0" || !part.starts_with('0'));
    let word = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let numbers: Vec<&str> = core.split('.').collect();
    numbers.len() == 3
        && numbers.into_iter().all(number)
        && pre.is_none_or(|pre| pre.split('.').all(|part| word(part) && (!digits(part) || number(part))))
        && build.is_none_or(|build| build.split('.').all(word))
}

#[cfg(test)]
mod tests {
    #[test]
    fn semantic_versions_are_recognized() {
        for (text, valid) in [
            ("1.2.3", true),
            ("0.0.0-alpha.1+build.007", true),
            ("1.2", false),
            ("01.2.3", false),
            ("1.2.3-01", false),
            ("1.2.3-", false),
            ("v1.2.3", false),
        ] {
            assert_eq!(super::is_semantic_version(text), valid, "{text}");
        }
    }
}
