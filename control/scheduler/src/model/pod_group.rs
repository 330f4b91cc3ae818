//! The set of pods that an affinity term or a topology spread constraint selects.

use corten_api::api::core::v1::PodAffinityTerm;

use super::{HashMap, Labels, Selector, hashed};

/// Pods by namespace and labels.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PodGroup {
    /// Hashes of namespaces, sorted.
    namespaces: Vec<u64>,
    /// The namespace selector.
    namespace_selector: Option<Selector>,
    selector: Selector,
}

impl PodGroup {
    /// Pods of one namespace.
    pub(crate) fn within(namespace: u64, selector: Selector) -> Self {
        Self { namespaces: vec![namespace], namespace_selector: None, selector }
    }

    /// Whether the labels of namespaces matter.
    pub(crate) fn has_namespace_selector(&self) -> bool {
        self.namespace_selector.is_some()
    }

    /// Whether the group contains a pod with this namespace and these labels.
    pub(crate) fn contains(&self, namespace: u64, labels: &Labels, namespaces: &HashMap<u64, Labels>) -> bool {
        let is_selected = || {
            self.namespace_selector.as_ref().is_some_and(|selector| match namespaces.get(&namespace) {
                Some(labels) => selector.matches(labels),
                None => selector.is_everything(),
            })
        };
        (self.namespaces.contains(&namespace) || is_selected()) && self.selector.matches(labels)
    }
}

/// A term of pod affinity or anti-affinity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Term {
    pub(crate) group: PodGroup,
    /// The topology key.
    pub(crate) topology: u64,
}

impl Term {
    /// A term of a pod in this namespace with these labels.
    pub(crate) fn from_api(term: &PodAffinityTerm, namespace: &str, labels: &Labels) -> Self {
        let named = term.namespaces.as_deref().unwrap_or_default();
        let mut namespaces: Vec<u64> = named.iter().map(|name| hashed(name)).collect();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(hashed(namespace));
        }
        namespaces.sort_unstable();
        let same = term.match_label_keys.as_deref().unwrap_or_default();
        let other = term.mismatch_label_keys.as_deref().unwrap_or_default();
        let group = PodGroup {
            namespaces,
            namespace_selector: term.namespace_selector.as_ref().map(|selector| Selector::from_api(Some(selector))),
            selector: Selector::from_api(term.label_selector.as_ref()).with_label_keys(labels, same, other),
        };
        Self { group, topology: hashed(&term.topology_key) }
    }
}
