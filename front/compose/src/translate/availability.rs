//! The settings with which a service survives the loss of a node.
//!
//! They are not part of a workload's revision, so a service that lacks them is not restarted to get them.

use corten_api::well_known::{HOSTNAME_LABEL, REPLACE_AFTER_ANNOTATION};
use serde_json::{Value, json};

use super::Service;
use super::placement::Placement;

/// Time after which a stateless pod on a node that has stopped responding is replaced.
const REPLACE_AFTER: &str = "10s";

/// Adds the settings to the pod template of a Deployment. None depends on the number of replicas, so that scaling
/// replaces no pod.
pub(super) fn add(service: &Service<'_>, is_stateless: bool, template: &mut Value) {
    let placement = Placement::of(service.node);
    if placement == Placement::Required {
        return;
    }
    // Each version spreads on its own, because the pods of the previous one are about to leave.
    let mut replicas = json!({
        "labelSelector": {"matchLabels": service.selector()},
        "matchLabelKeys": ["pod-template-hash"],
        "topologyKey": HOSTNAME_LABEL,
    });
    let spec = &mut template["spec"];
    if placement == Placement::Preferred {
        // Cancels the preference for this node once it has a replica.
        spec["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
            json!([{"weight": 100, "podAffinityTerm": replicas}]);
    }
    replicas["maxSkew"] = json!(1);
    replicas["whenUnsatisfiable"] = json!("ScheduleAnyway");
    spec["topologySpreadConstraints"] = json!([replicas]);
    if is_stateless && template["metadata"]["annotations"][REPLACE_AFTER_ANNOTATION].is_null() {
        template["metadata"]["annotations"][REPLACE_AFTER_ANNOTATION] = json!(REPLACE_AFTER);
    }
}

/// Replaces the settings in a pod template with those of the live one. The result needs [`crate::json::clean`].
pub(crate) fn keep(live: &Value, template: &mut Value) {
    let paths: [&[&str]; 3] = [
        &["spec", "affinity", "podAntiAffinity", "preferredDuringSchedulingIgnoredDuringExecution"],
        &["spec", "topologySpreadConstraints"],
        &["metadata", "annotations", REPLACE_AFTER_ANNOTATION],
    ];
    for path in paths {
        let value = path.iter().fold(live, |value, key| &value[key]);
        *path.iter().fold(&mut *template, |value, key| &mut value[key]) = value.clone();
    }
}
