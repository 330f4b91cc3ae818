//! Metrics history and the Prometheus endpoints, with real pods on two nodes.

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::kubectl;
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::{Value, json};

use super::series::{PODS, SAMPLE_TIMEOUT, history, points};

#[test]
fn history_spans_pods_nodes_and_restarts() {
    let Some(lan) = Lan::new(2) else { return };
    if let Err(error) = run(&lan) {
        panic!("{error:?}\n{}", lan.server().log_tail());
    }
}

fn run(lan: &Lan) -> Result<()> {
    let (server, worker) = (lan.server(), &lan.hosts[1]);
    server.import("v1")?;
    worker.import("v1")?;
    lan.start(&[])?;
    server.kubectl(["create", "namespace", "demo"]).run()?;
    create_busy_pod(server, "first", server.node_name())?;
    create_busy_pod(server, "second", worker.node_name())?;
    let first = eventually("both pods have a CPU rate", SAMPLE_TIMEOUT, || {
        ensure!(!points(&history(server, &format!("{PODS}/second"))?, "cpu").is_empty(), "second has none");
        let first = history(server, &format!("{PODS}/first"))?;
        ensure!(!points(&first, "cpu").is_empty(), "{first}");
        Ok(first)
    })?;
    let (time, cpu) = points(&first, "cpu")[0];
    // The limit is 100m, but a busy machine may provide less.
    ensure!((0.005..0.13).contains(&cpu) && first["errors"] == json!([]), "{first}");
    ensure!(at(&first, "memory", time)? > 1e4 && at(&first, "diskUsed", time)? > 0.0, "{first}");
    at(&first, "networkReceive", time)?;
    let node = history(server, &format!("/corten/v1/metrics/nodes/{}", server.node_name()))?;
    ensure!(at(&node, "cpu", time)? > cpu && at(&node, "memory", time)? > 1e7, "{node}");
    ensure!(at(&node, "networkTransmit", time)? > 0.0 && at(&node, "diskUsed", time)? > 1e6, "{node}");
    prometheus(server)?;
    permissions(server)?;

    let second = history(server, &format!("{PODS}/second"))?;
    let memory = at(&first, "memory", time)? + at(&second, "memory", time)?;
    kubectl(server, &["delete", "pod", "first", "second"])?;
    server.kill()?;
    server.resume()?;
    let sum = history(server, &format!("{PODS}?selector=app%3Dbusy"))?;
    ensure!(at(&sum, "memory", time)? == memory, "{sum}");
    let none = history(server, &format!("{PODS}?selector=app%3Didle"))?;
    ensure!(points(&none, "memory").is_empty(), "{none}");

    worker.kill()?;
    let partial = history(server, PODS)?;
    ensure!(partial["errors"][0]["node"] == worker.node_name() && at(&partial, "cpu", time)? > 0.0, "{partial}");
    Ok(())
}

fn create_busy_pod(server: &Sandbox, name: &str, node: &str) -> Result<()> {
    let container = json!({
        "name": "main", "image": "localhost/testbox:v1", "args": ["cpu"], "resources": {"limits": {"cpu": "100m"}},
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "demo", "labels": {"app": "busy"}},
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 1,
            "containers": [container],
        },
    });
    server.kubectl(["apply", "-f", "-"]).input(pod.to_string()).run().map(drop)
}

fn at(history: &Value, series: &str, time: u64) -> Result<f64> {
    let found = points(history, series).into_iter().find(|(at, _)| *at == time);
    Ok(found.with_context(|| format!("no {series} at {time} in {history}"))?.1)
}

fn permissions(server: &Sandbox) -> Result<()> {
    kubectl(server, &["create", "rolebinding", "viewer", "--clusterrole=view", "--user=viewer"])?;
    let as_viewer = |path: &str| server.kubectl(["--as=viewer", "get", "--raw", path]).run();
    as_viewer(PODS)?;
    as_viewer(&format!("{PODS}/first"))?;
    for (path, expected) in [
        ("/corten/v1/metrics/nodes", "Forbidden"),
        ("/corten/v1/metrics/namespaces/default/pods", "Forbidden"),
        (&format!("{PODS}?since=86401"), "from 1 to 86400"),
        (&format!("{PODS}?selector=%21%21"), "invalid selector"),
        (&format!("{PODS}/first?selector=a"), "unknown parameter"),
    ] {
        let error = as_viewer(path).err().with_context(|| format!("{path} was served"))?;
        ensure!(format!("{error:?}").contains(expected), "{path}: {error:?}");
    }
    Ok(())
}

fn prometheus(server: &Sandbox) -> Result<()> {
    let kubelet = format!("/api/v1/nodes/{}/proxy/metrics", server.node_name());
    let control_plane = [
        ("apiserver_client_certificate_expiration_seconds_sum", 86_400.0..1e15),
        ("apiserver_request_sli_duration_seconds_count{", 1.0..1e4),
        ("scheduler_scheduling_algorithm_duration_seconds_count", 2.0..100.0),
        (
            r#"scheduler_scheduling_attempt_duration_seconds_count{profile="default-scheduler",result="scheduled"}"#,
            2.0..3.0,
        ),
        ("scheduler_pod_scheduling_sli_duration_seconds_sum{", 1e-6..60.0),
        (r#"workqueue_adds_total{name="garbage-collector-discovery"}"#, 1.0..1e3),
        (r#"workqueue_depth{name="deployment"}"#, 0.0..1.0),
        (r#"workqueue_queue_duration_seconds_count{name="garbage-collector-discovery"}"#, 1.0..1e3),
    ];
    let node = [
        (r#"kubelet_runtime_operations_total{operation_type="start_container"}"#, 1.0..2.0),
        (r#"kubelet_runtime_operations_errors_total{operation_type="start_container"}"#, 0.0..1.0),
        (r#"kubelet_runtime_operations_duration_seconds_sum{operation_type="run_podsandbox"}"#, 1e-6..60.0),
        (r#"kubelet_pod_worker_duration_seconds_count{operation_type="create"}"#, 1.0..2.0),
        ("kubelet_pod_start_duration_seconds_count", 1.0..2.0),
    ];
    for (path, expected) in [("/metrics", &control_plane[..]), (&kubelet, &node)] {
        let text = server.kubectl(["get", "--raw", path]).run()?;
        for (series, range) in expected {
            let line = text.lines().find(|line| line.starts_with(series)).with_context(|| format!("no {series}"))?;
            ensure!(range.contains(&line.rsplit(' ').next().unwrap_or_default().parse::<f64>()?), "{line}");
        }
    }
    Ok(())
}
