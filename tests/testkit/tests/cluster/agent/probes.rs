//! Liveness, readiness and startup probes.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{Endpoints, Service};
use corten_testkit::Cluster;
use serde_json::json;

use super::helpers::{
    condition, create, events, get, journal, one_machine, running, seconds, show, state, wait_for_pod,
};

#[tokio::test(start_paused = true)]
async fn failing_liveness_restarts_the_container() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = running("serve");
    spec["restartPolicy"] = json!("OnFailure");
    spec["containers"][0]["livenessProbe"] = json!({"exec": {"command": ["alive"]}, "periodSeconds": 5});
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    machine.runtime.set_exec_exit_code("alive", 1);
    cluster.advance(seconds(16)).await;
    machine.runtime.set_exec_exit_code("alive", 0);
    let pod = wait_for_pod(&cluster, "Running c=running+/1").await?;
    let last = pod.status.and_then(|status| status.container_statuses?.into_iter().next()?.last_state);
    assert_eq!(state(last.as_ref()), "Completed(0)");
    assert_eq!(journal(&machine), ["create web", "start web/c 0", "signal web/c 15", "start web/c 1"]);
    assert_eq!((events(&cluster, "Unhealthy").await?, events(&cluster, "Killing").await?), (3, 1));
    cluster.advance(seconds(600)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/1");
    Ok(())
}

async fn addresses(cluster: &Cluster, count: usize) -> Result<()> {
    cluster
        .eventually("endpoints", async || {
            let endpoints = cluster.api::<Endpoints>("default").get("web").await?;
            let found = endpoints.subsets.iter().flatten().flat_map(|found| found.addresses.iter().flatten()).count();
            ensure!(found == count, "{found} addresses");
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn readiness_controls_service_endpoints() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let service = json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    cluster.create::<Service>("default", service).await?;
    let mut spec = running("serve");
    spec["containers"][0]["readinessProbe"] =
        json!({"exec": {"command": ["ready"]}, "periodSeconds": 1, "failureThreshold": 2});
    machine.runtime.set_exec_exit_code("ready", 1);
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running c=running/0").await?;
    addresses(&cluster, 0).await?;
    machine.runtime.set_exec_exit_code("ready", 0);
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    addresses(&cluster, 1).await?;
    machine.runtime.set_exec_exit_code("ready", 1);
    let pod = wait_for_pod(&cluster, "Running c=running/0").await?;
    assert_eq!(condition(&pod, "Ready"), "False");
    addresses(&cluster, 0).await?;
    assert_eq!(journal(&machine).len(), 2, "nothing is restarted for that");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn startup_probe_delays_liveness_and_restarts_on_failure() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = running("serve");
    let container = &mut spec["containers"][0];
    container["startupProbe"] = json!({"exec": {"command": ["up"]}, "periodSeconds": 10, "failureThreshold": 6});
    container["livenessProbe"] = json!({"exec": {"command": ["alive"]}, "periodSeconds": 1, "failureThreshold": 1});
    machine.runtime.set_exec_exit_code("up", 1);
    machine.runtime.set_exec_exit_code("alive", 1);
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running c=running/0").await?;
    cluster.advance(seconds(45)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running/0", "liveness is not probed yet");
    cluster.advance(seconds(20)).await;
    wait_for_pod(&cluster, "Running c=running/1").await?;
    machine.runtime.set_exec_exit_code("alive", 0);
    machine.runtime.set_exec_exit_code("up", 0);
    wait_for_pod(&cluster, "Running c=running+/1").await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn startup_probe_continues_after_an_agent_restart() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = running("serve");
    spec["containers"][0]["startupProbe"] =
        json!({"exec": {"command": ["up"]}, "periodSeconds": 5, "failureThreshold": 100});
    machine.runtime.set_exec_exit_code("up", 1);
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running c=running/0").await?;
    cluster.advance(seconds(10)).await;
    machine.stop_agent().await;
    machine.start_agent().await;
    cluster.advance(seconds(10)).await;
    machine.runtime.set_exec_exit_code("up", 0);
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    Ok(())
}
