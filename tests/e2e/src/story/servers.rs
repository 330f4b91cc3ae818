//! Adds two servers, kills the leader during a rollout, and removes them.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Lan, Sandbox, eventually};
use serde_json::json;

use super::update::all_served;
use crate::cluster::{NAMESPACE, TIMEOUT, get, kubectl, ready_pods};
use crate::servers::{leader, member, members};

/// Duration of the load, longer than a failover and a rollout should take.
const LOAD_SECONDS: &str = "25";
const MIN_REQUESTS: u32 = 100;

pub(super) fn join(lan: &Lan) -> Result<String> {
    let before = ready_pods(lan.server(), 3)?;
    for host in &lan.hosts[1..] {
        lan.join_server(host)?;
        // An imported image is shared only while a node that has it is running.
        host.import("v1").and_then(|_| host.import("v2"))?;
    }
    leader(&lan.hosts)?;
    let after = ready_pods(lan.server(), 3)?;
    ensure!(after == before, "pods changed:\n{before:?}\n{after:?}");
    Ok(member(lan.server(), &["list"]).run()?.trim().to_owned())
}

pub(super) fn kill_leader(lan: &Lan) -> Result<String> {
    let index = leader(&lan.hosts)?;
    let (victim, survivor) = (&lan.hosts[index], &lan.hosts[(index + 1) % lan.hosts.len()]);
    // A dead node counts as Ready for a while, and a pod scheduled to it would stall the rollout.
    kubectl(survivor, &["cordon", victim.node_name()])?;
    // A NetworkPolicy would admit a new client only after a delay.
    kubectl(survivor, &["delete", "networkpolicies", "--all"])?;
    // Otherwise the rollout could be over before the kill.
    kubectl(survivor, &["patch", "deployment/web", "-p", r#"{"spec": {"minReadySeconds": 2}}"#])?;
    start_load(survivor)?;

    kubectl(survivor, &["set", "image", "deployment/web", "web=localhost/testbox:v2"])?;
    let status = eventually("the rollout starts", TIMEOUT, || {
        let status = get(survivor, &["deployment/web"])?["status"].take();
        ensure!(status["replicas"] == 4, "{status}");
        Ok(status)
    })?;
    ensure!(status["updatedReplicas"] != 3, "the rollout was nearly over before the kill: {status}");
    victim.kill()?;
    let killed = Instant::now();
    let successor = lan.hosts[leader(&lan.hosts)?].node_name();
    kubectl(survivor, &["rollout", "status", "deployment/web", "--timeout=30s"])?;
    let took = killed.elapsed().as_secs_f64();
    let phase = || anyhow::Ok(get(survivor, &["pod/load"])?["status"]["phase"].take());
    ensure!(phase()? == "Running", "the load ended before the rollout, which took {took:.1} s");

    eventually("the load ends", TIMEOUT * 2, || {
        phase().and_then(|phase| (phase != "Running").then_some(()).context("running"))
    })?;
    let output = kubectl(survivor, &["logs", "load"])?;
    let served = all_served(&output).with_context(|| format!("requests failed during the rollout:\n{output}"))?;
    ensure!(served >= MIN_REQUESTS, "the load generator sent too few requests:\n{output}");
    kubectl(survivor, &["delete", "pod/load"])?;
    let (victim, counted) = (victim.node_name(), output.trim());
    Ok(format!("{successor} took over from {victim} and finished in {took:.1} s while a client counted: {counted}"))
}

/// Starts a pod on this machine that sends requests to the Service.
fn start_load(host: &Sandbox) -> Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "load"}, "spec": {
        "nodeName": host.node_name(), "restartPolicy": "Never",
        "containers": [{"name": "main", "image": "localhost/testbox:v1", "args": ["load", "http://web/", LOAD_SECONDS, "5"]}],
    }});
    host.kubectl(["-n", NAMESPACE, "create", "-f", "-"]).input(pod.to_string()).run()?;
    kubectl(host, &["wait", "--for=condition=Ready", "pod/load", "--timeout=30s"]).map(drop)
}

pub(super) fn restart(lan: &Lan) -> Result<String> {
    let stopped = lan.hosts.iter().find(|host| !host.is_running()).context("all servers are running")?;
    stopped.resume()?;
    leader(&lan.hosts)?;
    kubectl(stopped, &["uncordon", stopped.node_name()])?;
    ready_pods(stopped, 3)?;
    Ok(member(stopped, &["list"]).run()?.trim().to_owned())
}

pub(super) fn remove(lan: &Lan) -> Result<String> {
    let server = lan.server();
    for host in &lan.hosts[1..] {
        kubectl(server, &["drain", host.node_name(), "--timeout=30s"])?;
        member(server, &["remove", host.node_name()]).run()?;
        host.corten("reset", ["--yes"]).run()?;
        let left = host.leftovers();
        ensure!(left.is_empty(), "{left:#?}");
    }
    ready_pods(server, 3)?;
    let members = members(server)?;
    ensure!(members.len() == 1, "{members:?}");
    Ok("kubectl drain, corten member remove, corten reset".to_owned())
}
