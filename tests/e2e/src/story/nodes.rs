//! Adds two workers, uses them, and removes them.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use corten_testkit::{Lan, Sandbox, eventually};

use super::update::under_load;
use crate::cluster::{TIMEOUT, apply, from_client, kubectl, ready_pods};

const REPLICAS: usize = 6;

/// Returns the nodes that run pods of the Deployment.
fn nodes_in_use(server: &Sandbox) -> Result<Vec<String>> {
    let nodes = kubectl(server, &["get", "pods", "-l", "app=web", "-o=jsonpath={.items[*].spec.nodeName}"])?;
    Ok(nodes.split_whitespace().map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect())
}

fn drain_node(server: &Sandbox, node: &str) -> Result<()> {
    kubectl(server, &["drain", node, "--timeout=30s"])?;
    ready_pods(server, REPLICAS).map(drop)
}

pub(super) fn join(lan: &Lan) -> Result<String> {
    lan.hosts[1..].iter().try_for_each(|host| lan.join(host).map(drop))?;
    let nodes = kubectl(lan.server(), &["get", "nodes", "--no-headers"])?;
    ensure!(nodes.lines().filter(|line| line.split_whitespace().nth(1) == Some("Ready")).count() == 3, "{nodes}");
    Ok(nodes.trim().to_owned())
}

pub(super) fn spread(lan: &Lan) -> Result<String> {
    let server = lan.server();
    kubectl(server, &["scale", "deployment/web", &format!("--replicas={REPLICAS}")])?;
    let pods = ready_pods(server, REPLICAS)?;
    let nodes = nodes_in_use(server)?;
    ensure!(nodes == ["node-1", "node-2", "node-3"], "{nodes:?}");
    eventually("every pod responds through the Service", TIMEOUT, || {
        let responses = from_client(server, &["get", "http://web/hostname", "60"])?;
        ensure!(pods.iter().all(|pod| responses.contains(&pod.name)), "{responses}");
        Ok(())
    })?;
    let columns = "-o=custom-columns=POD:.metadata.name,IP:.status.podIP,NODE:.spec.nodeName";
    Ok(kubectl(server, &["get", "pods", "-l", "app=web", "--no-headers", columns])?.trim().to_owned())
}

pub(super) fn isolate(lan: &Lan) -> Result<String> {
    let server = lan.server();
    let pods = ready_pods(server, REPLICAS)?;
    let url = format!("http://{}:8080/", pods[1].ip);
    let from_other_pod = || kubectl(server, &["exec", &pods[0].name, "--", "/testbox", "get", &url]);
    from_other_pod()?;
    kubectl(server, &["label", "pod/client", "app=client"])?;
    apply(server, "web-policy.yaml")?;
    eventually("other pods are blocked", TIMEOUT, || {
        ensure!(
            from_other_pod().is_err_and(|error| error.to_string().contains("timed out")),
            "the request did not time out"
        );
        Ok(())
    })?;
    from_client(server, &["get", "http://web/", "30"])?;
    Ok("requests from other pods time out".to_owned())
}

pub(super) fn drain(lan: &Lan) -> Result<String> {
    let server = lan.server();
    let (took, counted) = under_load(server, || drain_node(server, "node-2"))?;
    let nodes = nodes_in_use(server)?;
    ensure!(nodes == ["node-1", "node-3"], "{nodes:?}");
    Ok(format!("drained node-2 in {took:.1} s while a client counted: {counted}"))
}

pub(super) fn remove(lan: &Lan) -> Result<String> {
    let server = lan.server();
    for worker in &lan.hosts[1..] {
        drain_node(server, worker.node_name())?;
        kubectl(server, &["delete", "node", worker.node_name()])?;
        worker.corten("reset", ["--yes"]).run()?;
        let left = worker.leftovers();
        ensure!(left.is_empty(), "{left:#?}");
    }
    kubectl(server, &["scale", "deployment/web", "--replicas=3"])?;
    ready_pods(server, 3)?;
    Ok("kubectl drain, kubectl delete node, corten reset".to_owned())
}
