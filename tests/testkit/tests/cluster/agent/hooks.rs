//! Lifecycle hooks (`postStart`, `preStop`) and container restart rules.

use anyhow::Result;
use corten_api::api::core::v1::Pod;
use serde_json::{Value, json};

use super::helpers::{
    create, events, gaps, get, journal, one_machine, running, seconds, show, wait_for_deletion, wait_for_pod,
};

fn with_lifecycle(command: &str, lifecycle: Value) -> Value {
    let mut spec = running(command);
    spec["containers"][0]["lifecycle"] = lifecycle;
    spec
}

#[tokio::test(start_paused = true)]
async fn a_container_runs_when_its_post_start_hook_has_succeeded() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = with_lifecycle("serve", json!({"postStart": {"sleep": {"seconds": 20}}}));
    spec["containers"][0]["readinessProbe"] = json!({"exec": {"command": ["ready"]}, "periodSeconds": 1});
    let second = json!({"name": "d", "image": "web:1", "command": ["serve"]});
    spec["containers"].as_array_mut().map(|list| list.push(second)).unwrap_or_default();
    create(&cluster, spec).await?;
    cluster.advance(seconds(10)).await;
    assert_eq!(show(&get(&cluster).await?), "Pending c=ContainerCreating/0 d=ContainerCreating/0");
    assert_eq!(journal(&machine), ["create web", "start web/c 0"], "the next one waits");
    assert!(machine.runtime.commands().is_empty(), "nothing is probed");
    wait_for_pod(&cluster, "Running c=running+/0 d=running+/0").await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failed_post_start_hook_kills_the_container() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.runtime.set_exec_exit_code("hello", 1);
    create(&cluster, with_lifecycle("slow 5", json!({"postStart": {"exec": {"command": ["hello"]}}}))).await?;
    wait_for_pod(&cluster, "Pending c=PostStartHookError/0").await?;
    machine.runtime.set_exec_exit_code("hello", 0);
    wait_for_pod(&cluster, "Running c=running+/1").await?;
    assert_eq!(journal(&machine), ["create web", "start web/c 0", "signal web/c 15", "start web/c 1"]);
    assert_eq!(events(&cluster, "FailedPostStartHook").await?, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pre_stop_hook_precedes_the_signal_and_shares_the_grace_period() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    for (sleep, grace, waits) in [(7, 30, 7), (60, 10, 10)] {
        let mut spec = with_lifecycle("stubborn", json!({"preStop": {"sleep": {"seconds": sleep}}}));
        spec["terminationGracePeriodSeconds"] = json!(100);
        create(&cluster, spec).await?;
        wait_for_pod(&cluster, "Running c=running+/0").await?;
        let start = cluster.now();
        cluster.api::<Pod>("default").delete("web", &kube::api::DeleteParams::default().grace_period(grace)).await?;
        wait_for_deletion(&cluster).await?;
        let signals = machine.runtime.times("signal web/c 15");
        let waited = signals.last().map_or(0, |at| at.duration_since(start).as_secs());
        assert_eq!(waited, waits, "sleep {sleep}, grace {grace}");
    }
    // The first is killed when its grace period ends. The second, whose hook used all of it, gets two more seconds.
    assert_eq!(gaps(&machine, |line| line.starts_with("signal") || line.starts_with("kill"))[0], 23);
    assert_eq!(gaps(&machine, |line| line.starts_with("signal") || line.starts_with("kill"))[2], 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failed_pre_stop_hook_emits_an_event_and_termination_continues() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.runtime.set_exec_exit_code("bye", 1);
    let hook = json!({"preStop": {"exec": {"command": ["bye"]}}, "stopSignal": "SIGUSR1"});
    let mut spec = with_lifecycle("serve", hook);
    spec["os"] = json!({"name": "linux"});
    spec["containers"][0]["livenessProbe"] =
        json!({"exec": {"command": ["alive"]}, "periodSeconds": 1, "failureThreshold": 1});
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    // It also runs when a container is only restarted.
    machine.runtime.set_exec_exit_code("alive", 1);
    wait_for_pod(&cluster, "Running c=running+/1").await?;
    assert_eq!(journal(&machine)[2..4], ["signal web/c 10", "start web/c 1"]);
    assert_eq!(events(&cluster, "FailedPreStopHook").await?, 1);
    assert!(machine.runtime.commands().contains(&"web/c bye".to_owned()));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn restart_rule_restarts_all_containers() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [88]}});
    let spec = json!({
        "restartPolicy": "Never",
        "initContainers": [{"name": "a", "image": "web:1", "command": ["exit", "0"]}],
        "containers": [
            {"name": "b", "image": "web:1", "command": ["slow", "3"]},
            {"name": "c", "image": "web:1", "command": ["serve"], "restartPolicy": "Never", "restartPolicyRules": [rule]},
        ],
    });
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running a=Completed(0)+/0 b=running+/0 c=running+/0").await?;
    machine.runtime.exit_container("web", "c", 88)?;
    wait_for_pod(&cluster, "Running a=Completed(0)+/1 b=running+/1 c=running+/1").await?;
    // There is no grace period, so the slow container is killed.
    let steps = ["signal web/b 15", "kill web/b", "start web/a 1", "start web/b 1", "start web/c 1"];
    assert_eq!(journal(&machine)[4..], steps);
    machine.runtime.exit_container("web", "c", 1)?;
    machine.runtime.exit_container("web", "b", 0)?;
    wait_for_pod(&cluster, "Failed a=Completed(0)+/1 b=Completed(0)/1 c=Error(1)/1").await?;
    Ok(())
}
