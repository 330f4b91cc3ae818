//! Fetches metrics and passes them to the calculations in `replicas`.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::api::autoscaling::v2::{
    ContainerResourceMetricStatus, ExternalMetricStatus, MetricIdentifier, MetricSpec, MetricStatus, MetricTarget,
    MetricValueStatus, ObjectMetricStatus, PodsMetricStatus, ResourceMetricStatus,
};
use corten_api::api::core::v1::Pod;
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::meta::LabelSelector;
use corten_api::quantity::Quantity;
use corten_base::Timestamp;
use corten_base::duration;
use corten_client::error_message;
use kube::Client;
use serde_json::Value;

use super::plan::{Failure, Reading};
use super::replicas::{
    MetricSource, Proposal, Sample, Samples, Target, Tolerance, from_average_value, from_pod_metrics, from_value,
    ready_count,
};
use super::targets::{get, percent_encode, resource_of};

const RESOURCES: &str = "/apis/metrics.k8s.io/v1beta1";
const CUSTOM: &str = "/apis/custom.metrics.k8s.io";
const EXTERNAL: &str = "/apis/external.metrics.k8s.io/v1beta1";

/// Reads the metrics of one scale target.
pub(super) struct MetricsReader<'a> {
    pub(super) client: &'a Client,
    pub(super) namespace: &'a str,
    /// The target's selector, as text.
    pub(super) selector: &'a str,
    pub(super) pods: &'a [&'a Pod],
    /// The target's `spec.replicas` and `status.replicas`.
    pub(super) current: i32,
    pub(super) status_replicas: i32,
    pub(super) tolerance: Tolerance,
    pub(super) now: Timestamp,
}

