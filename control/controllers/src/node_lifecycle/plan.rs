//! Pure planning for a node.

use std::time::Duration;

use corten_api::api::core::v1::{Node, NodeCondition, Taint};
use corten_api::meta::Time;
use corten_api::well_known::{
    DISK_PRESSURE_TAINT, MEMORY_PRESSURE_TAINT, NETWORK_UNAVAILABLE_TAINT, NOT_READY_TAINT, PID_PRESSURE_TAINT,
    UNREACHABLE_TAINT, UNSCHEDULABLE_TAINT,
};
use corten_base::Timestamp;
use serde_json::{Value, json};

use super::zones::EvictionPermit;

/// A node without a heartbeat for this long is unreachable.
const MONITOR_GRACE_PERIOD: Duration = Duration::from_secs(50);
/// A node that does not respond to probes is down once its heartbeat, which is due every ten seconds, is this old.
const MISSED_HEARTBEAT: Duration = Duration::from_secs(15);
/// Interval of the checks of a node that is down, but still within its grace period.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time a new node has to post its first status.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Node conditions and their `NoSchedule` taints.
const CONDITION_TAINTS: [(&str, &str); 4] = [
    ("MemoryPressure", MEMORY_PRESSURE_TAINT),
    ("DiskPressure", DISK_PRESSURE_TAINT),
    ("NetworkUnavailable", NETWORK_UNAVAILABLE_TAINT),
    ("PIDPressure", PID_PRESSURE_TAINT),
];
/// Conditions that only the node itself reports.
const SELF_REPORTED: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

/// Changes to make for a node.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// Set when its conditions must become `Unknown`.
    pub(super) mark_unknown: Option<UnknownStatus>,
    /// Whether its last heartbeat is older than the grace period.
    pub(super) heartbeat_expired: bool,
    /// For how long it has not responded, if it is down.
    pub(super) down_for: Option<Duration>,
    /// Its taints, if they change.
    pub(super) taints: Option<Vec<Taint>>,
    /// Time until its grace period ends or its pods may be evicted.
    pub(super) requeue_after: Option<Duration>,
}

/// The status update for a node that stopped sending heartbeats.
#[derive(Debug, PartialEq)]
pub(super) struct UnknownStatus {
    /// Its conditions, set to `Unknown`.
    pub(super) conditions: Vec<Value>,
    /// Whether it was ready before.
    pub(super) was_ready: bool,
}

