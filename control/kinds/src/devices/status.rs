//! Validation of a ResourceClaim's status: its allocation, consumers and device statuses.

use std::collections::BTreeSet;

use corten_api::api::resource::v1::{AllocatedDeviceStatus, AllocationResult, ResourceClaim};
use corten_api::field::{FieldErrors, Problem};

use super::requests::{RequestNames, validate_configuration, validate_raw_extension};
use super::{MAX_ITEMS, names, no_duplicates};
use crate::counts::max_items;
use crate::{selectors, text};

/// Maximum consumers per claim, and binding conditions per device.
const MAX_CONSUMERS: usize = 256;
const MAX_BINDING_CONDITIONS: usize = 4;
/// Maximum conditions and IP addresses in one device status.
const MAX_CONDITIONS: usize = 8;
const MAX_ADDRESSES: usize = 16;

pub(super) fn validate(claim: &ResourceClaim, old: &ResourceClaim, errs: &mut FieldErrors) {
    let (status, before) = (claim.status.clone().unwrap_or_default(), old.status.clone().unwrap_or_default());
    let requests = RequestNames::new(claim.spec.devices.as_ref());
    let consumers = status.reserved_for.as_deref().unwrap_or_default();
    for (index, consumer) in consumers.iter().enumerate() {
        let path = format!("status.reservedFor[{index}]");
        for (field, value) in [("resource", &consumer.resource), ("name", &consumer.name), ("uid", &consumer.uid)] {
            text::required(value, &format!("{path}.{field}"), errs);
        }
    }
    max_items(consumers.len(), MAX_CONSUMERS, "status.reservedFor", errs);
    no_duplicates(consumers.iter().map(|user| &user.uid), |index| format!("status.reservedFor[{index}].uid"), errs);
    let results = status.allocation.iter().flat_map(|allocation| &allocation.devices);
    let results = results.flat_map(|devices| devices.results.iter().flatten());
    let allocated: BTreeSet<DeviceId<'_>> =
        results.map(|result| (&*result.driver, &*result.pool, &*result.device, result.share_id.as_deref())).collect();
    let reported = status.devices.as_deref().unwrap_or_default();
    for (index, device) in reported.iter().enumerate() {
        self::validate_device_status(device, &allocated, &format!("status.devices[{index}]"), errs);
    }
    no_duplicates(reported.iter().map(device_id), |index| format!("status.devices[{index}].deviceID"), errs);
    if !consumers.is_empty() && status.allocation.is_none() {
        errs.forbidden("status.reservedFor", "may not be specified when `allocated` is not set");
    } else if claim.metadata.deletion_timestamp.is_some() {
        let old_consumers = before.reserved_for.as_deref().unwrap_or_default();
        if consumers.iter().any(|user| !old_consumers.contains(user)) {
            let why = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
            errs.forbidden("status.reservedFor", why);
        }
    }
    match (&before.allocation, &status.allocation) {
        (Some(previous), Some(current)) => text::unchanged(current, previous, "status.allocation", errs),
        (None, Some(current)) => validate_allocation(current, &requests, errs),
        _ => {}
    }
}

/// A device ID: driver, pool, device name and share ID.
type DeviceId<'a> = (&'a str, &'a str, &'a str, Option<&'a str>);

fn device_id(device: &AllocatedDeviceStatus) -> DeviceId<'_> {
    (&device.driver, &device.pool, &device.device, device.share_id.as_deref())
}

fn validate_allocation(allocation: &AllocationResult, requests: &RequestNames<'_>, errs: &mut FieldErrors) {
    let path = "status.allocation.devices";
    let devices = allocation.devices.clone().unwrap_or_default();
    let results = devices.results.unwrap_or_default();
    for (index, result) in results.iter().enumerate() {
        let path = format!("{path}.results[{index}]");
        requests.validate_reference(&result.request, &format!("{path}.request"), errs);
        text::driver_name(&result.driver, &format!("{path}.driver"), errs);
        names::pool(&result.pool, &format!("{path}.pool"), errs);
        text::dns_label(&result.device, &format!("{path}.device"), errs);
        let ready = result.binding_conditions.as_deref().unwrap_or_default();
        let failed = result.binding_failure_conditions.as_deref().unwrap_or_default();
        validate_binding_conditions(ready, failed, &path, errs);
    }
    max_items(results.len(), MAX_ITEMS, &format!("{path}.results"), errs);
    let config = devices.config.unwrap_or_default();
    for (index, config) in config.iter().enumerate() {
        let path = format!("{path}.config[{index}]");
        text::required_one_of(Some(&config.source), &["FromClaim", "FromClass"], &format!("{path}.source"), errs);
        requests.validate_references(config.requests.as_ref(), &format!("{path}.requests"), errs);
        validate_configuration(config.opaque.as_ref(), &path, errs);
    }
    max_items(config.len(), 2 * MAX_ITEMS, &format!("{path}.config"), errs);
    if let Some(selector) = &allocation.node_selector {
        selectors::validate_node_selector(selector, "status.allocation.nodeSelector", errs);
    }
}