impl MetricsReader<'_> {
    /// Reads one metric and computes its replica count.
    pub(super) async fn read(&self, metric: &MetricSpec) -> Result<Reading, Failure> {
        let (reason, read) = match metric.type_.as_str() {
            "Resource" => ("FailedGetResourceMetric", self.resource(metric).await),
            "ContainerResource" => ("FailedGetContainerResourceMetric", self.container(metric).await),
            "Pods" => ("FailedGetPodsMetric", self.pods(metric).await),
            "Object" => ("FailedGetObjectMetric", self.object(metric).await),
            "External" => ("FailedGetExternalMetric", self.external(metric).await),
            other => ("InvalidMetricSourceType", Err(format!("unknown metric source type {other:?}"))),
        };
        let describe = |error| format!("the HPA was unable to compute the replica count: {error}");
        read.map_err(|error| Failure { reason, message: describe(error) })
    }

    async fn resource(&self, metric: &MetricSpec) -> Result<Reading, String> {
        let source = metric.resource.as_ref().ok_or("invalid metric source: resource is not set")?;
        let about = MetricSource { resource: &source.name, container: None };
        let proposal = self.resource_proposal(about, &source.target).await?;
        let current = value_status(proposal, &source.target);
        let status = ResourceMetricStatus { name: source.name.clone(), current };
        let name = match source.target.average_utilization {
            Some(_) => format!("{} resource utilization (percentage of request)", source.name),
            None => format!("{} resource", source.name),
        };
        let status = MetricStatus { type_: metric.type_.clone(), resource: Some(status), ..MetricStatus::default() };
        Ok(Reading { replicas: proposal.replicas, name, status })
    }

    async fn container(&self, metric: &MetricSpec) -> Result<Reading, String> {
        let source = metric.container_resource.as_ref().ok_or("invalid metric source: containerResource is not set")?;
        let about = MetricSource { resource: &source.name, container: Some(&source.container) };
        let proposal = self.resource_proposal(about, &source.target).await?;
        let current = value_status(proposal, &source.target);
        let status =
            ContainerResourceMetricStatus { name: source.name.clone(), container: source.container.clone(), current };
        let name = match source.target.average_utilization {
            Some(_) => format!("{} container resource utilization (percentage of request)", source.name),
            None => format!("{} container resource", source.name),
        };
        let status =
            MetricStatus { type_: metric.type_.clone(), container_resource: Some(status), ..MetricStatus::default() };
        Ok(Reading { replicas: proposal.replicas, name, status })
    }

    async fn resource_proposal(&self, source: MetricSource<'_>, target: &MetricTarget) -> Result<Proposal, String> {
        let goal = match (target.average_utilization, &target.average_value) {
            (Some(percent), _) => Target::Utilization(percent.into()),
            (None, Some(value)) => Target::Average(millis(value)?),
            (None, None) => return Err("invalid resource metric source: neither an average utilization target nor an average value (usage) target was set".to_owned()),
        };
        let path =
            format!("{RESOURCES}/namespaces/{}/pods?labelSelector={}", self.namespace, percent_encode(self.selector));
        let unable = |error| {
            format!(
                "failed to get {} utilization: unable to get metrics for resource {}: unable to fetch metrics from resource metrics API: {}",
                source.resource,
                source.resource,
                error_message(&error)
            )
        };
        let list = get(self.client, &path).await.map_err(unable)?;
        let samples = resource_samples(&list, source);
        from_pod_metrics(self.current, self.pods, samples, source, (goal, self.tolerance), self.now)
    }

    async fn pods(&self, metric: &MetricSpec) -> Result<Reading, String> {
        let source = metric.pods.as_ref().ok_or("invalid metric source: pods is not set")?;
        let target =
            source.target.average_value.as_ref().ok_or("invalid pods metric source: averageValue is not set")?;
        let name = &source.metric.name;
        let path = format!(
            "namespaces/{}/pods/*/{}?labelSelector={}&metricLabelSelector={}",
            self.namespace,
            percent_encode(name),
            percent_encode(self.selector),
            percent_encode(&selector_string(source.metric.selector.as_ref()))
        );
        let unable = |error| {
            format!(
                "unable to get metric {name}: unable to fetch metrics from custom metrics API: {}",
                error_message(&error)
            )
        };
        let list = self.get_custom(&path).await.map_err(unable)?;
        let about = MetricSource { resource: "", container: None };
        let target = (Target::Average(millis(target)?), self.tolerance);
        let proposal = from_pod_metrics(self.current, self.pods, custom_samples(&list), about, target, self.now)?;
        let current =
            MetricValueStatus { average_value: Some(quantity(proposal.average)), ..MetricValueStatus::default() };
        let status = PodsMetricStatus { metric: source.metric.clone(), current };
        let status = MetricStatus { type_: metric.type_.clone(), pods: Some(status), ..MetricStatus::default() };
        Ok(Reading { replicas: proposal.replicas, name: format!("pods metric {name}"), status })
    }

    async fn object(&self, metric: &MetricSpec) -> Result<Reading, String> {
        let source = metric.object.as_ref().ok_or("invalid metric source: object is not set")?;
        let (described, name) = (&source.described_object, &source.metric.name);
        let version = described.api_version.as_deref().unwrap_or("v1");
        let group = version.split_once('/').map_or(String::new(), |(group, _)| format!(".{group}"));
        let object = if described.kind == "Namespace" && group.is_empty() {
            // An autoscaler may read only the metrics of its own namespace, whichever it names.
            "metrics".to_owned()
        } else {
            let resource = resource_of(self.client, version, &described.kind).await?;
            format!("{resource}{group}/{}", percent_encode(&described.name))
        };
        let selector = percent_encode(&selector_string(source.metric.selector.as_ref()));
        let path =
            format!("namespaces/{}/{object}/{}?metricLabelSelector={selector}", self.namespace, percent_encode(name));
        let unable = |error| {
            format!(
                "unable to get metric {name}: {} on {}: unable to fetch metrics from custom metrics API: {}",
                described.kind,
                described.name,
                error_message(&error)
            )
        };
        let list = self.get_custom(&path).await.map_err(unable)?;
        let value = metric_value(&list["items"][0]);
        let value = value.ok_or_else(|| format!("no metrics returned from custom metrics API for {name}"))?;
        let (proposal, current) = self.value_proposal(value, &source.target)?;
        let status = ObjectMetricStatus { metric: source.metric.clone(), described_object: described.clone(), current };
        let status = MetricStatus { type_: metric.type_.clone(), object: Some(status), ..MetricStatus::default() };
        Ok(Reading { replicas: proposal.replicas, name: format!("{} metric {name}", described.kind), status })
    }

    async fn external(&self, metric: &MetricSpec) -> Result<Reading, String> {
        let source = metric.external.as_ref().ok_or("invalid metric source: external is not set")?;
        let MetricIdentifier { name, selector } = &source.metric;
        let selector = selector_string(selector.as_ref());
        let (metric_path, query) = (percent_encode(name), percent_encode(&selector));
        let path = format!("{EXTERNAL}/namespaces/{}/{metric_path}?labelSelector={query}", self.namespace);
        let unable = |error| {
            format!(
                "unable to get external metric {}/{name}/{selector}: unable to fetch metrics from external metrics API: {}",
                self.namespace,
                error_message(&error)
            )
        };
        let list = get(self.client, &path).await.map_err(unable)?;
        let values: Vec<i64> = list["items"].as_array().into_iter().flatten().filter_map(metric_value).collect();
        if values.is_empty() {
            return Err(format!("no metrics returned from external metrics API for {name}"));
        }
        let sum = values.into_iter().fold(0, i64::saturating_add);
        let (proposal, current) = self.value_proposal(sum, &source.target)?;
        let status = ExternalMetricStatus { metric: source.metric.clone(), current };
        let status = MetricStatus { type_: metric.type_.clone(), external: Some(status), ..MetricStatus::default() };
        Ok(Reading { replicas: proposal.replicas, name: format!("external metric {name}({selector})"), status })
    }

    /// Reads from the custom metrics API. Many adapters register only its older version.
    async fn get_custom(&self, path: &str) -> Result<Value, kube::Error> {
        let group = get(self.client, CUSTOM).await?;
        let mut offered =
            group["versions"].as_array().into_iter().flatten().filter_map(|entry| entry["version"].as_str());
        let version = offered.find(|version| ["v1beta1", "v1beta2"].contains(version)).unwrap_or("v1beta2");
        get(self.client, &format!("{CUSTOM}/{version}/{path}")).await
    }

    /// Computes the proposal for a single value, against a total or a per-pod average target.
    fn value_proposal(&self, value: i64, target: &MetricTarget) -> Result<(Proposal, MetricValueStatus), String> {
        if let Some(share) = &target.average_value {
            let proposal = from_average_value(self.status_replicas, value, millis(share)?, self.tolerance);
            let average_value = Some(quantity(proposal.average));
            return Ok((proposal, MetricValueStatus { average_value, ..MetricValueStatus::default() }));
        }
        let goal = target.value.as_ref().ok_or("neither a value target nor an average value target was set")?;
        let proposal = from_value(self.current, ready_count(self.pods), value, millis(goal)?, self.tolerance);
        Ok((proposal, MetricValueStatus { value: Some(quantity(value)), ..MetricValueStatus::default() }))
    }
}

