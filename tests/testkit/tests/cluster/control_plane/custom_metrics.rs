//! HorizontalPodAutoscalers that read an aggregated metrics adapter and scale custom resources.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{Pod, Service};
use corten_base::Clock;
use corten_pki::{Pki, PkiOptions};
use corten_testkit::Cluster;
use http::Request;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

const POOLS: &str = "/apis/a.example/v1/namespaces/default/pools";

/// The adapter's response to a path below `/apis/`. It serves only the older version of the custom metrics API.
fn adapter_response(target: &str) -> Option<Value> {
    let item = |name: &str, value: Value| json!({"describedObject": {"name": name}, "timestamp": Clock::system().now(), "value": value});
    let items = match target.strip_prefix("/apis/")?.splitn(3, '/').collect::<Vec<_>>()[..] {
        [_, "v1beta1"] => return Some(json!({"kind": "APIResourceList", "resources": []})),
        ["custom.metrics.k8s.io", "v1beta1", path] => match path.strip_prefix("namespaces/default/")? {
            "pods/*/load?labelSelector=pool%3Dpods&metricLabelSelector=" => vec![item("pods", json!("30"))],
            "services/adapter/load?metricLabelSelector=" => vec![item("adapter", json!("40"))],
            "metrics/load?metricLabelSelector=" => vec![item("default", json!(20))],
            _ => return None,
        },
        ["external.metrics.k8s.io", "v1beta1", "namespaces/default/queue%7Clength?labelSelector=queue%3Da"] => {
            vec![item("", json!("25")), item("", json!("25000m"))]
        }
        _ => return None,
    };
    Some(json!({"items": items}))
}

/// Serves HTTPS on loopback until the test ends, and returns the port.
async fn start_adapter() -> Result<u16> {
    let options = PkiOptions {
        node_name: "a".to_owned(),
        addresses: vec![],
        service_address: [10, 0, 0, 1].into(),
        names: vec![],
    };
    let acceptor = tokio_rustls::TlsAcceptor::from(Pki::ephemeral(&options, Clock::system().now())?.apiserver_tls()?);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    let serve_one = async move || -> Result<()> {
        let mut stream = BufReader::new(acceptor.accept(listener.accept().await?.0).await?);
        let mut head = String::new();
        while stream.read_line(&mut head).await? > "\r\n".len() {}
        let response = match head.split(' ').nth(1).and_then(adapter_response) {
            Some(body) => format!("HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n{body}"),
            None => "HTTP/1.0 404 Not Found\r\n\r\n".to_owned(),
        };
        stream.write_all(response.as_bytes()).await?;
        Ok(stream.shutdown().await?)
    };
    tokio::spawn(async move { while serve_one().await.is_ok() {} });
    Ok(port)
}

async fn post(cluster: &Cluster, path: &str, object: Value) -> Result<Value> {
    let request =
        Request::post(path).header("content-type", "application/json").body(object.to_string().into_bytes())?;
    Ok(cluster.client().request(request).await?)
}

async fn get(cluster: &Cluster, path: &str) -> Result<Value> {
    Ok(cluster.client().request(Request::get(path).body(Vec::new())?).await?)
}

#[tokio::test]
async fn custom_and_external_metrics_scale_a_custom_resource() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    let spec = json!({"type": "ExternalName", "externalName": "localhost"});
    cluster.create::<Service>("default", json!({"metadata": {"name": "adapter"}, "spec": spec})).await?;
    let service = json!({"namespace": "default", "name": "adapter", "port": start_adapter().await?});
    for group in ["custom.metrics.k8s.io", "external.metrics.k8s.io"] {
        let spec = json!({"group": group, "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
            "service": service, "insecureSkipTLSVerify": true});
        let object = json!({"metadata": {"name": format!("v1beta1.{group}")}, "spec": spec});
        post(&cluster, "/apis/apiregistration.k8s.io/v1/apiservices", object).await?;
        cluster
            .eventually("the adapter is available", async || get(&cluster, &format!("/apis/{group}/v1beta1")).await)
            .await?;
    }
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size", "labelSelectorPath": ".status.selector"});
    let version = json!({"name": "v1", "served": true, "storage": true, "subresources": {"scale": scale},
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}});
    let spec = json!({"group": "a.example", "scope": "Namespaced", "names": {"plural": "pools", "kind": "Pool"}, "versions": [version]});
    let definition = json!({"metadata": {"name": "pools.a.example"}, "spec": spec});
    post(&cluster, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await?;
    cluster.eventually("pools are served", async || get(&cluster, POOLS).await).await?;
    let spec = json!({"containers": [{"name": "c", "image": "web:1"}]});
    cluster
        .create::<Pod>("default", json!({"metadata": {"name": "pods", "labels": {"pool": "pods"}}, "spec": spec}))
        .await?;
    let is_running = async || {
        let pod = get(&cluster, "/api/v1/namespaces/default/pods/pods").await?;
        ensure!(pod["status"]["phase"] == "Running", "{pod}");
        Ok(())
    };
    cluster.eventually("the pod runs", is_running).await?;

    let (target, load) = (json!({"type": "AverageValue", "averageValue": "10"}), json!({"name": "load"}));
    let object = |kind: &str, name: &str| {
        let described = json!({"apiVersion": "v1", "kind": kind, "name": name});
        json!({"type": "Object", "object": {"describedObject": described, "metric": load, "target": target}})
    };
    let queue = json!({"name": "queue|length", "selector": {"matchLabels": {"queue": "a"}}});
    for (name, metric, expected) in [
        ("namespace", object("Namespace", "kube-system"), 2),
        ("pods", json!({"type": "Pods", "pods": {"metric": load, "target": target}}), 3),
        ("service", object("Service", "adapter"), 4),
        ("external", json!({"type": "External", "external": {"metric": queue, "target": target}}), 5),
    ] {
        let status = json!({"size": 1, "selector": format!("pool={name}")});
        let pool = json!({"apiVersion": "a.example/v1", "kind": "Pool", "metadata": {"name": name}, "spec": {"size": 1}, "status": status});
        post(&cluster, POOLS, pool).await?;
        let reference = json!({"apiVersion": "a.example/v1", "kind": "Pool", "name": name});
        let spec = json!({"scaleTargetRef": reference, "maxReplicas": 9, "metrics": [metric], "behavior": {}});
        let autoscalers = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
        post(&cluster, autoscalers, json!({"metadata": {"name": name}, "spec": spec})).await?;
        let is_scaled = async || {
            let autoscaler = get(&cluster, &format!("{autoscalers}/{name}")).await?;
            ensure!(
                get(&cluster, &format!("{POOLS}/{name}")).await?["spec"]["size"] == expected,
                "{}",
                autoscaler["status"]
            );
            Ok(())
        };
        cluster.eventually(name, is_scaled).await?;
    }
    Ok(())
}
