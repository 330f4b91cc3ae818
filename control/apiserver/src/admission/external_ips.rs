//! DenyServiceExternalIPs: rejects new external IPs. Existing ones can stay or be removed.

use std::collections::HashSet;

use corten_api::status::Status;
use serde_json::Value;

use super::{Attempt, OptionalPlugin, Plugin, list};

pub(super) struct DenyServiceExternalIps;

impl Plugin for DenyServiceExternalIps {
    fn validate(&self, write: &Attempt<'_>, service: &Value) -> Result<(), Status> {
        if !write.is("", "Service") || !write.admission.is_enabled(OptionalPlugin::DenyServiceExternalIps) {
            return Ok(());
        }
        if external_ips(service).is_subset(&write.old.map(external_ips).unwrap_or_default()) {
            return Ok(());
        }
        Err(write.forbidden(service, "Use of external IPs is denied by admission control"))
    }
}

fn external_ips(service: &Value) -> HashSet<&str> {
    list(&service["spec"], "externalIPs").iter().filter_map(Value::as_str).collect()
}
