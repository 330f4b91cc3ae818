//! The `matchLabelKeys` and `mismatchLabelKeys` of pod affinity terms and topology spread constraints.
//!
//! Behaviour: mutatePodAffinity and mutateTopologySpreadConstraints of pkg/registry/core/pod of Kubernetes v1.36.

use std::collections::BTreeMap;

use corten_api::api::core::v1::{Pod, PodAffinityTerm, WeightedPodAffinityTerm};
use corten_api::meta::{LabelSelector, LabelSelectorRequirement};

/// Adds the values of a new pod's labels to the selectors that name their keys.
pub(super) fn merge_into_selectors(pod: &mut Pod) {
    let (Some(labels), Some(spec)) = (&pod.metadata.labels, &mut pod.spec) else { return };
    for constraint in spec.topology_spread_constraints.iter_mut().flatten() {
        merge(constraint.label_selector.as_mut(), constraint.match_label_keys.as_deref(), "In", labels);
    }
    let merge_terms = |required: &mut Option<Vec<PodAffinityTerm>>,
                       preferred: &mut Option<Vec<WeightedPodAffinityTerm>>| {
        let preferred = preferred.iter_mut().flatten().map(|weighted| &mut weighted.pod_affinity_term);
        for term in required.iter_mut().flatten().chain(preferred) {
            merge(term.label_selector.as_mut(), term.match_label_keys.as_deref(), "In", labels);
            merge(term.label_selector.as_mut(), term.mismatch_label_keys.as_deref(), "NotIn", labels);
        }
    };
    let Some(affinity) = &mut spec.affinity else { return };
    if let Some(terms) = &mut affinity.pod_affinity {
        merge_terms(
            &mut terms.required_during_scheduling_ignored_during_execution,
            &mut terms.preferred_during_scheduling_ignored_during_execution,
        );
    }
    if let Some(terms) = &mut affinity.pod_anti_affinity {
        merge_terms(
            &mut terms.required_during_scheduling_ignored_during_execution,
            &mut terms.preferred_during_scheduling_ignored_during_execution,
        );
    }
}

fn merge(
    selector: Option<&mut LabelSelector>,
    keys: Option<&[String]>,
    operator: &str,
    labels: &BTreeMap<String, String>,
) {
    let (Some(selector), Some(keys)) = (selector, keys) else { return };
    for (key, value) in keys.iter().filter_map(|key| labels.get_key_value(key)) {
        let values = Some(vec![value.clone()]);
        let requirement = LabelSelectorRequirement { key: key.clone(), operator: operator.to_owned(), values };
        let requirements = selector.match_expressions.get_or_insert_default();
        // A pod that is restored from a backup has the requirement already.
        if !requirements.contains(&requirement) {
            requirements.push(requirement);
        }
    }
}
