//! Daemon pod construction and node eligibility. Each pod has a node affinity that makes the scheduler bind it to its
//! node.

use corten_api::api::apps::v1::DaemonSet;
use corten_api::api::core::v1::{
    Node, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, PodTemplateSpec,
    Toleration,
};
use corten_api::placement::{matches_node, tolerates};
use corten_api::well_known::{
    DISK_PRESSURE_TAINT, MEMORY_PRESSURE_TAINT, NETWORK_UNAVAILABLE_TAINT, NOT_READY_TAINT, PID_PRESSURE_TAINT,
    UNREACHABLE_TAINT, UNSCHEDULABLE_TAINT,
};
use kube::ResourceExt;

use crate::{history, pod_control};

/// Template generation, as an annotation on the set and a label on its pods.
const GENERATION: &str = "deprecated.daemonset.template.generation";
const POD_GENERATION: &str = "pod-template-generation";

/// Taints that every daemon pod tolerates, so that daemons run on nodes that other pods avoid.
const TOLERATED: &[(&str, &str)] = &[
    (NOT_READY_TAINT, "NoExecute"),
    (UNREACHABLE_TAINT, "NoExecute"),
    (DISK_PRESSURE_TAINT, "NoSchedule"),
    (MEMORY_PRESSURE_TAINT, "NoSchedule"),
    (PID_PRESSURE_TAINT, "NoSchedule"),
    (UNSCHEDULABLE_TAINT, "NoSchedule"),
];
/// Also tolerated by host-network pods, which do not need the pod network.
const NETWORK_UNAVAILABLE: (&str, &str) = (NETWORK_UNAVAILABLE_TAINT, "NoSchedule");

fn generation(set: &DaemonSet) -> Option<&String> {
    set.annotations().get(GENERATION)
}

/// Whether a pod matches the set's current template, whose revision has this hash.
pub(super) fn is_updated(set: &DaemonSet, pod: &Pod, hash: &str) -> bool {
    let label = |name: &str| pod.labels().get(name);
    let of_generation = generation(set).is_some_and(|value| label(POD_GENERATION) == Some(value));
    of_generation || label(history::REVISION_HASH_LABEL).is_some_and(|value| value == hash)
}

/// Returns the set's pod template with the revision labels and default tolerations.
pub(super) fn template(set: &DaemonSet, hash: &str) -> PodTemplateSpec {
    let mut template = set.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default();
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(history::REVISION_HASH_LABEL.to_owned(), hash.to_owned());
    labels.extend(generation(set).map(|value| (POD_GENERATION.to_owned(), value.clone())));
    let spec = template.spec.get_or_insert_default();
    let network = (spec.host_network == Some(true)).then_some(NETWORK_UNAVAILABLE);
    let tolerations = spec.tolerations.get_or_insert_default();
    for (key, effect) in TOLERATED.iter().copied().chain(network) {
        // Replace the set's own toleration for this taint, so that it has no time limit and no value.
        tolerations
            .retain(|existing| existing.key.as_deref() != Some(key) || existing.effect.as_deref() != Some(effect));
        tolerations.push(Toleration {
            key: Some(key.to_owned()),
            operator: Some("Exists".to_owned()),
            effect: Some(effect.to_owned()),
            ..Toleration::default()
        });
    }
    template
}

/// Builds the pod for a node.
pub(super) fn pod_for(set: &DaemonSet, template: &PodTemplateSpec, node: &str) -> Pod {
    let mut pod = pod_control::from_template(set, template);
    let requirement = NodeSelectorRequirement {
        key: "metadata.name".to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    // This replaces the template's required node affinity, which the controller has already checked.
    let term = NodeSelectorTerm { match_fields: Some(vec![requirement]), match_expressions: None };
    let affinity = pod.spec.get_or_insert_default().affinity.get_or_insert_default();
    let affinity: &mut NodeAffinity = affinity.node_affinity.get_or_insert_default();
    affinity.required_during_scheduling_ignored_during_execution =
        Some(NodeSelector { node_selector_terms: vec![term] });
    pod
}

/// Whether a node should run a daemon pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Eligibility {
    /// It should run a pod.
    ShouldRun,
    /// It gets no new pod, but an existing one keeps running.
    KeepRunning,
    /// It must not run a pod.
    Ineligible,
}

/// Returns a node's eligibility. `spec` is the template's pod spec, including the default tolerations.
pub(super) fn node_eligibility(spec: &PodSpec, node: &Node) -> Eligibility {
    let name = node.name_any();
    let named = spec.node_name.as_deref().is_none_or(|node_name| node_name.is_empty() || node_name == name);
    if !named || !matches_node(spec, &name, node.metadata.labels.as_ref()) {
        return Eligibility::Ineligible;
    }
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let has_untolerated =
        |effect: &str| taints.clone().any(|taint| taint.effect == effect && !tolerates(tolerations, taint));
    match (has_untolerated("NoExecute"), has_untolerated("NoSchedule")) {
        (true, _) => Eligibility::Ineligible,
        (false, true) => Eligibility::KeepRunning,
        (false, false) => Eligibility::ShouldRun,
    }
}
