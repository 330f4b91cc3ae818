//! Lifecycle hooks (`postStart`, `preStop`) and container restart rules.

use anyhow::Result;
use corten_api::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::objects::{create, events, gaps, get, gone, journal, one_machine, reach, running, seconds, show};

fn with(command: &str, lifecycle: Value) -> Value {
    let mut spec = running(command);
    spec["containers"][0]["lifecycle"] = lifecycle;
    spec
}

#[tokio::test(start_paused = true)]
async fn a_container_runs_when_its_post_start_hook_has_succeeded() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = with("serve", json!({"postStart": {"sleep": {"seconds": 20}}}));
    spec["containers"][0]["readinessProbe"] = json!({"exec": {"command": ["ready"]}, "periodSeconds": 1});
    let second = json!({"name": "d", "image": "web:1", "command": ["serve"]});
    spec["containers"].as_array_mut().map(|list| list.push(second)).unwrap_or_default();
    create(&cluster, spec).await?;
    cluster.advance(seconds(10)).await;
    assert_eq!(show(&get(&cluster).await?), "Pending c=ContainerCreating/0 d=ContainerCreating/0");
    assert_eq!(journal(&machine), ["create web", "start web/c 0"], "the next one waits");
    assert!(machine.runtime.commands().is_empty(), "nothing is probed");
    reach(&cluster, "Running c=running+/0 d=running+/0").await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failed_post_start_hook_ends_the_container() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.runtime.answer("hello", 1);
    create(&cluster, with("slow 5", json!({"postStart": {"exec": {"command": ["hello"]}}}))).await?;
    reach(&cluster, "Pending c=PostStartHookError/0").await?;
    machine.runtime.answer("hello", 0);
    reach(&cluster, "Running c=running+/1").await?;
    assert_eq!(journal(&machine), ["create web", "start web/c 0", "signal web/c 15", "start web/c 1"]);
    assert_eq!(events(&cluster, "FailedPostStartHook").await?, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_pre_stop_hook_comes_before_the_signal_and_has_the_same_time() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    for (sleep, grace, waits) in [(7, 30, 7), (60, 10, 10)] {
        let mut spec = with("stubborn", json!({"preStop": {"sleep": {"seconds": sleep}}}));
        spec["terminationGracePeriodSeconds"] = json!(100);
        create(&cluster, spec).await?;
        reach(&cluster, "Running c=running+/0").await?;
        let start = cluster.now();
        cluster.api::<Pod>("default").delete("web", &kube::api::DeleteParams::default().grace_period(grace)).await?;
        gone(&cluster).await?;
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
async fn a_failed_pre_stop_hook_is_told_and_changes_nothing() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.runtime.answer("bye", 1);
    let hook = json!({"preStop": {"exec": {"command": ["bye"]}}, "stopSignal": "SIGUSR1"});
    let mut spec = with("serve", hook);
    spec["os"] = json!({"name": "linux"});
    spec["containers"][0]["livenessProbe"] =
        json!({"exec": {"command": ["alive"]}, "periodSeconds": 1, "failureThreshold": 1});
    create(&cluster, spec).await?;
    reach(&cluster, "Running c=running+/0").await?;
    // It also runs when a container is only restarted.
    machine.runtime.answer("alive", 1);
    reach(&cluster, "Running c=running+/1").await?;
    assert_eq!(journal(&machine)[2..4], ["signal web/c 10", "start web/c 1"]);
    assert_eq!(events(&cluster, "FailedPreStopHook").await?, 1);
    assert!(machine.runtime.commands().contains(&"web/c bye".to_owned()));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_rule_may_let_all_containers_run_again() -> Result<()> {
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
    reach(&cluster, "Running a=Completed(0)+/0 b=running+/0 c=running+/0").await?;
    machine.runtime.end("web", "c", 88)?;
    reach(&cluster, "Running a=Completed(0)+/1 b=running+/1 c=running+/1").await?;
    let steps = ["signal web/b 15", "start web/a 1", "start web/b 1", "start web/c 1"];
    assert_eq!(journal(&machine)[4..], steps);
    machine.runtime.end("web", "c", 1)?;
    machine.runtime.end("web", "b", 0)?;
    reach(&cluster, "Failed a=Completed(0)+/1 b=Completed(0)/1 c=Error(1)/1").await?;
    Ok(())
}
