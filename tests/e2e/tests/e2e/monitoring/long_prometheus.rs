//! Prometheus as a pod, with the scrape configuration of docs/operations/monitoring.md, on a server and a worker.

use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{kubectl, manifest};
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::Value;

use super::series::SAMPLE_TIMEOUT;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/monitoring.md");

/// Each of these must have a result. Their selectors are those that dashboards for Kubernetes use.
const QUERIES: [&str; 10] = [
    "sum(up) == 5 and count(up) == 5",
    r#"sum(rate(apiserver_request_total{job="apiserver",code=~"2.."}[1m])) > 0"#,
    "histogram_quantile(0.99, sum by (le) (apiserver_request_sli_duration_seconds_bucket)) > 0",
    r#"scheduler_scheduling_attempt_duration_seconds_count{result="scheduled"} == 1"#,
    "sum(kubelet_running_pods) == 1",
    "count(kubelet_node_name) == 2",
    r#"rate(container_cpu_usage_seconds_total{pod="prometheus",container="main",image!=""}[1m]) > 0"#,
    r#"container_memory_working_set_bytes{namespace="demo",container="main",image!=""} > 1e6"#,
    r#"rate(container_network_receive_bytes_total{pod="prometheus"}[1m]) > 0"#,
    r#"apiserver_response_sizes_count{resource="namespaces",verb="POST"} >= 2"#,
];

#[test]
fn the_documented_configuration_scrapes_every_target() -> Result<()> {
    let Some((program, lan)) = Sandbox::tool("CORTEN_PROMETHEUS").zip(Lan::new(2)) else { return Ok(()) };
    let server = lan.server();
    server.import("v1")?;
    lan.start(&[])?;
    let page = fs::read_to_string(PAGE)?;
    let config = page.split("```").find_map(|block| block.strip_prefix("yaml\n")).context("no configuration")?;
    let config = format!("--from-literal=prometheus.yml=global: {{scrape_interval: 3s}}\n{config}");
    // Dry runs are counted apart, although most metrics have no label for them.
    kubectl(server, &["create", "namespace", "demo", "--dry-run=server"])?;
    kubectl(server, &["create", "namespace", "demo"])?;
    kubectl(server, &["create", "configmap", "prometheus", &config])?;
    let objects =
        fs::read_to_string(manifest("prometheus.yaml"))?.replace("PROMETHEUS_PATH", &program.to_string_lossy());
    server.kubectl(["-n", "demo", "apply", "-f", "-"]).input(objects).run()?;

    let log = || kubectl(server, &["logs", "prometheus"]).unwrap_or_else(|error| error.to_string());
    for query in QUERIES {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let has_result = || {
            let result = request(server, &format!("query?query={encoded}"))?;
            ensure!(result["result"][0].is_object(), "{}", request(server, "targets?state=active")?);
            Ok(())
        };
        eventually(query, SAMPLE_TIMEOUT, has_result).with_context(log)?;
    }
    // Prometheus drops duplicate and out-of-order samples with only a warning.
    let log = log();
    ensure!(log.contains("Server is ready") && !log.contains("Error on ingesting"), "{log}");
    Ok(())
}

fn request(server: &Sandbox, path: &str) -> Result<Value> {
    let path = format!("/api/v1/namespaces/demo/pods/prometheus:9090/proxy/api/v1/{path}");
    Ok(serde_json::from_str::<Value>(&server.kubectl(["get", "--raw", &path]).run()?)?["data"].take())
}
