//! Endpoints strategy. The kind is deprecated in favor of EndpointSlice.

use corten_api::api::core::v1::{EndpointSubset, Endpoints};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::net;
use crate::services::{is_api_server_service, validate_endpoint_ip};
use crate::table::{AGE, NAME, column, join_truncated};
use crate::{ColumnHead, text};

pub(crate) struct EndpointsKind;

impl Kind for EndpointsKind {
    type Object = Endpoints;

    const NAMES: Names<'static> = Names { short: &["ep"], ..names_of::<Endpoints>("endpoints") };
    const STORAGE: &'static str = "services/endpoints";
    const CREATE_ON_UPDATE: bool = true;
    const DEPRECATION: Option<&'static str> =
        Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice");
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Endpoints"), AGE];

    fn cells(endpoints: &Endpoints, _now: Timestamp) -> Vec<Value> {
        let mut targets = Vec::new();
        for subset in endpoints.subsets.iter().flatten() {
            let ips = || subset.addresses.iter().flatten().map(|address| &address.ip);
            match subset.ports.as_deref().unwrap_or_default() {
                [] => targets.extend(ips().cloned()),
                ports => targets.extend(ports.iter().flat_map(|port| ips().map(move |ip| host_port(ip, port.port)))),
            }
        }
        vec![join_truncated(&targets, 3).into()]
    }

    fn default(endpoints: &mut Endpoints) {
        for port in endpoints.subsets.iter_mut().flatten().flat_map(|subset| subset.ports.iter_mut().flatten()) {
            port.protocol.get_or_insert_with(|| "TCP".to_owned());
        }
    }

    fn validate(endpoints: &Endpoints, _old: Option<&Endpoints>, errs: &mut FieldErrors) {
        for (index, subset) in endpoints.subsets.iter().flatten().enumerate() {
            self::validate_subset(
                subset,
                is_api_server_service(&endpoints.metadata),
                &format!("subsets[{index}]"),
                errs,
            );
        }
    }
}

fn host_port(ip: &str, port: i32) -> String {
    if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }
}

fn validate_subset(subset: &EndpointSubset, is_api_server: bool, path: &str, errs: &mut FieldErrors) {
    let ready = subset.addresses.as_deref().unwrap_or_default();
    let not_ready = subset.not_ready_addresses.as_deref().unwrap_or_default();
    if ready.is_empty() && not_ready.is_empty() {
        errs.required(path, "must specify `addresses` or `notReadyAddresses`");
    }
    for (field, addresses) in [("addresses", ready), ("notReadyAddresses", not_ready)] {
        for (at, address) in addresses.iter().enumerate() {
            let path = format!("{path}.{field}[{at}]");
            if let Some(parsed) = net::validate_ip(&address.ip, &format!("{path}.ip"), errs)
                && !is_api_server
            {
                validate_endpoint_ip(parsed, &address.ip, &format!("{path}.ip"), errs);
            }
            if let Some(name) = address.hostname.as_deref().filter(|name| !name.is_empty()) {
                text::dns_label(name, format_args!("{path}.hostname"), errs);
            }
            if let Some(name) = &address.node_name {
                text::subdomain(name, format_args!("{path}.nodeName"), errs);
            }
        }
    }
    let ports = subset.ports.as_deref().unwrap_or_default();
    for (at, port) in ports.iter().enumerate() {
        let path = format!("{path}.ports[{at}]");
        match port.name.as_deref().unwrap_or_default() {
            "" if ports.len() > 1 => errs.required(format!("{path}.name"), ""),
            "" => {}
            name => text::dns_label(name, format_args!("{path}.name"), errs),
        }
        net::validate_port_number(port.port, &format!("{path}.port"), errs);
        net::validate_protocol(port.protocol.as_deref().unwrap_or_default(), &format!("{path}.protocol"), errs);
        if let Some(protocol) = &port.app_protocol {
            text::qualified_name(protocol, format_args!("{path}.appProtocol"), errs);
        }
    }
}
