//! Pure planning for a PodDisruptionBudget.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::IntOrString;
use corten_api::api::core::v1::Pod;
use corten_api::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use corten_api::meta::{Condition, Time};
use corten_base::Timestamp;
use kube::ResourceExt;

use crate::event::Event;
use crate::int_or_percent;
use crate::pods::is_ready;

/// How long an evicted pod counts as disrupted before it is deleted.
const DELETION_TIMEOUT: Duration = Duration::from_secs(120);
const ALLOWED: &str = "DisruptionAllowed";

/// Changes to make for a budget.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The status, if it changes.
    pub(super) status: Option<PodDisruptionBudgetStatus>,
    pub(super) events: Vec<Event>,
    /// Evicted pods that were not deleted in time.
    pub(super) overdue: Vec<Arc<Pod>>,
    /// Time until the next evicted pod is overdue.
    pub(super) requeue_after: Option<Duration>,
}

/// Whether the budget depends on the scale of the pods' controllers.
pub(super) fn needs_scale(budget: &PodDisruptionBudget) -> bool {
    let spec = budget.spec.as_ref();
    spec.is_some_and(|spec| {
        spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
    })
}

/// Plans for a budget and its pods. `scale` is their controllers' total replica count, or the error in finding it.
pub(super) fn plan(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    scale: Result<i32, String>,
    now: Timestamp,
) -> Plan {
    let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let mut plan = Plan::default();
    let before = budget.status.clone().unwrap_or_default();
    let generation = budget.metadata.generation;
    if pods.is_empty() {
        plan.events.push(Event::normal("NoPods", "No matching pods found"));
    }
    let mut status = before.clone();
    match expected_counts(budget, pods, scale) {
        Err(error) => {
            let message = format!("Failed to calculate the number of expected pods: {error}");
            plan.events.push(Event::warning("CalculateExpectedPodCountFailed", message));
            // Fail safe: allow no disruptions.
            status.disruptions_allowed = Some(0);
            set_allowed(&mut status, generation, (false, "SyncFailed", &error), now);
        }
        Ok((expected_pods, desired)) => {
            let disrupted = disrupted(budget, pods, now, &mut plan);
            let alive = pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
            let healthy = alive.filter(|pod| is_ready(pod) && !disrupted.contains_key(&pod.name_any())).count();
            let healthy = i32::try_from(healthy).unwrap_or(i32::MAX);
            let allowed = if expected_pods > 0 { healthy.saturating_sub(desired).max(0) } else { 0 };
            status.current_healthy = Some(healthy);
            status.desired_healthy = Some(desired);
            status.expected_pods = Some(expected_pods);
            status.disruptions_allowed = Some(allowed);
            status.disrupted_pods = Some(disrupted).filter(|pods| !pods.is_empty());
            status.observed_generation = generation;
            let reason = if allowed > 0 { "SufficientPods" } else { "InsufficientPods" };
            set_allowed(&mut status, generation, (allowed > 0, reason, ""), now);
        }
    }
    plan.status = (status != before || budget.status.is_none()).then_some(status);
    plan
}

/// Returns the expected and the desired healthy pod counts.
fn expected_counts(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    scale: Result<i32, String>,
) -> Result<(i32, i32), String> {
    let Some(spec) = &budget.spec else { return Ok((0, 0)) };
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(max_unavailable), _) => {
            let scale = scale?;
            Ok((scale, (scale - int_or_percent::scale(scale, Some(max_unavailable), true)).max(0)))
        }
        (None, Some(IntOrString::Int(min_available))) => {
            Ok((i32::try_from(pods.len()).unwrap_or(i32::MAX), *min_available))
        }
        (None, Some(min_available)) => {
            let scale = scale?;
            Ok((scale, int_or_percent::scale(scale, Some(min_available), true)))
        }
        (None, None) => Ok((0, 0)),
    }
}

/// Returns the evicted pods that are not yet being deleted.
fn disrupted(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    now: Timestamp,
    plan: &mut Plan,
) -> BTreeMap<String, Time> {
    let before = budget.status.as_ref().and_then(|status| status.disrupted_pods.as_ref());
    let mut pending = BTreeMap::new();
    for pod in pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()) {
        let Some(since) = before.and_then(|before| before.get(&pod.name_any())) else { continue };
        let remaining =
            DELETION_TIMEOUT.saturating_sub(Duration::try_from(now.duration_since(since.0)).unwrap_or_default());
        if remaining.is_zero() {
            plan.overdue.push(Arc::clone(pod));
        } else {
            plan.requeue_after = Some(plan.requeue_after.map_or(remaining, |earliest| earliest.min(remaining)));
            pending.insert(pod.name_any(), since.clone());
        }
    }
    pending
}

