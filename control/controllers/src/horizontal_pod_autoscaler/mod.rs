//! HorizontalPodAutoscaler controller.
//!
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/> Invariant: missing metrics never
//! cause a scale-down.
//!
//! `metrics` fetches metrics, `replicas` computes the replica count for one metric, `behavior` applies stabilization
//! and rate limits, and `plan` decides. As upstream, past recommendations are held only in memory.

mod behavior;
mod metrics;
mod plan;
mod replicas;
mod selectors;
mod targets;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::autoscaling::v2::{HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus};
use corten_api::api::core::v1::Pod;
use corten_api::quantity::Quantity;
use corten_api::selector::Labels;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;
use kube::api::Patch;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::context::{Context, Error};
use behavior::History;
use metrics::MetricsReader;
use plan::{Conditions, Failure, Plan, needs_metrics};
use replicas::Tolerance;
use selectors::Selectors;
use targets::Scale;

/// Sync period, as upstream.
const SYNC_PERIOD: Duration = Duration::from_secs(15);
const TOLERANCE: f64 = 0.1;

pub(crate) async fn run(cx: Context) {
    let autoscalers = cx.informers.get::<HorizontalPodAutoscaler>();
    let pods = cx.informers.get::<Pod>();
    let scaler = Scaler {
        autoscalers: autoscalers.clone(),
        pods: pods.clone(),
        histories: Arc::default(),
        selectors: Arc::default(),
    };
    let queue = cx.queue.clone();
    autoscalers.on_change(move |old, new| {
        // Ignore status updates.
        let changed = new.filter(|new| old.is_none_or(|old| old.metadata.generation != new.metadata.generation));
        if let Some(autoscaler) = changed.or(old.filter(|_| new.is_none())) {
            queue.add(Key::from_object(autoscaler));
        }
    });
    tokio::join!(autoscalers.synced(), pods.synced());
    cx.run_workers(4, move |cx, key| {
        let scaler = scaler.clone();
        async move { scaler.sync(&cx, &key).await }
    })
    .await;
}

#[derive(Clone)]
struct Scaler {
    autoscalers: Informer<HorizontalPodAutoscaler>,
    pods: Informer<Pod>,
    histories: Arc<Mutex<HashMap<Key, History>>>,
    selectors: Arc<Mutex<Selectors>>,
}

impl Scaler {
    async fn sync(&self, cx: &Context, key: &Key) -> Result<Next, Error> {
        let Some(autoscaler) = self.autoscalers.by_key(key) else {
            self.histories.lock().remove(key);
            self.selectors.lock().remove(key);
            return Ok(Next::Wait);
        };
        let now = cx.config.clock.now();
        let target = &autoscaler.spec.scale_target_ref;
        let version = target.api_version.as_deref().unwrap_or("v1");
        let scale = Scale::fetch(&cx.client, &key.namespace, version, &target.kind, &target.name).await;
        let scale = match scale {
            Ok(scale) => scale,
            Err(error) => {
                let mut conditions = Conditions::new(&autoscaler, now);
                let message = format!("the HPA controller was unable to get the target's current scale: {error}");
                conditions.set("AbleToScale", false, "FailedGetScale", message);
                let status = status_with(&autoscaler, conditions);
                self.record_warnings(cx, &autoscaler, &status, &[("FailedGetScale", error)]);
                return self.update_status(cx, &autoscaler, status).await;
            }
        };
        let readings = if needs_metrics(&autoscaler, scale.spec_replicas) {
            match self.read_metrics(cx, &autoscaler, &scale).await {
                Ok(readings) => readings,
                Err(Failure { reason, message }) => {
                    let mut conditions = Conditions::new(&autoscaler, now);
                    // The condition reports a missing selector as an invalid one.
                    let condition_reason = if reason == "SelectorRequired" { "InvalidSelector" } else { reason };
                    conditions.set("ScalingActive", false, condition_reason, message.clone());
                    let status = status_with(&autoscaler, conditions);
                    self.record_warnings(cx, &autoscaler, &status, &[(reason, message)]);
                    return self.update_status(cx, &autoscaler, status).await;
                }
            }
        } else {
            Vec::new()
        };
        let mut plan = {
            let mut histories = self.histories.lock();
            plan::plan(&autoscaler, scale.spec_replicas, &readings, histories.entry(key.clone()).or_default(), now)
        };
        self.record_warnings(cx, &autoscaler, &plan.status, &plan.warnings);
        self.scale(cx, key, &autoscaler, &scale, &mut plan).await;
        self.update_status(cx, &autoscaler, plan.status).await
    }

