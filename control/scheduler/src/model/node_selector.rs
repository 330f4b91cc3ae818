//! Node selectors of pods and volumes, on node labels and names.

use corten_api::api::core::v1 as core;

use super::labels::Test;
use super::{NodeAttributes, hashed};

/// A pod's `nodeSelector` and required node affinity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct RequiredNodeAffinity {
    labels: Vec<(u64, u64)>,
    selector: Option<NodeSelector>,
}

/// Node selector terms, one of which must match.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct NodeSelector(Vec<NodeTerm>);

/// A node selector term: requirements that must all hold.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct NodeTerm {
    labels: Vec<Condition>,
    /// Requirements on `metadata.name`, the only supported field.
    names: Vec<Test>,
    /// The term has an invalid requirement and matches nothing.
    invalid: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Condition {
    key: u64,
    text: String,
    test: LabelTest,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum LabelTest {
    Plain(Test),
    Above(i64),
    Below(i64),
}

impl RequiredNodeAffinity {
    pub(crate) fn from_api(spec: &core::PodSpec) -> Self {
        let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
        let selector =
            affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
        let labels = spec.node_selector.iter().flatten();
        Self {
            labels: labels.map(|(key, value)| (hashed(key), hashed(value))).collect(),
            selector: selector.map(NodeSelector::from_api),
        }
    }

    /// Whether there are no requirements.
    pub(crate) fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.selector.is_none()
    }

    pub(crate) fn matches(&self, node: &NodeAttributes) -> bool {
        self.labels.iter().all(|(key, value)| node.labels.get(*key) == Some(*value))
            && self.selector.as_ref().is_none_or(|selector| selector.matches(node))
    }

    /// Returns the name hashes of the only nodes that can match, or `None` if names are unrestricted.
    pub(crate) fn names(&self) -> Option<Vec<u64>> {
        self.selector.as_ref()?.names()
    }
}

impl NodeSelector {
    pub(crate) fn from_api(selector: &core::NodeSelector) -> Self {
        Self(selector.node_selector_terms.iter().map(NodeTerm::from_api).collect())
    }

    pub(crate) fn matches(&self, node: &NodeAttributes) -> bool {
        self.0.iter().any(|term| term.matches(node))
    }

    /// Returns the name hashes to which the selector is restricted, or `None` if a term does not restrict the name.
    fn names(&self) -> Option<Vec<u64>> {
        let mut all = Vec::new();
        for term in &self.0 {
            let mut listed = term.names.iter().filter_map(|test| match test {
                Test::In(names) => Some(names.clone()),
                _ => None,
            });
            let mut names = listed.next()?;
            listed.for_each(|also| names.retain(|name| also.contains(name)));
            all.extend(names);
        }
        all.sort_unstable();
        all.dedup();
        Some(all)
    }
}

impl NodeTerm {
    /// Returns the preferred terms of an affinity, with their weights.
    pub(crate) fn preferred(affinity: &core::NodeAffinity) -> impl Iterator<Item = (i64, Self)> {
        let terms = affinity.preferred_during_scheduling_ignored_during_execution.iter().flatten();
        terms.map(|term| (i64::from(term.weight), Self::from_api(&term.preference)))
    }

    fn from_api(term: &core::NodeSelectorTerm) -> Self {
        let (mut labels, mut names, mut invalid) = (Vec::new(), Vec::new(), false);
        for requirement in term.match_expressions.iter().flatten() {
            match Condition::from_api(requirement) {
                Some(condition) => labels.push(condition),
                None => invalid = true,
            }
        }
        for requirement in term.match_fields.iter().flatten() {
            let values = requirement.values.as_deref().unwrap_or_default();
            match Test::parse(&requirement.operator, values).filter(|_| requirement.key == "metadata.name") {
                Some(test) => names.push(test),
                None => invalid = true,
            }
        }
        Self { labels, names, invalid }
    }

    pub(crate) fn matches(&self, node: &NodeAttributes) -> bool {
        // A term without conditions matches nothing.
        !(self.invalid || self.labels.is_empty() && self.names.is_empty())
            && self.labels.iter().all(|condition| condition.matches(node))
            && self.names.iter().all(|test| test.matches(Some(node.hash)))
    }
}

impl Condition {
    fn from_api(requirement: &core::NodeSelectorRequirement) -> Option<Self> {
        let values = requirement.values.as_deref().unwrap_or_default();
        let number = || values.first()?.parse().ok();
        let test = match requirement.operator.as_str() {
            "Gt" => LabelTest::Above(number()?),
            "Lt" => LabelTest::Below(number()?),
            operator => LabelTest::Plain(Test::parse(operator, values)?),
        };
        Some(Self { key: hashed(&requirement.key), text: requirement.key.clone(), test })
    }

    fn matches(&self, node: &NodeAttributes) -> bool {
        let number = || node.label_texts.get(&self.text)?.parse::<i64>().ok();
        match &self.test {
            LabelTest::Plain(test) => test.matches(node.labels.get(self.key)),
            LabelTest::Above(bound) => number().is_some_and(|value| value > *bound),
            LabelTest::Below(bound) => number().is_some_and(|value| value < *bound),
        }
    }
}
