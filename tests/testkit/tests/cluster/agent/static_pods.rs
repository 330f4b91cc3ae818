//! Static pods and their mirror pods.

use std::fs;

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{Event, Pod};
use corten_testkit::{Cluster, Machine};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::helpers::{create, journal, one_machine, running, seconds, show, wait_for_pod as wait_for_any_pod};

const NAME: &str = "web-node-1";

/// Writes the manifest of a pod.
fn write(machine: &Machine, name: &str, spec: Value) -> Result<()> {
    fs::create_dir_all(machine.manifests())?;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    Ok(fs::write(machine.manifests().join(format!("{name}.yaml")), pod.to_string())?)
}

/// Waits until the mirror pod's summary equals `expected`.
async fn wait_for_mirror(cluster: &Cluster, expected: &str) -> Result<Pod> {
    cluster
        .eventually(expected, async || {
            let pod = cluster.api::<Pod>("default").get(NAME).await?;
            ensure!(show(&pod) == expected, "{}", show(&pod));
            Ok(pod)
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn manifest_runs_as_a_static_pod_with_a_mirror() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    write(&machine, "web", running("serve"))?;
    let mirror = wait_for_mirror(&cluster, "Running c=running+/0").await?;
    let uid = &machine.runtime.pods()[0].uid;
    for (annotation, value) in [("mirror", uid.as_str()), ("hash", uid), ("source", "file")] {
        assert_eq!(mirror.annotations()[&format!("kubernetes.io/config.{annotation}")], value);
    }
    assert_eq!(mirror.owner_references()[0].name, "node-1");
    // Deleting the mirror pod does not affect the containers.
    cluster.api::<Pod>("default").delete(NAME, &Default::default()).await?;
    cluster
        .eventually("the deletion is observable", async || {
            ensure!(cluster.api::<Pod>("default").get_opt(NAME).await?.is_none());
            Ok(())
        })
        .await?;
    let again = wait_for_mirror(&cluster, "Running c=running+/0").await?;
    assert_ne!(again.uid(), mirror.uid());
    assert_eq!(journal(&machine), [format!("create {NAME}"), format!("start {NAME}/c 0")]);
    // It is restarted like any other pod.
    machine.runtime.exit_container(NAME, "c", 1)?;
    wait_for_mirror(&cluster, "Running c=running+/1").await?;
    fs::remove_file(machine.manifests().join("web.yaml"))?;
    cluster
        .eventually("both are gone", async || {
            let mirrors = cluster.list::<Pod>("default").await?;
            ensure!(mirrors.is_empty() && machine.runtime.pods().is_empty(), "{mirrors:?}");
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn changed_manifest_starts_after_the_old_pod_terminates() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    write(&machine, "web", running("slow 7"))?;
    let before = wait_for_mirror(&cluster, "Running c=running+/0").await?;
    write(&machine, "web", running("serve"))?;
    cluster
        .eventually("the new one", async || {
            let pod = wait_for_mirror(&cluster, "Running c=running+/0").await?;
            ensure!(pod.uid() != before.uid());
            Ok(())
        })
        .await?;
    let (create, start) = (format!("create {NAME}"), format!("start {NAME}/c 0"));
    let (signal, remove) = (format!("signal {NAME}/c 15"), format!("remove {NAME}"));
    assert_eq!(journal(&machine), [&create, &start, &signal, &remove, &create, &start].map(String::as_str));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn static_pods_need_no_api_server() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.stop_agent().await;
    machine.link.cut();
    write(&machine, "web", running("serve"))?;
    let _agent = machine.spawn_agent();
    let runs = async || Ok(machine.runtime.container(NAME, "c")?.id);
    let id = cluster.eventually("it runs", runs).await?;
    machine.runtime.exit_container(NAME, "c", 1)?;
    cluster
        .eventually("it runs again", async || {
            ensure!(machine.runtime.container(NAME, "c")?.attempt == 1);
            Ok(())
        })
        .await?;
    assert_ne!(machine.runtime.container(NAME, "c")?.id, id);
    machine.link.restore();
    cluster.advance(seconds(30)).await;
    let mirror = wait_for_mirror(&cluster, "Running c=running+/1").await?;
    // A restarted agent adopts the pod and writes no status update.
    machine.stop_agent().await;
    machine.start_agent().await;
    cluster.advance(seconds(30)).await;
    assert_eq!(wait_for_mirror(&cluster, "Running c=running+/1").await?.resource_version(), mirror.resource_version());
    assert_eq!(journal(&machine).len(), 3);
    // A manifest changed while the agent is down does not result in two pods.
    machine.stop_agent().await;
    write(&machine, "web", running("stubborn"))?;
    machine.start_agent().await;
    wait_for_mirror(&cluster, "Running c=running+/0").await?;
    assert_eq!(machine.runtime.pods().len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalid_manifest_is_reported_and_does_not_affect_others() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    write(&machine, "broken", json!({"containers": []}))?;
    write(&machine, "secretive", {
        let mut spec = running("serve");
        spec["volumes"] = json!([{"name": "v", "secret": {"secretName": "s"}}]);
        spec
    })?;
    write(&machine, "web", running("serve"))?;
    wait_for_mirror(&cluster, "Running c=running+/0").await?;
    let messages = cluster
        .eventually("both are reported", async || {
            let mut events = cluster.list::<Event>("default").await?;
            events.retain(|event| event.reason.as_deref() == Some("InvalidStaticPod"));
            ensure!(events.len() == 2, "{events:?}");
            Ok(events.into_iter().filter_map(|event| event.message).collect::<Vec<_>>().join("\n"))
        })
        .await?;
    for part in ["broken.yaml: skipped: ", "spec.containers: Required value", "secretive.yaml: skipped: ", "secrets"] {
        assert!(messages.contains(part), "{part:?} is missing in\n{messages}");
    }
    assert_eq!(machine.runtime.pods().len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn forged_mirror_annotation_does_not_affect_another_pod() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let uid = create(&cluster, running("serve")).await?.uid();
    wait_for_any_pod(&cluster, "Running c=running+/0").await?;
    let mut spec = running("serve");
    spec["nodeName"] = json!("node-1");
    let metadata = json!({"name": "other", "annotations": {"kubernetes.io/config.mirror": uid}});
    cluster.create::<Pod>("default", json!({"metadata": metadata, "spec": spec})).await?;
    cluster.advance(seconds(5)).await;
    machine.runtime.exit_container("web", "c", 1)?;
    wait_for_any_pod(&cluster, "Running c=running+/1").await?;
    Ok(())
}
