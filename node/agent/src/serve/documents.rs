//! Non-streaming kubelet endpoints: health, configuration, pods, stats and metrics.

use std::collections::HashSet;
use std::sync::Arc;

use corten_api::Typed;
use futures::future::join_all;
use http::{HeaderValue, StatusCode, header};
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::lookup::{Lookup, PodView};
use crate::ports::PortError;
use crate::serve::{Answer, Node, Query, text};
use crate::stats::{self, Exposition, PodSpace};

/// Content type of the Prometheus text format.
const METRICS: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Handles a request; `None` if the path is unknown.
pub(crate) async fn answer(node: &Node, path: &[&str], query: &Query) -> Option<Answer> {
    let answer = match path {
        ["healthz"] => Ok(text(StatusCode::OK, "ok")),
        ["pods"] => Ok(document(&pods(&node.lookup))),
        ["runningpods"] => Ok(document(&running_pods(&node.lookup))),
        ["configz"] => Ok(document(&json!({"kubeletconfig": node.config.as_document()}))),
        ["stats", "summary"] => summary(node, query).await,
        ["stats", "usage", "node"] => node.stats.machine().await.map(|own| document(&json!(stats::of_machine(&own)))),
        ["stats", "usage", "pods"] => Ok(usage_of_pods(node, query).await),
        ["metrics"] => Ok(metrics(&(own_metrics(node) + &stats::claims(&node.stats.claims().await)))),
        ["metrics", "resource"] => resource(node).await,
        ["metrics", "cadvisor"] => cadvisor(node).await,
        ["metrics", "probes"] => {
            let here: HashSet<String> = node.lookup.pods().iter().map(|view| view.uid.clone()).collect();
            Ok(metrics(&node.lookup.probes().exposition(|uid| here.contains(uid))))
        }
        _ => return None,
    };
    Some(answer.unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.message)))
}

fn document(value: &Value) -> Answer {
    of_type(JSON, value.to_string())
}

fn metrics(content: &str) -> Answer {
    of_type(METRICS, content.to_owned())
}

fn of_type(kind: HeaderValue, content: String) -> Answer {
    let mut answer = text(StatusCode::OK, content);
    answer.headers_mut().insert(header::CONTENT_TYPE, kind);
    answer
}

fn list(items: Vec<Value>) -> Value {
    json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items})
}

fn pods(lookup: &Lookup) -> Value {
    list(lookup.pods().iter().map(|view| view.pod.to_value().unwrap_or_default()).collect())
}

/// Lists pods with running containers, independently of the API server's view.
fn running_pods(lookup: &Lookup) -> Value {
    let pod = |view: &Arc<PodView>| {
        let running = view.containers.iter().filter(|container| container.running);
        let containers: Vec<Value> = running.map(|container| json!({"name": container.name})).collect();
        let metadata = json!({"name": view.pod.name_any(), "namespace": view.pod.namespace(), "uid": view.uid});
        (!containers.is_empty()).then(|| json!({"metadata": metadata, "spec": {"containers": containers}}))
    };
    list(lookup.pods().iter().filter_map(pod).collect())
}

async fn summary(node: &Node, query: &Query) -> Result<Answer, PortError> {
    let only_cpu_and_memory = query.flag("only_cpu_and_memory");
    // Both may have to wait for a second sample.
    let (machine, pods) = tokio::join!(node.stats.machine(), node.stats.pods(|_| true));
    let mut all = Vec::with_capacity(pods.len());
    if only_cpu_and_memory {
        all.extend(pods.into_iter().map(|pod| (pod, None)));
    } else {
        // Concurrently, because each may block on an unresponsive storage server.
        let brought = join_all(pods.iter().map(|pod| node.stats.brought(&pod.view))).await;
        for (pod, brought) in pods.into_iter().zip(brought) {
            let space = node.stats.space(&pod.view, stats::SPACE_HOLDS).await;
            all.push((pod, Some(PodSpace { brought, ..space })));
        }
    }
    Ok(document(&stats::summary(&node.config.node_name, &machine?, &all)))
}

/// Returns usage for `metrics.k8s.io`: all pods, those in a `namespace`, or a single `pod`.
async fn usage_of_pods(node: &Node, query: &Query) -> Answer {
    let (namespace, name) = (query.first("namespace"), query.first("pod"));
    let wanted = |view: &PodView| {
        let is = |own: Option<&String>, wanted: Option<&str>| {
            wanted.is_none_or(|wanted| own.is_some_and(|own| own == wanted))
        };
        let metadata = &view.pod.metadata;
        is(metadata.namespace.as_ref(), namespace) && is(metadata.name.as_ref(), name)
    };
    let items: Vec<Value> = node.stats.pods(wanted).await.iter().filter_map(stats::of_pod).collect();
    document(&json!({"items": items}))
}

async fn resource(node: &Node) -> Result<Answer, PortError> {
    let (machine, pods) = (node.stats.machine_now().await?, node.stats.pods_now(|_| true).await);
    Ok(metrics(&stats::resource(&machine, &pods)))
}

async fn cadvisor(node: &Node) -> Result<Answer, PortError> {
    let machine = node.stats.machine_now().await?;
    let mut pods = Vec::new();
    for pod in node.stats.pods_now(|_| true).await {
        let space = node.stats.space(&pod.view, stats::SPACE_HOLDS).await;
        pods.push((pod, space));
    }
    Ok(metrics(&stats::cadvisor(&machine, &pods)))
}

/// Renders the agent's metrics for `/metrics`.
fn own_metrics(node: &Node) -> String {
    let pods = node.lookup.pods();
    let containers = || pods.iter().flat_map(|view| &view.containers);
    let mut out = Exposition::default();
    let mut count = |name: &str, help: &str, samples: &[(&[(&str, &str)], usize)]| {
        out.family(name, "gauge", help);
        for (labels, value) in samples {
            out.sample(name, labels, f64::from(u32::try_from(*value).unwrap_or(u32::MAX)), None);
        }
    };
    let running = pods.iter().filter(|view| view.containers.iter().any(|own| own.running)).count();
    count("kubelet_running_pods", "Number of pods with a running container", &[(&[], running)]);
    let (run, ended) = (
        containers().filter(|own| own.running).count(),
        containers().filter(|own| !own.running && own.id.is_some()).count(),
    );
    let states: [(&[(&str, &str)], usize); 2] =
        [(&[("container_state", "running")], run), (&[("container_state", "exited")], ended)];
    count("kubelet_running_containers", "Number of containers by state", &states);
    count("kubelet_node_name", "Name of the node", &[(&[("node", &node.config.node_name)], 1)]);
    let version = node.config.versions.kubelet.as_str();
    count("kubernetes_build_info", "Kubernetes version of the node", &[(&[("git_version", version)], 1)]);
    out.raw(corten_base::process_metrics);
    out.finish()
}
