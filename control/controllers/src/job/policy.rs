//! Pod failure policy and success policy.

use corten_api::api::batch::v1::{
    PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern, SuccessPolicy,
};
use corten_api::api::core::v1::{ContainerStatus, Pod};
use kube::ResourceExt;

use super::indexes::Indexes;

/// Action for a failed pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    /// The failure counts normally.
    Count,
    /// The failure does not count.
    Ignore,
    /// The pod's index has failed.
    FailIndex,
    /// The job has failed, for this reason.
    FailJob(String),
}

/// Returns the action of the first matching rule.
pub(super) fn match_failure_policy(policy: Option<&PodFailurePolicy>, pod: &Pod) -> FailureAction {
    for (index, rule) in policy.into_iter().flat_map(|policy| &policy.rules).enumerate() {
        let action = rule.action.as_str();
        let name = format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any());
        let found = match (&rule.on_exit_codes, &rule.on_pod_conditions) {
            (Some(codes), _) => matching_container(pod, codes).map(|(container, code)| {
                format!(
                    "Container {container} for pod {name} failed with exit code {code} matching {action} rule at index {index}"
                )
            }),
            (None, Some(patterns)) => matching_condition(pod, patterns)
                .map(|condition| format!("Pod {name} has condition {condition} matching {action} rule at index {index}")),
            (None, None) => None,
        };
        match (found, action) {
            (None, _) => {}
            (Some(_), "Ignore") => return FailureAction::Ignore,
            (Some(_), "FailIndex") => return FailureAction::FailIndex,
            (Some(message), "FailJob") => return FailureAction::FailJob(message),
            (Some(_), _) => return FailureAction::Count,
        }
    }
    FailureAction::Count
}

fn matching_container<'a>(pod: &'a Pod, codes: &PodFailurePolicyOnExitCodesRequirement) -> Option<(&'a str, i32)> {
    let status = pod.status.as_ref()?;
    let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    let of_name =
        |container: &&ContainerStatus| codes.container_name.as_ref().is_none_or(|name| *name == container.name);
    all.filter(of_name).find_map(|container| {
        let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
        let listed = codes.values.contains(&code);
        let is_match = if codes.operator == "In" { listed } else { !listed };
        (code != 0 && is_match).then_some((container.name.as_str(), code))
    })
}

fn matching_condition<'a>(pod: &'a Pod, patterns: &[PodFailurePolicyOnPodConditionsPattern]) -> Option<&'a str> {
    let conditions = pod.status.as_ref()?.conditions.as_deref()?;
    let is_match = |kind: &str, status: &str| {
        patterns.iter().any(|pattern| pattern.type_ == kind && pattern.status.as_deref().unwrap_or("True") == status)
    };
    conditions
        .iter()
        .find(|condition| is_match(&condition.type_, &condition.status))
        .map(|condition| condition.type_.as_str())
}

/// Returns the condition message for the first success policy rule that is met.
pub(super) fn match_success_policy(policy: &SuccessPolicy, done: &Indexes, completions: i32) -> Option<String> {
    let met = policy.rules.iter().position(|rule| match (&rule.succeeded_indexes, rule.succeeded_count) {
        (Some(text), count) => {
            let required = Indexes::parse(text, completions);
            required.intersection_count(done) >= count.unwrap_or(required.total())
        }
        (None, Some(count)) => done.total() >= count,
        (None, None) => false,
    });
    met.filter(|_| done.total() > 0).map(|index| format!("Matched rules at index {index}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(code: i32, condition: Option<&str>) -> Pod {
        let conditions: Vec<Value> = condition.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
        let object = json!({"metadata": {"name": "p", "namespace": "a"}, "status": {
            "phase": "Failed", "conditions": conditions,
            "containerStatuses": [{"name": "main", "image": "", "imageID": "", "ready": false, "restartCount": 0,
                "state": {"terminated": {"exitCode": code}}}],
        }});
        serde_json::from_value(object).expect("a pod")
    }

    fn action_for(rules: Value, pod: &Pod) -> FailureAction {
        let policy = serde_json::from_value(json!({"rules": rules})).expect("a policy");
        match_failure_policy(Some(&policy), pod)
    }

    #[test]
    fn first_matching_rule_decides() {
        let codes = |action: &str, operator: &str, values: &[i32]| json!({"action": action, "onExitCodes": {"operator": operator, "values": values}});
        let rules = json!([
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
            codes("FailIndex", "In", &[3]),
            {"action": "FailJob", "onExitCodes": {"containerName": "other", "operator": "In", "values": [4]}},
            codes("Count", "In", &[5]),
            codes("FailJob", "NotIn", &[6, 7]),
        ]);
        assert_eq!(action_for(rules.clone(), &pod(3, Some("DisruptionTarget"))), FailureAction::Ignore);
        assert_eq!(action_for(rules.clone(), &pod(3, Some("Other"))), FailureAction::FailIndex);
        assert_eq!(action_for(rules.clone(), &pod(5, None)), FailureAction::Count);
        assert_eq!(action_for(rules.clone(), &pod(6, None)), FailureAction::Count);
        let message = "Container main for pod a/p failed with exit code 4 matching FailJob rule at index 4";
        assert_eq!(action_for(rules.clone(), &pod(4, None)), FailureAction::FailJob(message.to_owned()));
        assert_eq!(action_for(rules, &pod(0, None)), FailureAction::Count, "0 is no failure");
        let rules = json!([{"action": "FailJob", "onPodConditions": [{"type": "ConfigIssue", "status": "True"}]}]);
        let message = "Pod a/p has condition ConfigIssue matching FailJob rule at index 0";
        assert_eq!(action_for(rules, &pod(1, Some("ConfigIssue"))), FailureAction::FailJob(message.to_owned()));
    }

    #[test]
    fn success_policy_matches_by_index_count_or_both() {
        let met = |rules: Value, done: &str| {
            let policy = serde_json::from_value(json!({"rules": rules})).expect("a policy");
            match_success_policy(&policy, &Indexes::parse(done, 10), 10)
        };
        let first = Some("Matched rules at index 0".to_owned());
        assert_eq!(met(json!([{"succeededIndexes": "0,2-3"}]), "0-2"), None);
        assert_eq!(met(json!([{"succeededIndexes": "0,2-3"}]), "0-3"), first);
        assert_eq!(met(json!([{"succeededIndexes": "0,2-3", "succeededCount": 2}]), "1-2,3"), first);
        assert_eq!(met(json!([{"succeededCount": 2}]), "5"), None);
        let second = Some("Matched rules at index 1".to_owned());
        assert_eq!(met(json!([{"succeededIndexes": "9"}, {"succeededCount": 2}]), "5,7"), second);
        assert_eq!(met(json!([{"succeededCount": 0}]), ""), None);
    }
}
