//! Scaling behavior: stabilization windows and rate limits. Pure.
//!
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#configurable-scaling-behavior>

use std::time::Duration;

use corten_api::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};
use corten_base::Timestamp;

use super::replicas::ceil;

/// Past recommendations and scale events, held in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// Replica counts computed from the metrics.
    pub(super) recommendations: Vec<(Timestamp, i32)>,
    /// Replicas added by each scale-up.
    pub(super) scale_ups: Vec<(Timestamp, i32)>,
    /// Replicas removed by each scale-down.
    pub(super) scale_downs: Vec<(Timestamp, i32)>,
}

/// The longest window that a rule can have.
const RETENTION: Duration = Duration::from_secs(3600);

impl History {
    /// Seeds an empty history with the current count, so that a new leader does not scale down immediately.
    pub(super) fn seed(&mut self, current: i32, now: Timestamp) {
        if self.recommendations.is_empty() {
            self.recommendations.push((now, current));
        }
    }

    /// Records a recommendation.
    pub(super) fn record_recommendation(&mut self, replicas: i32, now: Timestamp) {
        self.recommendations.push((now, replicas));
        for list in [&mut self.recommendations, &mut self.scale_ups, &mut self.scale_downs] {
            list.retain(|(at, _)| *at + RETENTION >= now);
        }
    }

    /// Records a scale event.
    pub(super) fn record_scale_event(&mut self, from: i32, to: i32, now: Timestamp) {
        if to > from {
            self.scale_ups.push((now, to - from));
        } else {
            self.scale_downs.push((now, from - to));
        }
    }
}

/// A replica count after stabilization and limits, with the reasons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Limited {
    pub(super) replicas: i32,
    /// Reason and message of the condition AbleToScale.
    pub(super) able: (&'static str, &'static str),
    /// Status, reason and message of the condition ScalingLimited.
    pub(super) limited: (bool, &'static str, &'static str),
}

/// Applies stabilization and limits to a recommendation, which `history` must already contain.
pub(super) fn limit(
    spec: &HorizontalPodAutoscalerSpec,
    current: i32,
    desired: i32,
    history: &History,
    now: Timestamp,
) -> Limited {
    let behavior = spec.behavior.clone().unwrap_or_default();
    let (up, down) = (with_defaults(behavior.scale_up, &UP), with_defaults(behavior.scale_down, &DOWN));
    let stable = stabilized(current, desired, history, (window(&up), window(&down)), now);
    let able = if stable == desired {
        ("ReadyForNewScale", "recommended size matches current size")
    } else if desired > stable {
        (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        )
    } else {
        (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        )
    };
    let (replicas, limited) = bounded(spec, current, stable, history, (&up, &down), now);
    Limited { replicas, able, limited }
}

/// Defaults for one direction: the stabilization window, and policies in percent or pods per 15 seconds.
struct Defaults {
    window: i32,
    policies: &'static [(&'static str, i32)],
}

const UP: Defaults = Defaults { window: 0, policies: &[("Pods", 4), ("Percent", 100)] };
const DOWN: Defaults = Defaults { window: 300, policies: &[("Percent", 100)] };

/// Fills in the defaults of scaling rules.
fn with_defaults(given: Option<HPAScalingRules>, defaults: &Defaults) -> HPAScalingRules {
    let mut rules = given.unwrap_or_default();
    rules.stabilization_window_seconds.get_or_insert(defaults.window);
    rules.select_policy.get_or_insert_with(|| "Max".to_owned());
    if rules.policies.as_ref().is_none_or(Vec::is_empty) {
        let policy = |(type_, value): &(&str, i32)| HPAScalingPolicy {
            type_: (*type_).to_owned(),
            value: *value,
            period_seconds: 15,
        };
        rules.policies = Some(defaults.policies.iter().map(policy).collect());
    }
    rules
}

fn window(rules: &HPAScalingRules) -> Duration {
    seconds(rules.stabilization_window_seconds.unwrap_or(0))
}

