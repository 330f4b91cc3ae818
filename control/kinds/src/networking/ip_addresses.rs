//! IPAddress strategy.

use std::net::IpAddr;

use corten_api::api::networking::v1::IPAddress;
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::meta::{NameRule, segment_problems};
use crate::table::{NAME, column};
use crate::{ColumnHead, text};

pub(crate) struct IpAddresses;

impl Kind for IpAddresses {
    type Object = IPAddress;

    const NAMES: Names<'static> = Names { short: &["ip"], ..names_of::<IPAddress>("ipaddress") };
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("ParentRef")];
    const NAME_RULE: NameRule = NameRule::Custom(name_problems);
    const GENERATION: bool = true;

    fn cells(address: &IPAddress, _now: Timestamp) -> Vec<Value> {
        let parent = &address.spec.parent_ref;
        let group = parent.group.as_deref().unwrap_or_default();
        let mut text = parent.resource.to_lowercase();
        if !group.is_empty() {
            text = format!("{text}.{group}");
        }
        if let Some(namespace) = parent.namespace.as_deref().filter(|namespace| !namespace.is_empty()) {
            text = format!("{text}/{namespace}");
        }
        vec![format!("{text}/{}", parent.name).into()]
    }

    fn validate(address: &IPAddress, old: Option<&IPAddress>, errs: &mut FieldErrors) {
        let parent = &address.spec.parent_ref;
        const PATH: &str = "spec.parentRef";
        if let Some(group) = parent.group.as_deref().filter(|group| !group.is_empty()) {
            text::subdomain(group, format_args!("{PATH}.group"), errs);
        }
        for (field, value) in [("resource", &parent.resource), ("name", &parent.name)] {
            if value.is_empty() {
                errs.required(format!("{PATH}.{field}"), "");
            } else {
                text::report(segment_problems(value), value, format_args!("{PATH}.{field}"), errs);
            }
        }
        if let Some(namespace) = parent.namespace.as_deref().filter(|namespace| !namespace.is_empty()) {
            text::report(segment_problems(namespace), namespace, format_args!("{PATH}.namespace"), errs);
        }
        if old.is_some_and(|old| old.spec.parent_ref != *parent) {
            text::invalid_value(parent, "field is immutable", PATH, errs);
        }
    }
}

fn name_problems(name: &str) -> Vec<String> {
    match name.parse::<IpAddr>() {
        Err(_) => vec!["not a valid ip address".to_owned()],
        Ok(address) if address.to_string() != name => vec!["must be a canonical format IP address".to_owned()],
        Ok(_) => Vec::new(),
    }
}
