//! Graceful node shutdown.

use anyhow::{Context, Result, ensure};
use corten_api::api::core::v1::{Node, Pod};
use kube::Api;
use serde_json::json;

use super::helpers::{condition, create, create_named, gaps, get, journal, one_machine, running, show, wait_for_pod};

#[tokio::test(start_paused = true)]
async fn shutdown_terminates_pods_by_priority_and_rejects_new_ones() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.stop_agent().await;
    let agent = machine.spawn_agent();
    agent.ready().await;
    let mut vital = running("serve");
    vital["priorityClassName"] = json!("system-node-critical");
    create_named(&cluster, "vital", vital).await?;
    let mut done = running("exit 0");
    done["restartPolicy"] = json!("Never");
    create_named(&cluster, "done", done).await?;
    create(&cluster, running("stubborn")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    let other = async |name: &str| cluster.api::<Pod>("default").get(name).await;
    cluster
        .eventually("the other pods reach their phases", async || {
            let (vital, done) = (show(&other("vital").await?), show(&other("done").await?));
            ensure!(vital == "Running c=running+/0" && done == "Succeeded c=Completed(0)/0", "{vital} {done}");
            Ok(())
        })
        .await?;

    agent.shut_down().await;
    let ends = |line: &str| line.starts_with("signal") || line.starts_with("kill");
    let order: Vec<String> = journal(&machine).into_iter().filter(|line| ends(line)).collect();
    assert_eq!(order, ["signal web/c 15", "kill web/c", "signal vital/c 15"]);
    assert_eq!(gaps(&machine, ends)[0], 20, "the grace period of its priority, not the pod's 30 s");
    for name in ["web", "vital"] {
        let pod = other(name).await?;
        assert_eq!(condition(&pod, "DisruptionTarget"), "True");
        let status = pod.status.context("a status")?;
        assert_eq!((status.phase.as_deref(), status.reason.as_deref()), (Some("Failed"), Some("Terminated")));
    }
    assert_eq!(show(&other("done").await?), "Succeeded c=Completed(0)/0");

    let mut late = running("serve");
    late["nodeName"] = json!("node-1");
    create_named(&cluster, "late", late).await?;
    cluster
        .eventually("it is refused", async || {
            let status = other("late").await?.status.context("a status")?;
            ensure!(status.reason.as_deref() == Some("NodeShutdown"), "{status:?}");
            Ok(())
        })
        .await?;
    let node = Api::<Node>::all(cluster.client()).get("node-1").await?;
    let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
    let ready = conditions.iter().find(|candidate| candidate.type_ == "Ready").context("a condition")?;
    assert_eq!((ready.status.as_str(), ready.message.as_deref()), ("False", Some("node is shutting down")));

    // Failed pods stay failed after the reboot.
    machine.reboot().await;
    assert!(show(&get(&cluster).await?).starts_with("Failed"));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn suspended_pods_get_their_full_grace_period_and_restart_later() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.stop_agent().await;
    let agent = machine.spawn_agent();
    agent.ready().await;
    let mut job = running("serve");
    job["priorityClassName"] = json!("system-node-critical");
    job["restartPolicy"] = json!("OnFailure");
    create_named(&cluster, "job", job).await?;
    let mut slow = running("stubborn");
    slow["terminationGracePeriodSeconds"] = json!(600);
    create(&cluster, slow).await?;
    let both_reach = async |expected: &str| {
        wait_for_pod(&cluster, expected).await?;
        let check = async || {
            let job = show(&cluster.api::<Pod>("default").get("job").await?);
            ensure!(job == expected, "{job}");
            Ok(())
        };
        cluster.eventually("the job runs", check).await
    };
    both_reach("Running c=running+/0").await?;

    agent.suspend().await;
    let stops = |line: &str| line.starts_with("signal") || line.starts_with("kill");
    let order: Vec<String> = journal(&machine).into_iter().filter(|line| stops(line)).collect();
    assert_eq!(order, ["signal web/c 15", "kill web/c", "signal job/c 15"]);
    assert_eq!(gaps(&machine, stops)[0], 600);
    // Time for any status update to arrive.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    machine.reboot().await;
    both_reach("Running c=running+/1").await
}
