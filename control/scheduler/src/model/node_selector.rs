//! Node selectors of pods and volumes, on node labels and names.

use corten_api::api::core::v1 as core;

use super::labels::Test;
use super::{NodeFacts, hashed};

/// A pod's `nodeSelector` and required node affinity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct RequiredNodes {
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
    broken: bool,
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

impl RequiredNodes {
    pub(crate) fn of(spec: &core::PodSpec) -> Self {
        let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
        let selector = affinity.and_then(|own| own.required_during_scheduling_ignored_during_execution.as_ref());
        let labels = spec.node_selector.iter().flatten();
        Self {
            labels: labels.map(|(key, value)| (hashed(key), hashed(value))).collect(),
            selector: selector.map(NodeSelector::of),
        }
    }

    /// Whether there are no requirements.
    pub(crate) fn is_nothing(&self) -> bool {
        self.labels.is_empty() && self.selector.is_none()
    }

    pub(crate) fn accept(&self, node: &NodeFacts) -> bool {
        self.labels.iter().all(|(key, value)| node.labels.get(*key) == Some(*value))
            && self.selector.as_ref().is_none_or(|selector| selector.matches(node))
    }

    /// Returns the name hashes of the only nodes that can match, or `None` if names are unrestricted.
    pub(crate) fn names(&self) -> Option<Vec<u64>> {
        self.selector.as_ref()?.names()
    }
}

impl NodeSelector {
    pub(crate) fn of(selector: &core::NodeSelector) -> Self {
        Self(selector.node_selector_terms.iter().map(NodeTerm::of).collect())
    }

    pub(crate) fn matches(&self, node: &NodeFacts) -> bool {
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
    pub(crate) fn of(term: &core::NodeSelectorTerm) -> Self {
        let (mut labels, mut names, mut broken) = (Vec::new(), Vec::new(), false);
        for requirement in term.match_expressions.iter().flatten() {
            match Condition::of(requirement) {
                Some(condition) => labels.push(condition),
                None => broken = true,
            }
        }
        for requirement in term.match_fields.iter().flatten() {
            let values = requirement.values.as_deref().unwrap_or_default();
            match Test::of(&requirement.operator, values).filter(|_| requirement.key == "metadata.name") {
                Some(test) => names.push(test),
                None => broken = true,
            }
        }
        Self { labels, names, broken }
    }

    pub(crate) fn matches(&self, node: &NodeFacts) -> bool {
        // A term without conditions matches nothing.
        !(self.broken || self.labels.is_empty() && self.names.is_empty())
            && self.labels.iter().all(|condition| condition.holds(node))
            && self.names.iter().all(|test| test.holds(Some(node.hash)))
    }
}

impl Condition {
    fn of(requirement: &core::NodeSelectorRequirement) -> Option<Self> {
        let values = requirement.values.as_deref().unwrap_or_default();
        let number = || values.first()?.parse().ok();
        let test = match requirement.operator.as_str() {
            "Gt" => LabelTest::Above(number()?),
            "Lt" => LabelTest::Below(number()?),
            operator => LabelTest::Plain(Test::of(operator, values)?),
        };
        Some(Self { key: hashed(&requirement.key), text: requirement.key.clone(), test })
    }

    fn holds(&self, node: &NodeFacts) -> bool {
        let number = || node.label_texts.get(&self.text)?.parse::<i64>().ok();
        match &self.test {
            LabelTest::Plain(test) => test.holds(node.labels.get(self.key)),
            LabelTest::Above(bound) => number().is_some_and(|own| own > *bound),
            LabelTest::Below(bound) => number().is_some_and(|own| own < *bound),
        }
    }
}
