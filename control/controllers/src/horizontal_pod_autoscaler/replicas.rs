//! Replica calculator: computes a replica count from metric values. Pure.
//!
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#algorithm-details> Invariant: pods
//! without metrics only ever dampen scaling.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use corten_api::quantity::Quantity;
use corten_base::Timestamp;
use kube::ResourceExt;

use crate::pods::{is_running_and_ready, phase};

/// CPU initialization period: for this long after a pod starts, its CPU usage may not be representative.
const CPU_INITIALIZATION_PERIOD: Duration = Duration::from_secs(300);
/// A pod that became unready this soon after its start counts as never having been ready.
const INITIAL_READINESS_DELAY: Duration = Duration::from_secs(30);

/// A metric sample of one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sample {
    /// In milli-units.
    pub(super) value: i64,
    /// End and length of the measurement window.
    pub(super) at: Timestamp,
    pub(super) window: Duration,
}

/// Samples by pod name.
pub(super) type Samples = BTreeMap<String, Sample>;

/// How far the usage ratio may deviate from 1 without causing scaling.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    pub(super) up: f64,
    pub(super) down: f64,
}

impl Tolerance {
    fn contains(self, ratio: f64) -> bool {
        ratio >= 1.0 - self.down && ratio <= 1.0 + self.up
    }
}

/// The target of a metric.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    /// Percentage of the pods' requests.
    Utilization(i64),
    /// Average value per pod, in milli-units.
    Average(i64),
}

/// The replica count proposed by one metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Proposal {
    pub(super) replicas: i32,
    /// Percentage of the requests, for a utilization target.
    pub(super) utilization: Option<i64>,
    /// Average value per pod, in milli-units.
    pub(super) average: i64,
}

/// The resource and container that a metric measures.
#[derive(Clone, Copy, Debug)]
pub(super) struct MetricSource<'a> {
    /// `cpu`, `memory`, or empty for a custom pod metric.
    pub(super) resource: &'a str,
    /// Restricts the metric to one container.
    pub(super) container: Option<&'a str>,
}

/// Computes the replica count for a per-pod metric.
pub(super) fn from_pod_metrics(
    current: i32,
    pods: &[&Pod],
    mut samples: Samples,
    source: MetricSource<'_>,
    (target, tolerance): (Target, Tolerance),
    now: Timestamp,
) -> Result<Proposal, String> {
    if pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".to_owned());
    }
    let groups = PodGroups::new(pods, &samples, source.resource == "cpu", now);
    samples.retain(|pod, _| !groups.ignored.contains(pod) && !groups.unready.contains(pod));
    if samples.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    let mut values: BTreeMap<String, i64> = samples.into_iter().map(|(pod, sample)| (pod, sample.value)).collect();
    let requests = match target {
        Target::Utilization(_) => requests(pods, source)?,
        Target::Average(_) => BTreeMap::new(),
    };
    let (ratio, utilization, average) = usage(&values, &requests, target)?;
    let proposal = |replicas| Proposal { replicas, utilization, average };
    let up_with_unready = !groups.unready.is_empty() && ratio > 1.0;
    if !up_with_unready && groups.missing.is_empty() {
        if tolerance.contains(ratio) {
            return Ok(proposal(current));
        }
        return Ok(proposal(ceil(ratio * groups.ready)));
    }
    for pod in &groups.missing {
        let assumed = match target {
            // When scaling down, assume that pods without metrics are fully used.
            Target::Utilization(percent) if ratio < 1.0 => {
                requests.get(pod).copied().unwrap_or(0) * percent.max(100) / 100
            }
            Target::Average(value) if ratio < 1.0 => value,
            _ => 0,
        };
        values.insert(pod.clone(), assumed);
    }
    if up_with_unready {
        values.extend(groups.unready.iter().map(|pod| (pod.clone(), 0)));
    }
    let (adjusted, ..) = usage(&values, &requests, target)?;
    // Do not scale if the assumed values bring the ratio within tolerance or reverse its direction.
    if tolerance.contains(adjusted) || (ratio < 1.0 && adjusted > 1.0) || (ratio > 1.0 && adjusted < 1.0) {
        return Ok(proposal(current));
    }
    let replicas = ceil(adjusted * count(values.len()));
    let reversed = (adjusted < 1.0 && replicas > current) || (adjusted > 1.0 && replicas < current);
    Ok(proposal(if reversed { current } else { replicas }))
}

/// Computes the replica count for an object or external metric with a value target, in milli-units.
pub(super) fn from_value(current: i32, ready: usize, value: i64, target: i64, tolerance: Tolerance) -> Proposal {
    let ratio = divide(value, target);
    let replicas = if current == 0 {
        ceil(ratio)
    } else if tolerance.contains(ratio) {
        current
    } else {
        ceil(ratio * count(ready))
    };
    Proposal { replicas, utilization: None, average: value }
}

