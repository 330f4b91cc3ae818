//! Rules and selectors: whether a webhook, policy or binding applies to a request, and in which API version.

use corten_api::meta::LabelSelector;
use corten_api::names::Names;
use corten_api::selector::Labels;
use corten_kinds::KindRef;
use serde::Deserialize;
use serde_json::Value;

use super::subject::Subject;

/// The API version in which a request matched.
#[derive(Clone)]
pub(super) enum Version {
    Requested,
    /// Another version or group of the same stored objects.
    Equivalent(KindRef),
}

/// The matching fields of a webhook, or the `MatchResources` of a policy or binding.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Criteria {
    #[serde(alias = "resourceRules")]
    pub(super) rules: Vec<Rule>,
    exclude_resource_rules: Vec<Rule>,
    match_policy: String,
    namespace_selector: Selector,
    object_selector: Selector,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Rule {
    operations: Vec<String>,
    pub(super) api_groups: Vec<String>,
    pub(super) api_versions: Vec<String>,
    pub(super) resources: Vec<String>,
    resource_names: Vec<String>,
    scope: String,
}

/// A parsed label selector. The default selects everything.
#[derive(Default, Deserialize)]
#[serde(from = "LabelSelector")]
pub(super) struct Selector(Option<Labels>);

impl From<LabelSelector> for Selector {
    fn from(selector: LabelSelector) -> Self {
        let labels = Labels::from_selector(&selector).unwrap_or_else(|_| Labels::nothing());
        Self(Some(labels).filter(|labels| !labels.is_empty()))
    }
}

impl Selector {
    pub(super) fn selects(&self, object: &Value) -> bool {
        self.0.as_ref().is_none_or(|labels| labels.matches_by(|key| object["metadata"]["labels"][key].as_str()))
    }
}

impl Criteria {
    /// Matches a webhook or a policy, which apply to nothing without rules.
    pub(super) fn matches(&self, subject: &Subject<'_>) -> Option<Version> {
        self.find(&self.rules, subject).filter(|_| self.admits(subject))
    }

    /// Matches a binding, which can only narrow what its policy matches.
    pub(super) fn narrows_to(&self, subject: &Subject<'_>) -> bool {
        (self.rules.is_empty() || self.find(&self.rules, subject).is_some()) && self.admits(subject)
    }

    /// Checks the exclusions and the selectors.
    fn admits(&self, subject: &Subject<'_>) -> bool {
        let (objects, namespaces) = (&self.object_selector, &self.namespace_selector);
        self.find(&self.exclude_resource_rules, subject).is_none()
            && (objects.0.is_none() || subject.labelled_objects().any(|object| objects.selects(object)))
            && namespaces.0.as_ref().is_none_or(|labels| subject.is_in_selected_namespace(labels))
    }

    fn find(&self, rules: &[Rule], subject: &Subject<'_>) -> Option<Version> {
        if rules.iter().any(|rule| rule.matches(subject, subject.request.kind.names())) {
            return Some(Version::Requested);
        }
        if self.match_policy == "Exact" {
            return None;
        }
        let equivalent =
            rules.iter().find_map(|rule| subject.equivalents().iter().find(|kind| rule.matches(subject, kind.names())));
        equivalent.cloned().map(Version::Equivalent)
    }
}

impl Rule {
    fn matches(&self, subject: &Subject<'_>, names: &Names<'_>) -> bool {
        let fits = |pattern: &str, value: &str| pattern == "*" || pattern == value;
        let lists = |patterns: &[String], value: &str| patterns.iter().any(|pattern| fits(pattern, value));
        let (resource, subresource) = subject.resource(names);
        let is_resource = |pattern: &String| {
            let (resource_pattern, subresource_pattern) = pattern.split_once('/').unwrap_or((pattern, ""));
            fits(resource_pattern, resource) && fits(subresource_pattern, subresource)
        };
        let other_scope = if subject.request.namespace.is_some() { "Cluster" } else { "Namespaced" };
        self.resources.iter().any(is_resource)
            && lists(&self.operations, subject.request.operation.as_str())
            && lists(&self.api_groups, names.group)
            && lists(&self.api_versions, names.version)
            && self.scope != other_scope
            && (self.resource_names.is_empty() || self.resource_names.iter().any(|name| name == subject.name()))
    }
}
