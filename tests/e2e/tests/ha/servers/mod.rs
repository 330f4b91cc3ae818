//! Clusters with several servers.

mod access;
mod bad_input;
mod compose;
mod custom_resources;
mod epochs;
mod failover;
mod growth;
mod membership;
mod no_quorum;
mod options;
mod sick;
mod smoke;
mod upgrade;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, WebPod, apply, create_pod, get, kubectl, processes, ready_pods};
use corten_e2e::servers::{Api, block_on, members};
use corten_testkit::{Lan, Sandbox, eventually};
use http::{Method, StatusCode};
use serde_json::json;

const NONE: [&str; 0] = [];

/// Runs a test with this many machines, none of them started, and panics if it fails.
pub(crate) fn check(hosts: usize, test: impl FnOnce(&mut Lan) -> Result<()>) {
    let Some(mut lan) = Lan::new(hosts) else { return };
    if let Err(error) = test(&mut lan) {
        panic!("{error:?}");
    }
}

/// Starts `count` servers, imports the test image on all machines, and creates the namespace.
fn start(lan: &Lan, count: usize) -> Result<()> {
    lan.hosts.iter().try_for_each(|host| host.import("v1").map(drop))?;
    lan.start_servers(count, &[])?;
    create_namespace(lan.server())
}

fn create_namespace(server: &Sandbox) -> Result<()> {
    kubectl(server, &["create", "namespace", "demo"])?;
    eventually("the service account exists", TIMEOUT, || get(server, &["serviceaccount/default"])).map(drop)
}

/// Deploys the `web` application, and returns its [`containers`].
fn deploy(server: &Sandbox) -> Result<Vec<(WebPod, Vec<i32>)>> {
    apply(server, "web.yaml")?;
    kubectl(server, &["wait", "--for=condition=Ready", "pod/client", "--timeout=30s"])?;
    containers(server)
}

/// Returns the application's pods with their processes.
fn containers(server: &Sandbox) -> Result<Vec<(WebPod, Vec<i32>)>> {
    ready_pods(server, 3)?.into_iter().map(|pod| processes(&pod.container).map(|pids| (pod, pids))).collect()
}

/// Creates a pod that the scheduler must place on this machine, and waits until it is ready.
fn schedule_pod(server: &Sandbox, name: &str, host: &Sandbox) -> Result<()> {
    let spec = json!({
        "nodeSelector": {"kubernetes.io/hostname": host.node_name()},
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "main", "image": "localhost/testbox:v1"}],
    });
    create_pod(server, name, &spec)?;
    kubectl(server, &["wait", "--for=condition=Ready", "--timeout=30s", "pod", name]).map(drop)
}

/// Creates a ConfigMap.
fn write(server: &Sandbox, name: &str) -> Result<()> {
    kubectl(server, &["create", "configmap", name]).map(drop)
}

/// Sends one write that must fail with 503, and returns the message. kubectl would retry it.
fn write_without_quorum(server: &Sandbox) -> Result<String> {
    block_on(server, async || {
        let (api, object) = (Api::new(server, TIMEOUT).await?, json!({"metadata": {"name": "refused"}}));
        let response = api.send(Method::POST, "/api/v1/namespaces/demo/configmaps", &object).await?;
        ensure!(response.status == StatusCode::SERVICE_UNAVAILABLE, "{response:?}");
        Ok(response.body["message"].to_string())
    })
}

fn read(server: &Sandbox, name: &str) -> Result<()> {
    get(server, &["configmap", name]).map(drop)
}

/// Sends an HTTP request from a machine. Any status but success is an error.
fn curl(from: &Sandbox, url: &str) -> Result<String> {
    from.inside(["curl", "-fsS", "--noproxy", "*", "--max-time", "3", url]).run()
}

fn member_names(server: &Sandbox) -> Result<Vec<String>> {
    Ok(members(server)?.into_iter().map(|member| member.name).collect())
}

fn role(server: &Sandbox, host: &Sandbox) -> Result<String> {
    Ok(members(server)?.into_iter().find(|member| member.name == host.node_name()).context("not a member")?.role)
}

/// Waits until the `kubernetes` Service has exactly these endpoints, which must be sorted.
fn wait_for_endpoints(server: &Sandbox, expected: &[&str]) -> Result<()> {
    eventually("the kubernetes Service has the live servers", TIMEOUT, || {
        for (object, path) in
            [("endpoints", ".subsets[*].addresses[*].ip"), ("endpointslice", ".endpoints[*].addresses[*]")]
        {
            let text = server.kubectl(["get", object, "kubernetes", &format!("-ojsonpath={{{path}}}")]).run()?;
            let mut found: Vec<&str> = text.split_whitespace().collect();
            found.sort_unstable();
            ensure!(found == expected, "{object}: {found:?}");
        }
        Ok(())
    })
}

/// Returns the addresses of the servers that are running.
fn live_addresses(servers: &[Sandbox]) -> Vec<&'static str> {
    servers.iter().filter(|server| server.is_running()).map(Sandbox::address).collect()
}

#[track_caller]
pub(crate) fn assert_mentions(text: &str, phrases: &[&str]) {
    assert!(phrases.iter().all(|phrase| text.contains(phrase)), "expected {phrases:?} in: {text}");
}