/// Computes the replica count for an object or external metric with a per-pod average target.
pub(super) fn from_average_value(status_replicas: i32, value: i64, target: i64, tolerance: Tolerance) -> Proposal {
    let ratio = if status_replicas == 0 { f64::INFINITY } else { divide(value, target) / f64::from(status_replicas) };
    let replicas = if tolerance.contains(ratio) { status_replicas } else { ceil(divide(value, target)) };
    let replicas_now = i64::from(status_replicas);
    let average = if replicas_now == 0 { 0 } else { (value + replicas_now - 1) / replicas_now };
    Proposal { replicas, utilization: None, average }
}

/// Counts the running and ready pods.
pub(super) fn ready_count(pods: &[&Pod]) -> usize {
    pods.iter().filter(|pod| is_running_and_ready(pod)).count()
}

/// Pods grouped by readiness and metric availability.
#[derive(Debug, Default)]
struct PodGroups {
    ready: f64,
    unready: Vec<String>,
    missing: Vec<String>,
    ignored: Vec<String>,
}

impl PodGroups {
    fn new(pods: &[&Pod], samples: &Samples, cpu: bool, now: Timestamp) -> Self {
        let mut groups = Self::default();
        for pod in pods {
            let name = pod.name_any();
            if pod.metadata.deletion_timestamp.is_some() || phase(pod) == "Failed" {
                groups.ignored.push(name);
            } else if phase(pod) == "Pending" {
                groups.unready.push(name);
            } else if let Some(sample) = samples.get(&name) {
                if cpu && is_initializing(pod, *sample, now) {
                    groups.unready.push(name);
                } else {
                    groups.ready += 1.0;
                }
            } else {
                groups.missing.push(name);
            }
        }
        groups
    }
}

/// Whether a pod's CPU sample may still include its startup load.
fn is_initializing(pod: &Pod, sample: Sample, now: Timestamp) -> bool {
    let Some(status) = &pod.status else { return true };
    let condition = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready");
    let (Some(condition), Some(start)) = (condition, &status.start_time) else { return true };
    let Some(since) = condition.last_transition_time.as_ref().map(|time| time.0) else { return true };
    if start.0 + CPU_INITIALIZATION_PERIOD > now {
        // The sample window starts before the pod became ready.
        condition.status == "False" || sample.at < since + sample.window
    } else {
        condition.status == "False" && start.0 + INITIAL_READINESS_DELAY > since
    }
}

/// Returns each pod's request, in milli-units.
fn requests(pods: &[&Pod], source: MetricSource<'_>) -> Result<BTreeMap<String, i64>, String> {
    let mut all = BTreeMap::new();
    for pod in pods {
        let Some(spec) = &pod.spec else { continue };
        let sidecar =
            |container: &&corten_api::api::core::v1::Container| container.restart_policy.as_deref() == Some("Always");
        let sidecars = spec.init_containers.iter().flatten().filter(sidecar);
        let mut sum = 0_i64;
        for container in spec.containers.iter().chain(sidecars) {
            if source.container.is_some_and(|name| name != container.name) {
                continue;
            }
            let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
            let amount = requests.and_then(|requests| requests.get(source.resource));
            let amount = amount.and_then(|amount| Quantity::from_api(amount).ok()).ok_or_else(|| {
                let (resource, name) = (source.resource, pod.name_any());
                format!("missing request for {resource} in container {} of Pod {name}", container.name)
            })?;
            sum = sum.saturating_add(amount.millis());
        }
        all.insert(pod.name_any(), sum);
    }
    Ok(all)
}

/// Returns the ratio of usage to target, the utilization percentage and the average value.
fn usage(
    values: &BTreeMap<String, i64>,
    requests: &BTreeMap<String, i64>,
    target: Target,
) -> Result<(f64, Option<i64>, i64), String> {
    let mean = |total: i64, count: usize| total / i64::try_from(count).unwrap_or(i64::MAX).max(1);
    match target {
        Target::Average(target) => {
            let average = mean(values.values().copied().fold(0, i64::saturating_add), values.len());
            Ok((divide(average, target), None, average))
        }
        Target::Utilization(target) => {
            let pairs: Vec<(i64, i64)> =
                values.iter().filter_map(|(pod, value)| Some((*value, *requests.get(pod)?))).collect();
            let total = pairs.iter().fold(0_i64, |sum, (value, _)| sum.saturating_add(*value));
            let requested = pairs.iter().fold(0_i64, |sum, (_, request)| sum.saturating_add(*request));
            if requested == 0 {
                return Err("no metrics returned matched known pods".to_owned());
            }
            let percent = i64::try_from(i128::from(total) * 100 / i128::from(requested)).unwrap_or(i64::MAX);
            Ok((divide(percent, target), Some(percent), mean(total, pairs.len())))
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "f64 is precise enough for ratios")]
fn divide(value: i64, by: i64) -> f64 {
    value as f64 / by as f64
}

#[expect(clippy::cast_precision_loss, reason = "pod counts are far below 2^52")]
fn count(number: usize) -> f64 {
    number as f64
}

/// Rounds up and clamps; NaN becomes 0.
#[expect(clippy::cast_possible_truncation, reason = "clamped to the range first")]
pub(super) fn ceil(number: f64) -> i32 {
    if number.is_nan() { 0 } else { number.ceil().clamp(0.0, f64::from(i32::MAX)) as i32 }
}
