//! Recovery from agent restarts, shim loss, reboots and API server outages.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::Pod;
use serde_json::json;

use super::helpers::{
    condition, create, events, get, journal, one_machine, running, seconds, show, state, wait_for_pod,
};

#[tokio::test(start_paused = true)]
async fn restarted_agent_adopts_running_pods() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = running("serve");
    spec["containers"][0]["readinessProbe"] = json!({"exec": {"command": ["ready"]}, "periodSeconds": 30});
    create(&cluster, spec).await?;
    let before = wait_for_pod(&cluster, "Running c=running+/0").await?;
    let id = machine.runtime.container("web", "c")?.id;
    cluster.advance(seconds(100)).await;
    machine.stop_agent().await;
    cluster.advance(seconds(5)).await;
    machine.start_agent().await;
    for _ in 0..120 {
        cluster.advance(seconds(1)).await;
        assert_eq!(condition(&get(&cluster).await?, "Ready"), "True", "it must not flap");
    }
    let after = get(&cluster).await?;
    assert_eq!(show(&after), "Running c=running+/0");
    assert_eq!(after.metadata.resource_version, before.metadata.resource_version, "there was nothing to write");
    assert_eq!(machine.runtime.container("web", "c")?.id, id);
    // The adopted container is restarted as usual.
    machine.runtime.exit_container("web", "c", 1)?;
    wait_for_pod(&cluster, "Running c=running+/1").await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn exits_and_deletions_during_agent_downtime_are_noticed() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    super::helpers::create_named(&cluster, "other", running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    cluster.advance(seconds(5)).await;
    machine.stop_agent().await;
    machine.runtime.exit_container("web", "c", 9)?;
    let force = kube::api::DeleteParams::default().grace_period(0);
    cluster.api::<Pod>("default").delete("other", &force).await?;
    machine.start_agent().await;
    let pod = wait_for_pod(&cluster, "Running c=running+/1").await?;
    let last = pod.status.and_then(|status| status.container_statuses?.into_iter().next()?.last_state);
    assert_eq!(state(last.as_ref()), "Error(9)");
    assert_eq!(machine.runtime.pods().len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn exit_during_agent_startup_is_not_missed() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    for attempt in 1..=6 {
        cluster.advance(seconds(700)).await;
        machine.stop_agent().await;
        let agent = machine.spawn_agent();
        // Exit at a different point of the agent's startup each time.
        for _ in 0..attempt * 7 {
            tokio::task::yield_now().await;
        }
        machine.runtime.exit_container("web", "c", 1)?;
        agent.ready().await;
        wait_for_pod(&cluster, &format!("Running c=running+/{attempt}")).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn lost_sandbox_is_recreated_and_init_containers_run_again() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let init = json!([{"name": "a", "image": "web:1", "command": ["exit", "0"]}]);
    create(&cluster, json!({"initContainers": init, "containers": running("serve")["containers"]})).await?;
    wait_for_pod(&cluster, "Running a=Completed(0)+/0 c=running+/0").await?;
    machine.runtime.crash_shim("web")?;
    let pod = wait_for_pod(&cluster, "Running a=Completed(0)+/1 c=running+/1").await?;
    let last = pod.status.and_then(|status| status.container_statuses?.into_iter().next()?.last_state);
    assert_eq!(state(last.as_ref()), "Error(137)");
    assert_eq!(events(&cluster, "SandboxChanged").await?, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn sandbox_lost_during_adoption_gets_its_containers_again() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    machine.runtime.crash_shim_on_next_create("web");
    machine.stop_agent().await;
    machine.start_agent().await;
    wait_for_pod(&cluster, "Running c=running+/1").await?;
    assert_eq!(machine.runtime.container("web", "c")?.exit, None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn late_loss_of_an_earlier_sandbox_does_not_run_a_container_twice() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    let pod_uid = wait_for_pod(&cluster, "Running c=running+/0").await?.metadata.uid.unwrap();
    machine.runtime.report_lost(pod_uid);
    wait_for_pod(&cluster, "Running c=running+/1").await?;
    let containers = machine.runtime.pods().remove(0).containers;
    let running = containers.iter().filter(|container| container.exit.is_none());
    assert_eq!(running.map(|container| container.attempt).collect::<Vec<_>>(), [1]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn reboot_restarts_only_containers_that_should_run() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = running("serve");
    spec["restartPolicy"] = json!("OnFailure");
    spec["containers"].as_array_mut().expect("a list").push(json!(
        {"name": "done", "image": "web:1", "command": ["exit", "0"]}
    ));
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running c=running+/0 done=Completed(0)/0").await?;
    for restarts in 1..=2 {
        machine.reboot().await;
        let pod = wait_for_pod(&cluster, &format!("Running c=running+/{restarts} done=Completed(0)/0")).await?;
        let statuses = pod.status.and_then(|status| status.container_statuses).unwrap_or_default();
        assert_eq!(state(statuses[0].last_state.as_ref()), "ContainerStatusUnknown(137)");
    }
    assert_eq!(machine.runtime.times("start web/done 0").len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pod_failed_by_a_reboot_releases_its_volumes() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = running("serve");
    spec["restartPolicy"] = json!("Never");
    create(&cluster, spec).await?;
    let uid = wait_for_pod(&cluster, "Running c=running+/0").await?.metadata.uid.unwrap_or_default();
    assert!(machine.has_pod_dir(&uid));
    machine.reboot().await;
    wait_for_pod(&cluster, "Failed c=ContainerStatusUnknown(137)/0").await?;
    cluster
        .eventually("its directory is gone", async || {
            ensure!(!machine.has_pod_dir(&uid));
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn pod_survives_a_panic_of_its_worker() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, json!({"containers": [{"name": "c", "image": "web:1"}, {"name": "d", "image": "web:1"}]})).await?;
    wait_for_pod(&cluster, "Running c=running+/0 d=running+/0").await?;
    // A force-deleted pod keeps its veth while it is still terminating.
    super::helpers::create_named(&cluster, "other", running("stubborn")).await?;
    cluster
        .eventually("the other pod", async || {
            ensure!(machine.runtime.container("other", "c").is_ok());
            Ok(())
        })
        .await?;
    let force = kube::api::DeleteParams::default().grace_period(0);
    cluster.api::<Pod>("default").delete("other", &force).await?;
    let id = machine.runtime.container("web", "c")?.id;
    machine.runtime.panic_on_next_start("d");
    machine.runtime.exit_container("web", "d", 1)?;
    wait_for_pod(&cluster, "Running c=running+/0 d=running+/1").await?;
    assert_eq!(machine.runtime.container("web", "c")?.id, id);
    assert_eq!(machine.network.links().len(), 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn containers_restart_without_the_api_server_and_status_catches_up() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    machine.link.cut();
    cluster.advance(seconds(5)).await;
    machine.runtime.exit_container("web", "c", 4)?;
    cluster.advance(seconds(60)).await;
    assert_eq!(journal(&machine), ["create web", "start web/c 0", "start web/c 1"]);
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    machine.link.restore();
    let pod = wait_for_pod(&cluster, "Running c=running+/1").await?;
    cluster
        .eventually("it is ready again", async || {
            ensure!(condition(&get(&cluster).await?, "Ready") == "True");
            Ok(())
        })
        .await?;
    let last = pod.status.and_then(|status| status.container_statuses?.into_iter().next()?.last_state);
    assert_eq!(state(last.as_ref()), "Error(4)");
    Ok(())
}