fn conditions(node: &Node) -> &[NodeCondition] {
    node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

/// Returns the status of a node condition (`True`, `False` or `Unknown`), if present.
pub(super) fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a str> {
    conditions(node).iter().find(|condition| condition.type_ == kind).map(|condition| condition.status.as_str())
}

fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

/// Plans for a node given the age of its last heartbeat, and the time for which it has not responded to probes.
/// `may_evict` is called only if its pods should be evicted.
pub(super) fn plan(
    node: &Node,
    heartbeat_age: Duration,
    silent_for: Option<Duration>,
    now: Timestamp,
    may_evict: impl FnOnce() -> EvictionPermit,
) -> Plan {
    let ready = condition(node, "Ready");
    let grace = if ready.is_none() { STARTUP_GRACE_PERIOD } else { MONITOR_GRACE_PERIOD };
    let expired = heartbeat_age >= grace;
    // Neither sign is enough: probes also fail if the overlay is blocked, and heartbeats while corten restarts.
    let down_for = silent_for.filter(|_| heartbeat_age >= MISSED_HEARTBEAT).or(expired.then_some(heartbeat_age));
    let next_check = match (silent_for, down_for) {
        (None, _) => grace,
        (Some(_), None) => MISSED_HEARTBEAT,
        (Some(_), Some(_)) => grace.min(heartbeat_age + RECHECK_INTERVAL),
    };
    let mut plan = Plan {
        heartbeat_expired: expired,
        down_for,
        requeue_after: (!expired).then(|| next_check - heartbeat_age),
        ..Plan::default()
    };
    if expired && ready != Some("Unknown") {
        plan.mark_unknown =
            Some(UnknownStatus { conditions: unknown_conditions(node, now), was_ready: ready == Some("True") });
        return plan;
    }
    let mut desired: Vec<(&str, &str)> = Vec::new();
    if node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true) {
        desired.push((UNSCHEDULABLE_TAINT, "NoSchedule"));
    }
    for (kind, key) in CONDITION_TAINTS {
        if condition(node, kind) == Some("True") {
            desired.push((key, "NoSchedule"));
        }
    }
    if down_for.is_some() {
        desired.push((UNREACHABLE_TAINT, "NoSchedule"));
    }
    let unhealthy_taint = match ready {
        Some("True") => None,
        Some("Unknown") => Some(UNREACHABLE_TAINT),
        _ => Some(NOT_READY_TAINT),
    };
    if let Some(key) = unhealthy_taint {
        desired.push((key, "NoSchedule"));
        let is_eviction_taint =
            |taint: &&Taint| taint.effect == "NoExecute" && [NOT_READY_TAINT, UNREACHABLE_TAINT].contains(&&*taint.key);
        let evicting = taints(node).iter().any(|taint| is_eviction_taint(&taint));
        // A node that never reported readiness has nothing to evict.
        let permit = ready.map_or(EvictionPermit::Never, |_| may_evict());
        match permit {
            EvictionPermit::Now => desired.push((key, "NoExecute")),
            // Keep an existing taint; the rate limit applies only to new ones.
            EvictionPermit::Later(_) if evicting => desired.push((key, "NoExecute")),
            EvictionPermit::Later(wait) => {
                plan.requeue_after = Some(plan.requeue_after.map_or(wait, |earliest| earliest.min(wait)));
            }
            EvictionPermit::Never => {}
        }
    }
    let after = with_taints(taints(node), &desired, now);
    plan.taints = (after != taints(node)).then_some(after);
    plan
}

/// Returns the taints with this controller's set to `desired` and all others unchanged.
fn with_taints(before: &[Taint], desired: &[(&str, &str)], now: Timestamp) -> Vec<Taint> {
    let pressures = CONDITION_TAINTS.map(|(_, key)| key);
    let is_managed = |key: &str| {
        [NOT_READY_TAINT, UNREACHABLE_TAINT, UNSCHEDULABLE_TAINT].contains(&key) || pressures.contains(&key)
    };
    let mut after: Vec<Taint> = before
        .iter()
        .filter(|taint| !is_managed(&taint.key) || desired.contains(&(taint.key.as_str(), taint.effect.as_str())))
        .cloned()
        .collect();
    for (key, effect) in desired {
        if !after.iter().any(|taint| taint.key == *key && taint.effect == *effect) {
            let at = Time(Timestamp::from_second(now.as_second()).unwrap_or(now));
            after.push(Taint {
                key: (*key).to_owned(),
                effect: (*effect).to_owned(),
                value: None,
                time_added: Some(at),
            });
        }
    }
    after
}