fn set_allowed(
    status: &mut PodDisruptionBudgetStatus,
    generation: Option<i64>,
    (allowed, reason, message): (bool, &str, &str),
    now: Timestamp,
) {
    let text = if allowed { "True" } else { "False" };
    let conditions = status.conditions.get_or_insert_default();
    let before = conditions.iter().position(|condition| condition.type_ == ALLOWED).map(|at| conditions.remove(at));
    let since = before
        .filter(|condition| condition.status == text)
        .map_or(Time(now), |condition| condition.last_transition_time);
    conditions.push(Condition {
        type_: ALLOWED.to_owned(),
        status: text.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        observed_generation: generation,
        last_transition_time: since,
    });
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(1_767_225_600 + seconds).expect("a time")
    }

    fn budget(spec: Value, status: Value) -> PodDisruptionBudget {
        let object =
            json!({"metadata": {"name": "b", "namespace": "a", "generation": 2}, "spec": spec, "status": status});
        serde_json::from_value(object).expect("a budget")
    }

    /// Builds `ready`, `unready` or `leaving` (terminating) pods, named by index.
    fn pods(states: &[&str]) -> Vec<Arc<Pod>> {
        let pod = |(at_index, state): (usize, &&str)| {
            let ready = if *state == "unready" { "False" } else { "True" };
            let mut object = json!({"metadata": {"name": format!("p{at_index}")}, "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            if *state == "leaving" {
                object["metadata"]["deletionTimestamp"] = json!(at(0));
            }
            Arc::new(serde_json::from_value(object).expect("a pod"))
        };
        states.iter().enumerate().map(pod).collect()
    }

    fn show(spec: Value, status: Value, states: &[&str], scale: Result<i32, &str>, seconds: i64) -> String {
        let plan = plan(&budget(spec, status), &pods(states), scale.map_err(str::to_owned), at(seconds));
        let mut text = plan.status.map_or_else(
            || "unchanged".to_owned(),
            |status| {
                let number = |value: Option<i32>| value.unwrap_or(0);
                let reasons: Vec<_> =
                    status.conditions.iter().flatten().map(|condition| condition.reason.clone()).collect();
                format!(
                    "{} of {} healthy, {} desired: {} may go ({}); evicted {:?}",
                    number(status.current_healthy),
                    number(status.expected_pods),
                    number(status.desired_healthy),
                    number(status.disruptions_allowed),
                    reasons.join(","),
                    status.disrupted_pods.map(|pods| pods.into_keys().collect::<Vec<_>>()).unwrap_or_default(),
                )
            },
        );
        plan.events.iter().for_each(|event| text += &format!("; event {}", event.reason));
        plan.overdue.iter().for_each(|pod| text += &format!("; overdue {}", pod.name_any()));
        plan.requeue_after.iter().for_each(|delay| text += &format!("; again {}", delay.as_secs()));
        text
    }

    #[test]
    fn allowed_disruptions_are_healthy_minus_desired_pods() {
        let three = ["ready", "ready", "ready"];
        let evicted = json!({"disruptedPods": {"p0": at(0), "gone": at(0)}});
        let lines = [
            show(json!({"minAvailable": 2}), json!({}), &three, Ok(0), 0),
            show(json!({"minAvailable": 2}), json!({}), &["ready", "unready", "leaving"], Ok(0), 0),
            show(json!({"minAvailable": "50%"}), json!({}), &three, Ok(3), 0),
            show(json!({"maxUnavailable": 1}), json!({}), &three, Ok(3), 0),
            show(json!({"maxUnavailable": 1}), json!({}), &three, Ok(5), 0),
            show(json!({"maxUnavailable": "30%"}), json!({}), &three, Ok(3), 0),
            show(json!({"maxUnavailable": "100%"}), json!({}), &three, Ok(3), 0),
            show(json!({"maxUnavailable": 1}), json!({}), &[], Ok(0), 0),
            show(json!({"maxUnavailable": 1}), json!({}), &three, Err("found no controllers for pod \"p0\""), 0),
            show(json!({}), json!({}), &three, Ok(0), 0),
            show(json!({"minAvailable": 1}), evicted.clone(), &three, Ok(0), 30),
            show(json!({"minAvailable": 1}), evicted, &three, Ok(0), 121),
        ];
        expect_test::expect![[r#"
            3 of 3 healthy, 2 desired: 1 may go (SufficientPods); evicted []
            1 of 3 healthy, 2 desired: 0 may go (InsufficientPods); evicted []
            3 of 3 healthy, 2 desired: 1 may go (SufficientPods); evicted []
            3 of 3 healthy, 2 desired: 1 may go (SufficientPods); evicted []
            3 of 5 healthy, 4 desired: 0 may go (InsufficientPods); evicted []
            3 of 3 healthy, 2 desired: 1 may go (SufficientPods); evicted []
            3 of 3 healthy, 0 desired: 3 may go (SufficientPods); evicted []
            0 of 0 healthy, 0 desired: 0 may go (InsufficientPods); evicted []; event NoPods
            0 of 0 healthy, 0 desired: 0 may go (SyncFailed); evicted []; event CalculateExpectedPodCountFailed
            3 of 0 healthy, 0 desired: 0 may go (InsufficientPods); evicted []
            2 of 3 healthy, 1 desired: 1 may go (SufficientPods); evicted ["p0"]; again 90
            3 of 3 healthy, 1 desired: 2 may go (SufficientPods); evicted []; overdue p0"#]]
        .assert_eq(&lines.join("\n"));
    }

    #[test]
    fn unchanged_budget_is_not_updated() {
        let mut subject = budget(json!({"minAvailable": 2}), json!({}));
        let pods = pods(&["ready", "ready", "ready"]);
        subject.status = plan(&subject, &pods, Ok(0), at(0)).status;
        assert_eq!(plan(&subject, &pods, Ok(0), at(60)).status, None);
        // Other conditions are preserved.
        let more = json!({"conditions": [{"type": "Own", "status": "True", "reason": "Own", "message": "", "lastTransitionTime": at(0)}]});
        let status = plan(&budget(json!({"minAvailable": 2}), more), &pods, Ok(0), at(0)).status.expect("a status");
        assert_eq!(status.conditions.map(|all| all.len()), Some(2));
    }
}