/// Validates `bindingConditions` and `bindingFailureConditions`.
pub(super) fn validate_binding_conditions(ready: &[String], failed: &[String], path: &str, errs: &mut FieldErrors) {
    for (field, conditions) in [("bindingConditions", ready), ("bindingFailureConditions", failed)] {
        let path = format!("{path}.{field}");
        for (index, condition) in conditions.iter().enumerate() {
            text::qualified_name(condition, &format!("{path}[{index}]"), errs);
        }
        max_items(conditions.len(), MAX_BINDING_CONDITIONS, &path, errs);
        no_duplicates(conditions.iter(), |index| format!("{path}[{index}]"), errs);
    }
    let at = format!("{path}.bindingConditions");
    match (ready.is_empty(), failed.is_empty()) {
        (true, false) => errs.invalid(at, ready, "bindingConditions are required to use bindingFailureConditions"),
        (false, true) => errs.invalid(at, ready, "bindingFailureConditions are required to use bindingConditions"),
        _ => {}
    }
    for (index, condition) in failed.iter().enumerate().filter(|(_, condition)| ready.contains(condition)) {
        let why = "bindingFailureConditions must not overlap with bindingConditions";
        errs.invalid(format!("{path}.bindingFailureConditions[{index}]"), condition, why);
    }
}

fn validate_device_status(
    device: &AllocatedDeviceStatus,
    allocated: &BTreeSet<DeviceId<'_>>,
    path: &str,
    errs: &mut FieldErrors,
) {
    text::driver_name(&device.driver, &format!("{path}.driver"), errs);
    names::pool(&device.pool, &format!("{path}.pool"), errs);
    text::dns_label(&device.device, &format!("{path}.device"), errs);
    if !allocated.contains(&device_id(device)) {
        let name = format!("{}/{}/{}", device.driver, device.pool, device.device);
        errs.invalid(path, name, "must be an allocated device in the claim");
    }
    let conditions = device.conditions.as_deref().unwrap_or_default();
    max_items(conditions.len(), MAX_CONDITIONS, &format!("{path}.conditions"), errs);
    no_duplicates(conditions.iter().map(|c| &c.type_), |index| format!("{path}.conditions[{index}].type"), errs);
    if let Some(data) = &device.data {
        validate_raw_extension(&data.0, &format!("{path}.data"), errs);
    }
    let Some(network) = &device.network_data else { return };
    let path = format!("{path}.networkData");
    for (field, value, max) in
        [("interfaceName", &network.interface_name, 256), ("hardwareAddress", &network.hardware_address, 128)]
    {
        if value.as_ref().is_some_and(|value| value.len() > max) {
            errs.push(format!("{path}.{field}"), Problem::TooLong(max));
        }
    }
    let addresses = network.ips.as_deref().unwrap_or_default();
    for (index, address) in addresses.iter().enumerate().filter(|(_, address)| !is_interface_address(address)) {
        let why = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
        errs.invalid(format!("{path}.ips[{index}]"), address, why);
    }
    max_items(addresses.len(), MAX_ADDRESSES, &format!("{path}.ips"), errs);
    no_duplicates(addresses.iter(), |index| format!("{path}.ips[{index}]"), errs);
}

/// Whether the text is an IP address with a prefix length; host bits may be set.
fn is_interface_address(text: &str) -> bool {
    let Some((address, prefix)) = text.split_once('/') else { return false };
    let Ok(address) = address.parse::<std::net::IpAddr>() else { return false };
    prefix.parse::<u8>().is_ok_and(|bits| bits <= if address.is_ipv4() { 32 } else { 128 })
}
