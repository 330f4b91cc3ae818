//! Node strategy.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::api::core::v1::{Node, NodeSpec, Taint};
use corten_api::field::FieldErrors;
use corten_api::ip_family::IpFamily;
use corten_api::names::Names;
use corten_api::quantity::Quantity;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{InitialStatus, Kind, names_of, selector_value, value_at};
use crate::table::{AGE, NAME, column, or_none, wide};
use crate::{ColumnHead, ProxyTarget, Subresource, WriteContext, net, text};

const ROLE_PREFIX: &str = "node-role.kubernetes.io/";
/// Label whose value is the node's role.
const ROLE: &str = "kubernetes.io/role";

pub(crate) struct Nodes;

impl Kind for Nodes {
    type Object = Node;

    const NAMES: Names<'static> = Names { short: &["no"], ..names_of::<Node>("node") };
    const STORAGE: &'static str = "minions";
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status, Subresource::Proxy];
    const PROXY_TARGET: Option<ProxyTarget> = Some(ProxyTarget::Node);
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        column("Status"),
        column("Roles"),
        AGE,
        column("Version"),
        wide("Internal-IP"),
        wide("External-IP"),
        wide("OS-Image"),
        wide("Kernel-Version"),
        wide("Container-Runtime"),
    ];
    // The kubelet registers its node with a status.
    const INITIAL_STATUS: InitialStatus = InitialStatus::Requested;
    const FIELDS: &'static [&'static str] = &["spec.unschedulable"];

    fn cells(node: &Node, _now: Timestamp) -> Vec<Value> {
        let status = node.status.clone().unwrap_or_default();
        let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready");
        let mut states = vec![match ready.map(|condition| condition.status.as_str()) {
            Some("True") => "Ready",
            Some(_) => "NotReady",
            None => "Unknown",
        }];
        if node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)) {
            states.push("SchedulingDisabled");
        }
        let labels = node.metadata.labels.iter().flatten();
        let roles =
            labels.filter_map(|(key, value)| if key == ROLE { Some(&**value) } else { key.strip_prefix(ROLE_PREFIX) });
        let roles: BTreeSet<&str> = roles.filter(|role| !role.is_empty()).collect();
        let address = |kind: &str| {
            let found = status.addresses.iter().flatten().find(|address| address.type_ == kind);
            or_none(found.map(|address| address.address.clone()).unwrap_or_default())
        };
        let info = status.node_info.clone().unwrap_or_default();
        let or_unknown = |text: String| if text.is_empty() { "<unknown>".to_owned() } else { text };
        let kernel = match (&*info.kernel_version, &*info.architecture) {
            (version, "") | (version @ "", _) => version.to_owned(),
            (version, architecture) => format!("{version} ({architecture})"),
        };
        vec![
            states.join(",").into(),
            or_none(roles.into_iter().collect::<Vec<_>>().join(",")).into(),
            info.kubelet_version.into(),
            address("InternalIP").into(),
            address("ExternalIP").into(),
            or_unknown(info.os_image).into(),
            or_unknown(kernel).into(),
            or_unknown(info.container_runtime_version).into(),
        ]
    }

    fn default(node: &mut Node) {
        if let Some(spec) = &mut node.spec {
            match (&spec.pod_cidr, &spec.pod_cidrs) {
                // An older client knows only `podCIDR`, so that wins.
                (Some(range), ranges) if !range.is_empty() && ranges.iter().flatten().next() != Some(range) => {
                    spec.pod_cidrs = Some(vec![range.clone()]);
                }
                (None, Some(ranges)) => spec.pod_cidr = ranges.first().cloned(),
                _ => {}
            }
        }
        default_allocatable(node);
    }

    fn prepare(new: &mut Node, old: Option<&Node>, _cx: &WriteContext<'_>) -> Result<(), Status> {
        // Dynamic kubelet configuration was removed in Kubernetes v1.24.
        let was_set = old.and_then(|old| old.spec.as_ref()).is_some_and(|spec| spec.config_source.is_some());
        if let Some(spec) = new.spec.as_mut().filter(|_| !was_set) {
            spec.config_source = None;
        }
        Ok(())
    }

    fn prepare_status(new: &mut Node, _old: &Node, _cx: &WriteContext<'_>) -> Result<(), Status> {
        default_allocatable(new);
        Ok(())
    }

    fn validate(node: &Node, old: Option<&Node>, errs: &mut FieldErrors) {
        let empty = NodeSpec::default();
        let spec = node.spec.as_ref().unwrap_or(&empty);
        validate_taints(spec.taints.as_deref().unwrap_or_default(), errs);
        let ranges = spec.pod_cidrs.as_deref().unwrap_or_default();
        for (index, range) in ranges.iter().enumerate() {
            net::validate_cidr(range, &format!("spec.podCIDRs[{index}]"), errs);
        }
        if ranges.len() > 2
            || matches!(ranges, [first, second] if IpFamily::of_text(first) == IpFamily::of_text(second))
        {
            let why = "may specify no more than one CIDR for each IP family";
            text::invalid_value(&ranges, why, "spec.podCIDRs", errs);
        }
        let Some(before) = old.map(|old| old.spec.as_ref().unwrap_or(&empty)) else { return };
        // Unlike upstream, a node of a cluster that becomes dual-stack gains the other family in place.
        let gains_family = matches!(
            (before.pod_cidrs.as_deref(), ranges),
            (Some([only]), [first, second]) if only == first && IpFamily::of_text(first) != IpFamily::of_text(second)
        );
        let had_range = before.pod_cidr.as_ref().is_some_and(|range| !range.is_empty());
        if had_range && before.pod_cidrs != spec.pod_cidrs && !gains_family {
            errs.forbidden("spec.podCIDRs", "node updates may not change podCIDR except from \"\" to valid");
        }
        let given = before.provider_id.as_ref().is_some_and(|id| !id.is_empty());
        if given && before.provider_id != spec.provider_id {
            errs.forbidden("spec.providerID", "node updates may not change providerID except from \"\" to valid");
        }
        if before.external_id != spec.external_id {
            errs.forbidden("spec.externalID", "may not be updated");
        }
    }

    fn validate_status(new: &Node, _old: &Node, errs: &mut FieldErrors) {
        let mut seen = Vec::new();
        for (index, address) in new.status.iter().flat_map(|status| status.addresses.iter().flatten()).enumerate() {
            if seen.contains(&address) {
                errs.duplicate(format!("status.addresses[{index}]"), (&address.type_, &address.address));
            }
            seen.push(address);
        }
        for (field, amounts) in [
            ("capacity", new.status.as_ref().and_then(|status| status.capacity.as_ref())),
            ("allocatable", new.status.as_ref().and_then(|status| status.allocatable.as_ref())),
        ] {
            for (name, amount) in amounts.into_iter().flatten() {
                if Quantity::from_api(amount).is_ok_and(Quantity::is_negative) {
                    let why = "must be greater than or equal to 0";
                    errs.invalid(format!("status.{field}[{name}]"), &amount.0, why);
                }
            }
        }
    }

    fn field(object: &Value, name: &str) -> String {
        match selector_value(value_at(object, name)) {
            // A boolean that is not set is false.
            text if text.is_empty() => "false".to_owned(),
            text => text,
        }
    }
}

fn default_allocatable(node: &mut Node) {
    if let Some(status) = &mut node.status
        && status.allocatable.as_ref().is_none_or(BTreeMap::is_empty)
        && status.capacity.is_some()
    {
        status.allocatable = status.capacity.clone();
    }
}

fn validate_taints(taints: &[Taint], errs: &mut FieldErrors) {
    let effects = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
    for (index, taint) in taints.iter().enumerate() {
        let path = |field: &str| format!("spec.taints[{index}].{field}");
        text::qualified_name(&taint.key, &path("key"), errs);
        let value = taint.value.as_deref().unwrap_or_default();
        text::label_value(value, &path("value"), errs);
        text::required_one_of(Some(&taint.effect), &effects, &path("effect"), errs);
        if taints[..index].iter().any(|before| before.key == taint.key && before.effect == taint.effect) {
            errs.duplicate(format!("spec.taints[{index}]"), format!("{}:{}", taint.key, taint.effect));
        }
    }
}
