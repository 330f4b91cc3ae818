//! Exclusive CPUs under the static CPU manager policy.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::Pod;
use corten_testkit::{Cluster, Machine};
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::objects::{create, create_named, get, one_machine, reach, running, seconds};

/// Starts a machine with the static policy and four CPUs, the first of which is reserved.
async fn giving_machine() -> Result<(Cluster, Machine)> {
    let (cluster, machine) = one_machine().await?;
    restart(&machine, true).await;
    Ok((cluster, machine))
}

async fn restart(machine: &Machine, gives_processors: bool) {
    machine.stop_agent().await;
    machine.give_processors(gives_processors);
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
async fn run_on(cluster: &Cluster, machine: &Machine, places: &[(&str, &str)]) -> Result<()> {
    cluster
        .eventually("the cpusets are applied", async || {
            for (pod, wanted) in places {
                let cpus = machine.runtime.limits(pod, Some("c"))?.cpuset;
                ensure!(cpus.as_deref() == Some(*wanted), "{pod} runs on {cpus:?}, not on {wanted}");
            }
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn they_have_one_user_who_keeps_them_over_restarts_and_gives_them_back() -> Result<()> {
    let (cluster, machine) = giving_machine().await?;
    let (apart, together) = ([("web", "1-2"), ("plain", "0,3")], [("web", "0-3"), ("plain", "0-3")]);
    create_named(&cluster, "plain", running("serve")).await?;
    run_on(&cluster, &machine, &together[1..]).await?;
    create(&cluster, guaranteed("2")).await?;
    run_on(&cluster, &machine, &apart).await?;
    for part in [None, Some("c")] {
        assert_eq!(machine.runtime.limits("web", part)?.cpu_quota, None, "exclusive CPUs have no quota");
    }
    restart(&machine, true).await;
    run_on(&cluster, &machine, &apart).await?;
    // Without the static policy, all containers share all CPUs.
    restart(&machine, false).await;
    run_on(&cluster, &machine, &together).await?;
    restart(&machine, true).await;
    run_on(&cluster, &machine, &apart).await?;
    cluster.api::<Pod>("default").delete("web", &DeleteParams::default()).await?;
    run_on(&cluster, &machine, &together[1..]).await
}

#[tokio::test(start_paused = true)]
async fn what_is_left_of_a_pod_keeps_them_until_it_is_gone() -> Result<()> {
    let (cluster, machine) = giving_machine().await?;
    create_named(&cluster, "plain", running("serve")).await?;
    create(&cluster, guaranteed("2")).await?;
    run_on(&cluster, &machine, &[("web", "1-2"), ("plain", "0,3")]).await?;
    machine.stop_agent().await;
    cluster.api::<Pod>("default").delete("web", &DeleteParams::default().grace_period(0)).await?;
    machine.runtime.cling(Some("it is busy"));
    machine.start_agent().await;
    cluster.advance(seconds(5)).await;
    run_on(&cluster, &machine, &[("web", "1-2"), ("plain", "0,3")]).await?;
    machine.runtime.cling(None);
    restart(&machine, true).await;
    run_on(&cluster, &machine, &[("plain", "0-3")]).await
}

#[tokio::test(start_paused = true)]
async fn their_number_does_not_change_while_a_pod_runs() -> Result<()> {
    let (cluster, _machine) = giving_machine().await?;
    create(&cluster, guaranteed("500m")).await?;
    reach(&cluster, "Running c=running+/0").await?;
    let change = json!({"spec": {"containers": [{"name": "c", "resources": resources("1")}]}});
    let api = cluster.api::<Pod>("default");
    api.patch_subresource("resize", "web", &PatchParams::default(), &Patch::Strategic(change)).await?;
    cluster
        .eventually("the resize is infeasible", async || {
            let conditions = get(&cluster).await?.status.and_then(|status| status.conditions).unwrap_or_default();
            let own = conditions.into_iter().find(|own| own.type_ == "PodResizePending");
            ensure!(own.as_ref().and_then(|own| own.reason.as_deref()) == Some("Infeasible"), "{own:?}");
            Ok(())
        })
        .await
}
