//! Pure planning for an autoscaler: the desired replica count and the status.

use corten_api::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus, MetricStatus,
};
use corten_api::meta::Time;
use corten_base::Timestamp;

use super::behavior::{History, limit};

/// The replica count computed from one metric.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) replicas: i32,
    /// Name of the metric in conditions and events.
    pub(super) name: String,
    pub(super) status: MetricStatus,
}

/// Why a metric could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

/// Changes to make for an autoscaler.
#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// The new replica count and the reason for it.
    pub(super) scale: Option<(i32, String)>,
    /// The status, assuming that scaling succeeds.
    pub(super) status: HorizontalPodAutoscalerStatus,
    /// Reason and message of each warning event.
    pub(super) warnings: Vec<(&'static str, String)>,
}

/// The conditions of an autoscaler during a reconcile.
pub(super) struct Conditions {
    list: Vec<HorizontalPodAutoscalerCondition>,
    now: Timestamp,
}

impl Conditions {
    pub(super) fn new(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let status = autoscaler.status.as_ref();
        let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
        Self { list: status.and_then(|status| status.conditions.clone()).unwrap_or_default(), now }
    }

    pub(super) fn set(&mut self, type_: &str, is_true: bool, reason: &str, message: impl Into<String>) {
        let status = if is_true { "True" } else { "False" };
        let existing = self.list.iter().find(|entry| entry.type_ == type_ && entry.status == status);
        let since = existing.and_then(|entry| entry.last_transition_time.clone()).unwrap_or(Time(self.now));
        let condition = HorizontalPodAutoscalerCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.into()),
            last_transition_time: Some(since),
        };
        match self.list.iter_mut().find(|entry| entry.type_ == type_) {
            Some(entry) => *entry = condition,
            None => self.list.push(condition),
        }
    }

    pub(super) fn into_list(self) -> Option<Vec<HorizontalPodAutoscalerCondition>> {
        Some(self.list).filter(|list| !list.is_empty())
    }
}

/// Plans for an autoscaler. `readings` are in spec order, and unused if the replica count is out of bounds or scaling
/// is disabled.
pub(super) fn plan(
    autoscaler: &HorizontalPodAutoscaler,
    current: i32,
    readings: &[Result<Reading, Failure>],
    history: &mut History,
    now: Timestamp,
) -> Plan {
    let spec = &autoscaler.spec;
    let before = autoscaler.status.clone().unwrap_or_default();
    let mut conditions = Conditions::new(autoscaler, now);
    conditions.set(
        "AbleToScale",
        true,
        "SucceededGetScale",
        "the HPA controller was able to get the target's current scale",
    );
    history.seed(current, now);
    let mut plan = Plan::default();
    let (minimum, maximum) = (spec.min_replicas.unwrap_or(1), spec.max_replicas);
    let mut desired = current;
    let mut current_metrics = before.current_metrics.clone();
    let mut reason = String::new();
    if !needs_metrics(autoscaler, current) {
        if current == 0 && minimum != 0 {
            let message = "scaling is disabled since the replica count of the target is zero";
            conditions.set("ScalingActive", false, "ScalingDisabled", message);
        } else if current > maximum {
            desired = maximum;
            "Current number of replicas above Spec.MaxReplicas".clone_into(&mut reason);
        } else {
            desired = minimum;
            "Current number of replicas below Spec.MinReplicas".clone_into(&mut reason);
        }
    } else {
        let statuses: Vec<MetricStatus> = readings.iter().flatten().map(|reading| reading.status.clone()).collect();
        current_metrics = Some(statuses).filter(|statuses| !statuses.is_empty());
        match highest_reading(readings, current) {
            Ok(highest) => {
                let message =
                    format!("the HPA was able to successfully calculate a replica count from {}", highest.name);
                conditions.set("ScalingActive", true, "ValidMetricFound", message);
                history.record_recommendation(highest.replicas, now);
                let limited = limit(spec, current, highest.replicas, history, now);
                conditions.set("AbleToScale", true, limited.able.0, limited.able.1);
                conditions.set("ScalingLimited", limited.limited.0, limited.limited.1, limited.limited.2);
                desired = limited.replicas;
                reason = if desired < current {
                    "All metrics below target".to_owned()
                } else {
                    format!("{} above target", highest.name)
                };
            }
            Err(failure) => {
                conditions.set("ScalingActive", false, failure.reason, failure.message.clone());
                let failed = readings.iter().filter(|reading| reading.is_err()).count();
                let message = format!(
                    "invalid metrics ({failed} invalid out of {}), first error is: {}",
                    readings.len(),
                    failure.message
                );
                plan.warnings.push((failure.reason, failure.message));
                plan.warnings.push(("FailedComputeMetricsReplicas", message));
            }
        }
    }
    let mut last = before.last_scale_time;
    if desired != current {
        let message = format!("the HPA controller was able to update the target scale to {desired}");
        conditions.set("AbleToScale", true, "SucceededRescale", message);
        last = Some(Time(Timestamp::from_second(now.as_second()).unwrap_or(now)));
        plan.scale = Some((desired, reason));
    }
    plan.status = HorizontalPodAutoscalerStatus {
        current_replicas: Some(current),
        desired_replicas: desired,
        current_metrics,
        last_scale_time: last,
        observed_generation: autoscaler.metadata.generation,
        conditions: conditions.into_list(),
    };
    plan
}

/// Whether metrics apply: not if the replica count is out of bounds or scaling is disabled.
pub(super) fn needs_metrics(autoscaler: &HorizontalPodAutoscaler, current: i32) -> bool {
    let minimum = autoscaler.spec.min_replicas.unwrap_or(1);
    current >= minimum && current <= autoscaler.spec.max_replicas && (current > 0 || minimum == 0)
}

/// Returns the reading with the highest replica count. If some metrics failed, the others cannot cause a scale-down.
fn highest_reading(readings: &[Result<Reading, Failure>], current: i32) -> Result<&Reading, Failure> {
    let found = readings
        .iter()
        .flatten()
        .reduce(|highest, reading| if reading.replicas > highest.replicas { reading } else { highest });
    let failure = readings.iter().find_map(|reading| reading.as_ref().err());
    match (found, failure) {
        (Some(found), None) => Ok(found),
        (Some(found), Some(_)) if found.replicas >= current => Ok(found),
        (_, Some(failure)) => Err(failure.clone()),
        (None, None) => {
            Err(Failure { reason: "InvalidMetricSourceType", message: "the HPA has no metrics".to_owned() })
        }
    }
}