/// Returns the `Unknown` conditions for a node that stopped posting, or never posted, its status.
fn unknown_conditions(node: &Node, now: Timestamp) -> Vec<Value> {
    let at = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let build = |kind: &&str| {
        let existing = conditions(node).iter().find(|entry| entry.type_ == **kind);
        let (reason, message) = match existing {
            Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
            None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
        };
        let since =
            existing.filter(|entry| entry.status == "Unknown").and_then(|entry| entry.last_transition_time.clone());
        let since = since.map_or(at, |time| time.0);
        let mut condition = json!({
            "type": kind, "status": "Unknown", "reason": reason, "message": message, "lastTransitionTime": since,
        });
        if existing.is_none() {
            condition["lastHeartbeatTime"] = json!(node.metadata.creation_timestamp);
        }
        condition
    };
    SELF_REPORTED.iter().map(build).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(conditions: &[(&str, &str)], taints: Value) -> Node {
        let conditions: Vec<Value> =
            conditions.iter().map(|(kind, status)| json!({"type": kind, "status": status})).collect();
        let object = json!({
            "metadata": {"name": "n", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"taints": taints}, "status": {"conditions": conditions},
        });
        serde_json::from_value(object).expect("a node")
    }

    fn show(node: &Node, seconds_silent: u64, permit: EvictionPermit) -> String {
        let now = "2026-01-01T01:00:00Z".parse().expect("a time");
        let plan = plan(node, Duration::from_secs(seconds_silent), None, now, || permit);
        let mut parts = Vec::new();
        if let Some(loss) = &plan.mark_unknown {
            let conditions: Vec<_> = loss
                .conditions
                .iter()
                .map(|condition| {
                    format!(
                        "{}({})",
                        condition["type"].as_str().unwrap_or_default(),
                        condition["reason"].as_str().unwrap_or_default()
                    )
                })
                .collect();
            parts.push(format!("unknown {} was ready {}", conditions.join(","), loss.was_ready));
        }
        if let Some(taints) = &plan.taints {
            let short = |key: &str| key.trim_start_matches("node.kubernetes.io/").to_owned();
            let all: Vec<String> =
                taints.iter().map(|taint| format!("{}:{}", short(&taint.key), taint.effect)).collect();
            parts.push(format!("taints {}", all.join(",")));
        }
        parts.push(format!("again {:?}", plan.requeue_after.map(|delay| delay.as_secs())));
        parts.join("; ")
    }

    #[test]
    fn nodes_without_heartbeats_become_unknown_and_unhealthy_nodes_are_tainted() {
        let ready = |status| node(&[("Ready", status)], json!([]));
        let evicting = json!([
            {"key": "theirs", "effect": "NoExecute"}, {"key": NOT_READY_TAINT, "effect": "NoSchedule"},
            {"key": NOT_READY_TAINT, "effect": "NoExecute", "timeAdded": "2026-01-01T00:59:00Z"},
        ]);
        let later = EvictionPermit::Later(Duration::from_secs(7));
        let under_pressure = node(
            &[("Ready", "True"), ("MemoryPressure", "True"), ("DiskPressure", "False"), ("PIDPressure", "True")],
            json!([]),
        );
        let lines = [
            show(&ready("True"), 10, EvictionPermit::Now),
            show(&ready("True"), 60, EvictionPermit::Now),
            show(&ready("Unknown"), 60, EvictionPermit::Now),
            show(&ready("False"), 10, EvictionPermit::Now),
            show(&ready("False"), 10, later),
            show(&ready("False"), 10, EvictionPermit::Never),
            show(&node(&[("Ready", "False")], evicting.clone()), 10, later),
            show(&node(&[("Ready", "False")], evicting.clone()), 10, EvictionPermit::Never),
            show(&node(&[("Ready", "True")], evicting), 10, EvictionPermit::Now),
            show(&under_pressure, 10, EvictionPermit::Now),
            show(&node(&[], json!([])), 55, EvictionPermit::Now),
            show(&node(&[], json!([])), 65, EvictionPermit::Now),
        ];
        expect_test::expect![[r#"
            again Some(40)
            unknown Ready(NodeStatusUnknown),MemoryPressure(NodeStatusNeverUpdated),DiskPressure(NodeStatusNeverUpdated),PIDPressure(NodeStatusNeverUpdated) was ready true; again None
            taints unreachable:NoSchedule,unreachable:NoExecute; again None
            taints not-ready:NoSchedule,not-ready:NoExecute; again Some(40)
            taints not-ready:NoSchedule; again Some(7)
            taints not-ready:NoSchedule; again Some(40)
            again Some(40)
            taints theirs:NoExecute,not-ready:NoSchedule; again Some(40)
            taints theirs:NoExecute; again Some(40)
            taints memory-pressure:NoSchedule,pid-pressure:NoSchedule; again Some(40)
            taints not-ready:NoSchedule; again Some(5)
            unknown Ready(NodeStatusNeverUpdated),MemoryPressure(NodeStatusNeverUpdated),DiskPressure(NodeStatusNeverUpdated),PIDPressure(NodeStatusNeverUpdated) was ready false; again None"#]].assert_eq(&lines.join("\n"));
    }
}
