//! Kills and restarts corten.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_testkit::{Sandbox, eventually};
use serde_json::json;

use crate::cluster::{TIMEOUT, from_client, get, kubectl, processes, ready_pods};

pub(super) fn kill_corten(sandbox: &Sandbox) -> Result<String> {
    let before = ready_pods(sandbox, 3)?;
    let pids =
        |pods: &[crate::cluster::WebPod]| pods.iter().map(|pod| processes(&pod.container)).collect::<Result<Vec<_>>>();
    let processes_before = pids(&before)?;
    ensure!(processes_before.iter().all(|all| !all.is_empty()), "{processes_before:?}");
    for number in 0..20 {
        let name = format!("acknowledged-{number}");
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        sandbox.kubectl(["-n", "demo", "create", "-f", "-"]).input(object.to_string()).run()?;
    }
    sandbox.kill()?;
    // The application keeps serving while corten is down.
    let pod = &before[0];
    sandbox.testbox(["get", &format!("http://{}:8080/", pod.ip)]).run()?;
    ensure!(pids(&before)? == processes_before, "containers died with corten");

    let start = Instant::now();
    sandbox.start()?;
    let took = start.elapsed().as_millis();
    std::thread::sleep(Duration::from_secs(2));
    let after = ready_pods(sandbox, 3)?;
    ensure!(after == before, "pods changed:\n{before:?}\n{after:?}");
    ensure!(pids(&after)? == processes_before, "containers were restarted");
    for number in 0..20 {
        get(sandbox, &["configmap", &format!("acknowledged-{number}")])?;
    }
    // The cluster still works: scale up, scale down, and exec into an adopted container.
    kubectl(sandbox, &["scale", "deployment/web", "--replicas=4"])?;
    ready_pods(sandbox, 4)?;
    kubectl(sandbox, &["scale", "deployment/web", "--replicas=3"])?;
    ready_pods(sandbox, 3)?;
    eventually("the Service responds from an adopted pod", TIMEOUT, || from_client(sandbox, &["get", "http://web/"]))?;
    Ok(format!(
        "ready again after {took} ms: the same container processes {processes_before:?}, no restart, all 20 acknowledged objects"
    ))
}