    /// Reads the metrics of a target.
    async fn read_metrics(
        &self,
        cx: &Context,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &Scale,
    ) -> Result<Vec<Result<plan::Reading, Failure>>, Failure> {
        if scale.selector.is_empty() {
            let message = "the HPA target's scale is missing a selector".to_owned();
            return Err(Failure { reason: "SelectorRequired", message });
        }
        let selector = Labels::parse(&scale.selector).map_err(|error| {
            let message = format!("couldn't convert selector into a corresponding internal selector object: {error}");
            Failure { reason: "InvalidSelector", message }
        })?;
        let namespace = autoscaler.namespace().unwrap_or_default();
        let pods = self.pods.labelled(&namespace, &selector);
        let conflicting = self.conflicting_autoscalers(&Key::from_object(autoscaler), selector.clone(), &pods);
        if !conflicting.is_empty() {
            let (name, conflicting) = (autoscaler.name_any(), conflicting.join(", "));
            let message = format!("pods by selector {selector} are controlled by multiple HPAs: {name}, {conflicting}");
            return Err(Failure { reason: "AmbiguousSelector", message });
        }
        let pods: Vec<&Pod> = pods.iter().map(|pod| &**pod).collect();
        let reader = MetricsReader {
            client: &cx.client,
            namespace: &namespace,
            selector: &scale.selector,
            pods: &pods,
            current: scale.spec_replicas,
            status_replicas: scale.status_replicas,
            tolerance: tolerance(autoscaler),
            now: cx.config.clock.now(),
        };
        let mut readings = Vec::new();
        for metric in autoscaler.spec.metrics.iter().flatten() {
            readings.push(reader.read(metric).await);
        }
        Ok(readings)
    }

    /// Returns the other autoscalers that select some of these pods.
    fn conflicting_autoscalers(&self, key: &Key, selector: Labels, pods: &[Arc<Pod>]) -> Vec<String> {
        let labels = pods.iter().map(|pod| pod.metadata.labels.as_ref()).collect();
        let mut selectors = self.selectors.lock();
        selectors.set(key, selector);
        selectors.conflicts(key, &labels)
    }

    /// Sets the replica count; a failure is recorded in the plan's status.
    async fn scale(
        &self,
        cx: &Context,
        key: &Key,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &Scale,
        plan: &mut Plan,
    ) {
        let Some((replicas, reason)) = plan.scale.clone() else { return };
        let now = cx.config.clock.now();
        match scale.set(&cx.client, replicas).await {
            Ok(()) => {
                let mut histories = self.histories.lock();
                histories.entry(key.clone()).or_default().record_scale_event(scale.spec_replicas, replicas, now);
                drop(histories);
                let message = format!("New size: {replicas}; reason: {reason}");
                cx.normal(autoscaler, "SuccessfulRescale", message);
            }
            Err(error) => {
                let warning = format!("New size: {replicas}; reason: {reason}; error: {error}");
                let mut conditions = Conditions::new(autoscaler, now);
                let message = format!("the HPA controller was unable to update the target scale: {error}");
                conditions.set("AbleToScale", false, "FailedUpdateScale", message);
                plan.status = HorizontalPodAutoscalerStatus {
                    desired_replicas: scale.spec_replicas,
                    current_replicas: Some(scale.spec_replicas),
                    ..status_with(autoscaler, conditions)
                };
                self.record_warnings(cx, autoscaler, &plan.status, &[("FailedRescale", warning)]);
            }
        }
    }

    /// Records warning events, but only when the conditions change.
    fn record_warnings(
        &self,
        cx: &Context,
        autoscaler: &HorizontalPodAutoscaler,
        status: &HorizontalPodAutoscalerStatus,
        warnings: &[(&'static str, String)],
    ) {
        let before = autoscaler.status.as_ref().and_then(|status| status.conditions.as_ref());
        if before == status.conditions.as_ref() {
            return;
        }
        for (reason, message) in warnings {
            cx.warning(autoscaler, reason, message);
        }
    }

    /// Updates the status if it changed.
    async fn update_status(
        &self,
        cx: &Context,
        autoscaler: &HorizontalPodAutoscaler,
        status: HorizontalPodAutoscalerStatus,
    ) -> Result<Next, Error> {
        // The API server omits a zero.
        let current_replicas = status.current_replicas.filter(|&current| current != 0);
        let stored = HorizontalPodAutoscalerStatus { current_replicas, ..status.clone() };
        if autoscaler.status.as_ref() == Some(&stored) {
            return Ok(Next::RequeueAfter(SYNC_PERIOD));
        }
        let mut value = serde_json::to_value(&status)?;
        if let (Value::Object(fields), None) = (&mut value, &status.current_metrics) {
            fields.insert("currentMetrics".to_owned(), Value::Null);
        }
        let metadata = json!({"uid": autoscaler.uid(), "resourceVersion": autoscaler.resource_version()});
        cx.patch_status(autoscaler, Patch::Merge(json!({"metadata": metadata, "status": value}))).await?;
        Ok(Next::RequeueAfter(SYNC_PERIOD))
    }
}

/// Returns the current status with these conditions.
fn status_with(autoscaler: &HorizontalPodAutoscaler, conditions: Conditions) -> HorizontalPodAutoscalerStatus {
    let before = autoscaler.status.clone().unwrap_or_default();
    HorizontalPodAutoscalerStatus { conditions: conditions.into_list(), ..before }
}

fn tolerance(autoscaler: &HorizontalPodAutoscaler) -> Tolerance {
    let behavior = autoscaler.spec.behavior.clone().unwrap_or_default();
    let from_rules = |rules: Option<HPAScalingRules>| {
        let text = rules.and_then(|rules| rules.tolerance)?;
        let millis = i32::try_from(Quantity::from_api(&text).ok()?.millis()).ok()?;
        Some(f64::from(millis) / 1000.0)
    };
    Tolerance {
        up: from_rules(behavior.scale_up).unwrap_or(TOLERANCE),
        down: from_rules(behavior.scale_down).unwrap_or(TOLERANCE),
    }
}