fn value_status(proposal: Proposal, target: &MetricTarget) -> MetricValueStatus {
    let percent = target.average_utilization.and(proposal.utilization);
    MetricValueStatus {
        average_value: Some(quantity(proposal.average)),
        average_utilization: percent.map(|percent| i32::try_from(percent).unwrap_or(i32::MAX)),
        value: None,
    }
}

fn quantity(millis: i64) -> ApiQuantity {
    ApiQuantity(Quantity::from_millis(millis).to_string())
}

fn millis(text: &ApiQuantity) -> Result<i64, String> {
    let value = Quantity::from_api(text).map_err(|error| error.to_string())?.millis();
    // Validation rejects other values; this guards the division.
    if value > 0 { Ok(value) } else { Err(format!("the target {} is not positive", text.0)) }
}

fn selector_string(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return String::new() };
    corten_api::selector::Labels::from_selector(selector).map(|labels| labels.to_string()).unwrap_or_default()
}

/// Sums the container usage of each pod. A pod is skipped if any of its containers lacks the metric.
fn resource_samples(list: &Value, about: MetricSource<'_>) -> Samples {
    let mut samples = BTreeMap::new();
    for item in list["items"].as_array().into_iter().flatten() {
        let containers = item["containers"].as_array().cloned().unwrap_or_default();
        let matching =
            containers.iter().filter(|container| about.container.is_none_or(|name| container["name"] == name));
        let values: Option<Vec<i64>> = matching
            .map(|container| Some(container["usage"][about.resource].as_str()?.parse::<Quantity>().ok()?.millis()))
            .collect();
        let Some(values) = values.filter(|values| !values.is_empty()) else { continue };
        let value = values.into_iter().fold(0, i64::saturating_add);
        let window = item["window"].as_str().and_then(duration::parse).unwrap_or_default();
        if let Some((name, sample)) = sample(item, &item["metadata"]["name"], value, window) {
            samples.insert(name, sample);
        }
    }
    samples
}

fn custom_samples(list: &Value) -> Samples {
    let items = list["items"].as_array().into_iter().flatten();
    let read = |item: &Value| {
        let window = Duration::from_secs(item["windowSeconds"].as_u64().or(item["window"].as_u64()).unwrap_or(60));
        sample(item, &item["describedObject"]["name"], metric_value(item)?, window)
    };
    items.filter_map(read).collect()
}

/// Returns the value of a custom or external metric in milli-units. A quantity may be a JSON number.
fn metric_value(item: &Value) -> Option<i64> {
    let text = item["value"].as_str().map_or_else(|| item["value"].to_string(), str::to_owned);
    Some(text.parse::<Quantity>().ok()?.millis())
}

fn sample(item: &Value, name: &Value, value: i64, window: Duration) -> Option<(String, Sample)> {
    let at = item["timestamp"].as_str()?.parse().ok()?;
    Some((name.as_str()?.to_owned(), Sample { value, at, window }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn samples_are_read() {
        let list = json!({"items": [
            {"metadata": {"name": "a"}, "timestamp": "2026-01-01T00:00:00Z", "window": "1m30s",
                "containers": [{"name": "x", "usage": {"cpu": "100m"}}, {"name": "y", "usage": {"cpu": "250m"}}]},
            {"metadata": {"name": "b"}, "timestamp": "2026-01-01T00:00:00Z", "window": "30s",
                "containers": [{"name": "x", "usage": {"memory": "1Mi"}}]},
            {"metadata": {"name": "c"}},
        ]});
        let read = |resource, container| {
            let samples = resource_samples(&list, MetricSource { resource, container });
            samples.into_iter().map(|(pod, sample)| (pod, sample.value, sample.window.as_secs())).collect::<Vec<_>>()
        };
        assert_eq!(read("cpu", None), [("a".to_owned(), 350, 90)]);
        assert_eq!(read("cpu", Some("y")), [("a".to_owned(), 250, 90)]);
        assert_eq!(read("memory", None), [("b".to_owned(), 1_048_576_000, 30)]);
        let custom =
            json!({"items": [{"describedObject": {"name": "a"}, "timestamp": "2026-01-01T00:00:00Z", "value": "12"}]});
        assert_eq!(custom_samples(&custom)["a"].value, 12_000);
    }
}
