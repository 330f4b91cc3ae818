//! Non-streaming kubelet endpoints: health, configuration, pods, stats and metrics.

use std::sync::Arc;

use corten_api::Typed;
use corten_base::metrics::{self, Exposition, MetricType};
use futures::future::join_all;
use http::StatusCode;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::{json_response, with_type};
use crate::lookup::{Lookup, PodView};
use crate::ports::PortError;
use crate::serve::{HttpResponse, Node, Query, text};
use crate::stats::{self, PodDiskUsage};

/// Handles a request; `None` if the path is unknown.
pub(crate) async fn handle(node: &Node, path: &[&str], query: &Query) -> Option<HttpResponse> {
    let response = match path {
        ["healthz"] => Ok(text(StatusCode::OK, "ok")),
        ["pods"] => Ok(json_response(&pods(&node.lookup))),
        ["runningpods"] => Ok(json_response(&running_pods(&node.lookup))),
        ["configz"] => Ok(json_response(&json!({"kubeletconfig": node.config.to_configz()}))),
        ["stats", "summary"] => summary(node, query).await,
        ["stats", "history", rest @ ..] => Ok(super::metrics_history::handle(node, rest, query).await),
        ["stats", "usage", "node"] => {
            node.stats.machine().await.map(|machine| json_response(&json!(stats::node_metrics(&machine))))
        }
        ["stats", "usage", "pods"] => Ok(pod_usage(node, query).await),
        ["metrics"] => {
            let extra = if let Some(source) = node.extra_metrics.get() { source().await } else { String::new() };
            Ok(metrics_response(&(agent_metrics(node) + &stats::claims(&node.stats.claims().await) + &extra)))
        }
        ["metrics", "resource"] => resource_metrics(node).await,
        ["metrics", "cadvisor"] => cadvisor_metrics(node).await,
        ["metrics", "probes"] => Ok(metrics_response(&node.lookup.probes().exposition())),
        _ => return None,
    };
    Some(response.unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.message)))
}

fn metrics_response(content: &str) -> HttpResponse {
    with_type(text(StatusCode::OK, content.to_owned()), metrics::CONTENT_TYPE)
}

fn pod_list(items: Vec<Value>) -> Value {
    json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items})
}

fn pods(lookup: &Lookup) -> Value {
    pod_list(lookup.pods().iter().map(|view| view.pod.to_value().unwrap_or_default()).collect())
}

/// Lists pods with running containers, independently of the API server's view.
fn running_pods(lookup: &Lookup) -> Value {
    let pod = |view: &Arc<PodView>| {
        let running = view.containers.iter().filter(|container| container.running);
        let containers: Vec<Value> = running.map(|container| json!({"name": container.name})).collect();
        let metadata = json!({"name": view.pod.name_any(), "namespace": view.pod.namespace(), "uid": view.uid});
        (!containers.is_empty()).then(|| json!({"metadata": metadata, "spec": {"containers": containers}}))
    };
    pod_list(lookup.pods().iter().filter_map(pod).collect())
}

async fn summary(node: &Node, query: &Query) -> Result<HttpResponse, PortError> {
    let only_cpu_and_memory = query.flag("only_cpu_and_memory");
    // Both may have to wait for a second sample.
    let (machine, pods) = tokio::join!(node.stats.machine(), node.stats.pods(|_| true));
    let mut all = Vec::with_capacity(pods.len());
    if only_cpu_and_memory {
        all.extend(pods.into_iter().map(|pod| (pod, None)));
    } else {
        // Concurrently, because each may block on an unresponsive storage server.
        let claim_usage = join_all(pods.iter().map(|pod| node.stats.external_volumes(&pod.view))).await;
        for (pod, claim_usage) in pods.into_iter().zip(claim_usage) {
            let space = node.stats.pod_disk_usage(&pod.view, stats::DISK_USAGE_TTL).await;
            all.push((pod, Some(PodDiskUsage { external: claim_usage, ..space })));
        }
    }
    Ok(json_response(&stats::summary(&node.config.node_name, &machine?, &all)))
}

/// Returns usage for `metrics.k8s.io`: all pods, those in a `namespace`, or a single `pod`.
async fn pod_usage(node: &Node, query: &Query) -> HttpResponse {
    let (namespace, name) = (query.first("namespace"), query.first("pod"));
    let selected = |view: &PodView| {
        let matches = |actual: Option<&String>, filter: Option<&str>| {
            filter.is_none_or(|filter| actual.is_some_and(|actual| actual == filter))
        };
        let metadata = &view.pod.metadata;
        matches(metadata.namespace.as_ref(), namespace) && matches(metadata.name.as_ref(), name)
    };
    let items: Vec<Value> = node.stats.pods(selected).await.iter().filter_map(stats::pod_metrics).collect();
    json_response(&json!({"items": items}))
}

async fn resource_metrics(node: &Node) -> Result<HttpResponse, PortError> {
    let machine = node.stats.machine_now().await?;
    let running = node.stats.running_pods();
    let pods = node.stats.measure(running.clone()).await;
    Ok(metrics_response(&stats::resource(&machine, &pods, running.len())))
}

async fn cadvisor_metrics(node: &Node) -> Result<HttpResponse, PortError> {
    let machine = node.stats.machine_now().await?;
    let mut pods = Vec::new();
    for pod in node.stats.pods_now(|_| true).await {
        let space = node.stats.pod_disk_usage(&pod.view, stats::DISK_USAGE_TTL).await;
        pods.push((pod, space));
    }
    Ok(metrics_response(&stats::cadvisor(&machine, &pods)))
}

/// Renders the agent's metrics for `/metrics`.
fn agent_metrics(node: &Node) -> String {
    let pods = node.lookup.pods();
    let containers = || pods.iter().flat_map(|view| &view.containers);
    let mut out = Exposition::default();
    let mut count = |name: &str, help: &str, samples: &[(&[(&str, &str)], usize)]| {
        out.family(name, MetricType::Gauge, help);
        for (labels, value) in samples {
            out.count(labels, *value);
        }
    };
    let running = pods.iter().filter(|view| view.is_running()).count();
    count("kubelet_running_pods", "Number of pods with a running container", &[(&[], running)]);
    let (run, exited) = (
        containers().filter(|container| container.running).count(),
        containers().filter(|container| !container.running && container.id.is_some()).count(),
    );
    let states: [(&[(&str, &str)], usize); 2] =
        [(&[("container_state", "running")], run), (&[("container_state", "exited")], exited)];
    count("kubelet_running_containers", "Number of containers by state", &states);
    count("kubelet_node_name", "Name of the node", &[(&[("node", &node.config.node_name)], 1)]);
    let version = node.config.versions.kubelet.as_str();
    count("kubernetes_build_info", "Kubernetes version of the node", &[(&[("git_version", version)], 1)]);
    node.lookup.metrics().collect(&mut out);
    metrics::process_metrics(&mut out);
    out.finish()
}
