//! Exclusive CPUs under the static CPU manager policy.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::Pod;
use corten_testkit::{Cluster, Machine};
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::helpers::{create, create_named, get, one_machine, running, seconds, wait_for_pod};

/// Starts a machine with the static policy and four CPUs, the first of which is reserved.
async fn static_policy_machine() -> Result<(Cluster, Machine)> {
    let (cluster, machine) = one_machine().await?;
    restart(&machine, true).await;
    Ok((cluster, machine))
}

async fn restart(machine: &Machine, static_policy: bool) {
    machine.stop_agent().await;
    machine.set_static_cpu_policy(static_policy);
    machine.start_agent().await;
}

fn resources(cpu: &str) -> Value {
    let amounts = json!({"cpu": cpu, "memory": "64Mi"});
    json!({"requests": amounts, "limits": amounts})
}

fn guaranteed(cpu: &str) -> Value {
    let mut spec = running("serve");
    spec["containers"][0]["resources"] = resources(cpu);
    spec
}

/// Waits until each pod's container has the expected cpuset.
async fn wait_for_cpusets(cluster: &Cluster, machine: &Machine, cpusets: &[(&str, &str)]) -> Result<()> {
    cluster
        .eventually("the cpusets are applied", async || {
            for (pod, expected) in cpusets {
                let cpus = machine.runtime.limits(pod, Some("c"))?.cpuset;
                ensure!(cpus.as_deref() == Some(*expected), "{pod} runs on {cpus:?}, not on {expected}");
            }
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn exclusive_cpus_survive_agent_restarts_and_are_released() -> Result<()> {
    let (cluster, machine) = static_policy_machine().await?;
    let (apart, together) = ([("web", "1-2"), ("plain", "0,3")], [("web", "0-3"), ("plain", "0-3")]);
    create_named(&cluster, "plain", running("serve")).await?;
    wait_for_cpusets(&cluster, &machine, &together[1..]).await?;
    create(&cluster, guaranteed("2")).await?;
    wait_for_cpusets(&cluster, &machine, &apart).await?;
    for container in [None, Some("c")] {
        assert_eq!(machine.runtime.limits("web", container)?.cpu_quota, None, "exclusive CPUs have no quota");
    }
    restart(&machine, true).await;
    wait_for_cpusets(&cluster, &machine, &apart).await?;
    // Without the static policy, all containers share all CPUs.
    restart(&machine, false).await;
    wait_for_cpusets(&cluster, &machine, &together).await?;
    restart(&machine, true).await;
    wait_for_cpusets(&cluster, &machine, &apart).await?;
    cluster.api::<Pod>("default").delete("web", &DeleteParams::default()).await?;
    wait_for_cpusets(&cluster, &machine, &together[1..]).await
}

#[tokio::test(start_paused = true)]
async fn orphaned_sandbox_keeps_its_cpus_until_it_is_removed() -> Result<()> {
    let (cluster, machine) = static_policy_machine().await?;
    create_named(&cluster, "plain", running("serve")).await?;
    create(&cluster, guaranteed("2")).await?;
    wait_for_cpusets(&cluster, &machine, &[("web", "1-2"), ("plain", "0,3")]).await?;
    machine.stop_agent().await;
    cluster.api::<Pod>("default").delete("web", &DeleteParams::default().grace_period(0)).await?;
    machine.runtime.set_remove_error(Some("it is busy"));
    machine.start_agent().await;
    cluster.advance(seconds(5)).await;
    wait_for_cpusets(&cluster, &machine, &[("web", "1-2"), ("plain", "0,3")]).await?;
    machine.runtime.set_remove_error(None);
    restart(&machine, true).await;
    wait_for_cpusets(&cluster, &machine, &[("plain", "0-3")]).await
}

#[tokio::test(start_paused = true)]
async fn resizing_exclusive_cpus_is_infeasible() -> Result<()> {
    let (cluster, _machine) = static_policy_machine().await?;
    create(&cluster, guaranteed("500m")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    let change = json!({"spec": {"containers": [{"name": "c", "resources": resources("1")}]}});
    let api = cluster.api::<Pod>("default");
    api.patch_subresource("resize", "web", &PatchParams::default(), &Patch::Strategic(change)).await?;
    cluster
        .eventually("the resize is infeasible", async || {
            let conditions = get(&cluster).await?.status.and_then(|status| status.conditions).unwrap_or_default();
            let pending = conditions.into_iter().find(|pending| pending.type_ == "PodResizePending");
            ensure!(
                pending.as_ref().and_then(|pending| pending.reason.as_deref()) == Some("Infeasible"),
                "{pending:?}"
            );
            Ok(())
        })
        .await
}
