//! EndpointSlice strategy.

use std::collections::HashSet;
use std::net::IpAddr;

use corten_api::api::discovery::v1::{Endpoint, EndpointSlice};
use corten_api::field::{FieldErrors, Problem};
use corten_api::label;
use corten_api::meta::ObjectMeta;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::counts::max_items;
use crate::kind::{Kind, names_of};
use crate::net;
use crate::services::{is_api_server_service, validate_endpoint_ip};
use crate::table::{AGE, NAME, column, join_truncated, or_none};
use crate::{ColumnHead, WriteContext, text};

const MAX_ENDPOINTS: usize = 1000;
const MAX_ADDRESSES: usize = 100;
const MAX_PORTS: usize = 20_000;
const MAX_HINTS: usize = 8;

pub(crate) struct EndpointSlices;

impl Kind for EndpointSlices {
    type Object = EndpointSlice;

    const NAMES: Names<'static> = names_of::<EndpointSlice>("endpointslice");
    const COLUMNS: &'static [ColumnHead<'static>] =
        &[NAME, column("AddressType"), column("Ports"), column("Endpoints"), AGE];
    const GENERATION: bool = true;

    fn cells(slice: &EndpointSlice, _now: Timestamp) -> Vec<Value> {
        let ports: Vec<String> = slice
            .ports
            .iter()
            .flatten()
            .map(|port| port.port.map_or_else(|| port.name.clone().unwrap_or_default(), |port| port.to_string()))
            .collect();
        let addresses: Vec<String> =
            slice.endpoints.iter().flatten().flat_map(|endpoint| endpoint.addresses.clone()).collect();
        let ports = if ports.is_empty() { "<unset>".to_owned() } else { join_truncated(&ports, 3) };
        let addresses = if addresses.is_empty() { "<unset>".to_owned() } else { join_truncated(&addresses, 3) };
        vec![json!(slice.address_type), ports.into(), or_none(addresses).into()]
    }

    fn metadata_changes_generation(new: &ObjectMeta, old: &ObjectMeta) -> bool {
        new.labels != old.labels
    }

    fn default(slice: &mut EndpointSlice) {
        for port in slice.ports.iter_mut().flatten() {
            port.name.get_or_insert_default();
            port.protocol.get_or_insert_with(|| "TCP".to_owned());
        }
    }

    fn prepare(new: &mut EndpointSlice, _old: Option<&EndpointSlice>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        // Only the removed version v1beta1 could write this field.
        new.endpoints.iter_mut().flatten().for_each(|endpoint| endpoint.deprecated_topology = None);
        Ok(())
    }

    fn warnings(slice: &EndpointSlice, old: Option<&EndpointSlice>) -> Vec<String> {
        let is_deprecated = old.is_none() && slice.address_type == "FQDN";
        is_deprecated.then(|| "spec.addressType: FQDN endpoints are deprecated".to_owned()).into_iter().collect()
    }

    fn validate(slice: &EndpointSlice, old: Option<&EndpointSlice>, errs: &mut FieldErrors) {
        let kinds = ["FQDN", "IPv4", "IPv6"];
        text::required_one_of(Some(&slice.address_type), &kinds, "addressType", errs);
        if old.is_some_and(|old| old.address_type != slice.address_type) {
            errs.invalid("addressType", &slice.address_type, "field is immutable");
        }
        let (endpoints, ports) =
            (slice.endpoints.as_deref().unwrap_or_default(), slice.ports.as_deref().unwrap_or_default());
        max_items(endpoints.len(), MAX_ENDPOINTS, "endpoints", errs);
        for (index, endpoint) in endpoints.iter().enumerate() {
            self::validate_endpoint(
                endpoint,
                (&slice.address_type, is_api_server_service(&slice.metadata)),
                &format!("endpoints[{index}]"),
                errs,
            );
        }
        max_items(ports.len(), MAX_PORTS, "ports", errs);
        let mut names = HashSet::new();
        for (index, port) in ports.iter().enumerate() {
            let path = |field: &str| format!("ports[{index}].{field}");
            let name = port.name.as_deref().unwrap_or_default();
            if !name.is_empty() {
                text::dns_label(name, &path("name"), errs);
            }
            if !names.insert(name) {
                errs.duplicate(path("name"), name);
            }
            net::validate_protocol(port.protocol.as_deref().unwrap_or_default(), &path("protocol"), errs);
            if let Some(protocol) = &port.app_protocol {
                text::qualified_name(protocol, &path("appProtocol"), errs);
            }
        }
    }
}

fn validate_endpoint(endpoint: &Endpoint, (family, is_api_server): (&str, bool), path: &str, errs: &mut FieldErrors) {
    match endpoint.addresses.len() {
        0 => errs.required(format!("{path}.addresses"), "must contain at least 1 address"),
        count if count > MAX_ADDRESSES => {
            errs.push(format!("{path}.addresses"), Problem::TooMany(count, MAX_ADDRESSES));
        }
        _ => {}
    }
    for (index, address) in endpoint.addresses.iter().enumerate() {
        let path = format!("{path}.addresses[{index}]");
        match (family, address.parse::<IpAddr>()) {
            ("IPv4", Ok(parsed @ IpAddr::V4(_))) | ("IPv6", Ok(parsed @ IpAddr::V6(_))) => {
                let local = (!is_api_server).then_some(parsed);
                local.into_iter().for_each(|parsed| validate_endpoint_ip(parsed, address, &path, errs));
            }
            ("IPv4", _) => errs.invalid(path, address, "must be a valid IPv4 address"),
            ("IPv6", _) => errs.invalid(path, address, "must be a valid IPv6 address"),
            ("FQDN", _) => {
                let name = address.strip_suffix('.').unwrap_or(address);
                text::report(label::subdomain_problems(name), address, &path, errs);
            }
            _ => {}
        }
    }
    if let Some(name) = &endpoint.node_name {
        text::subdomain(name, format_args!("{path}.nodeName"), errs);
    }
    if let Some(name) = &endpoint.hostname {
        text::dns_label(name, format_args!("{path}.hostname"), errs);
    }
    let Some(hints) = &endpoint.hints else { return };
    max_items(hints.for_zones.as_ref().map_or(0, Vec::len), MAX_HINTS, format_args!("{path}.hints.forZones"), errs);
    max_items(hints.for_nodes.as_ref().map_or(0, Vec::len), MAX_HINTS, format_args!("{path}.hints.forNodes"), errs);
}