fn seconds(number: i32) -> Duration {
    Duration::from_secs(u64::try_from(number).unwrap_or(0))
}

/// Stabilizes a recommendation: uses the lowest recent one when scaling up and the highest when scaling down.
fn stabilized(current: i32, desired: i32, history: &History, (up, down): (Duration, Duration), now: Timestamp) -> i32 {
    let recent = |window: Duration| {
        history.recommendations.iter().filter(move |(at, _)| *at + window > now).map(|(_, replicas)| *replicas)
    };
    let lowest = recent(up).min().unwrap_or(desired).min(desired);
    let highest = recent(down).max().unwrap_or(desired).max(desired);
    // The scale-up window never causes a scale-down, and vice versa.
    if current < lowest {
        lowest
    } else if current > highest {
        highest
    } else {
        current
    }
}

fn bounded(
    spec: &HorizontalPodAutoscalerSpec,
    current: i32,
    desired: i32,
    history: &History,
    (up, down): (&HPAScalingRules, &HPAScalingRules),
    now: Timestamp,
) -> (i32, (bool, &'static str, &'static str)) {
    if desired > current {
        // A limit never reverses a recent scale event.
        let upper = scale_up_limit(up, current, history, now).max(current);
        let (allowed, reason, message) = if spec.max_replicas > upper {
            (upper, "ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
        } else {
            (spec.max_replicas, "TooManyReplicas", "the desired replica count is more than the maximum replica count")
        };
        if desired > allowed {
            return (allowed, (true, reason, message));
        }
    } else if desired < current {
        let lower = scale_down_limit(down, current, history, now).min(current);
        let minimum = spec.min_replicas.unwrap_or(1);
        let (allowed, reason, message) = if minimum < lower {
            (lower, "ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
        } else {
            (minimum, "TooFewReplicas", "the desired replica count is less than the minimum replica count")
        };
        if desired < allowed {
            return (allowed, (true, reason, message));
        }
    }
    (desired, (false, "DesiredWithinRange", "the desired count is within the acceptable range"))
}

/// Returns the replica count at the start of a policy's period.
fn period_start_replicas(current: i32, period: i32, history: &History, now: Timestamp) -> i32 {
    let sum = |list: &[(Timestamp, i32)]| -> i32 {
        list.iter().filter(|(at, _)| *at + seconds(period) > now).map(|(_, change)| *change).sum()
    };
    current - sum(&history.scale_ups) + sum(&history.scale_downs)
}

fn scale_up_limit(rules: &HPAScalingRules, current: i32, history: &History, now: Timestamp) -> i32 {
    let limits = rules.policies.iter().flatten().map(|policy| {
        let before = period_start_replicas(current, policy.period_seconds, history, now);
        match policy.type_.as_str() {
            "Pods" => before.saturating_add(policy.value),
            _ => ceil(f64::from(before) * (1.0 + f64::from(policy.value) / 100.0)),
        }
    });
    match rules.select_policy.as_deref() {
        Some("Disabled") => Some(current),
        Some("Min") => limits.min(),
        _ => limits.max(),
    }
    .unwrap_or(current)
}

fn scale_down_limit(rules: &HPAScalingRules, current: i32, history: &History, now: Timestamp) -> i32 {
    let limits = rules.policies.iter().flatten().map(|policy| {
        let before = period_start_replicas(current, policy.period_seconds, history, now);
        match policy.type_.as_str() {
            "Pods" => before.saturating_sub(policy.value),
            // Round down, so that any percentage removes at least one pod.
            _ => (i64::from(before) * i64::from(100 - policy.value.min(100)) / 100).try_into().unwrap_or(0),
        }
    });
    // For scaling down, the largest change is the smallest count.
    match rules.select_policy.as_deref() {
        Some("Disabled") => Some(current),
        Some("Min") => limits.max(),
        _ => limits.min(),
    }
    .unwrap_or(current)
}
