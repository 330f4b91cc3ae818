//! Init containers and sidecars.

use anyhow::Result;
use serde_json::{Value, json};

use super::helpers::{condition, create, get, journal, one_machine, seconds, show, wait_for_pod};

fn container(name: &str, command: &str) -> Value {
    json!({"name": name, "image": "web:1", "command": command.split(' ').collect::<Vec<_>>()})
}

#[tokio::test(start_paused = true)]
async fn init_containers_run_one_after_the_other() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let first = [container("a", "exit 0 after 5"), container("b", "exit 0 after 5")];
    create(&cluster, json!({"initContainers": first, "containers": [container("c", "serve")]})).await?;
    let pod = wait_for_pod(&cluster, "Pending a=running/0 b=PodInitializing/0 c=PodInitializing/0").await?;
    assert_eq!(condition(&pod, "Initialized"), "False");
    let pod = wait_for_pod(&cluster, "Running a=Completed(0)+/0 b=Completed(0)+/0 c=running+/0").await?;
    assert_eq!((condition(&pod, "Initialized"), condition(&pod, "Ready")), ("True".to_owned(), "True".to_owned()));
    assert_eq!(journal(&machine), ["create web", "start web/a 0", "start web/b 0", "start web/c 0"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failing_init_container_is_retried_or_fails_the_pod() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let spec = |policy: &str| json!({"restartPolicy": policy, "initContainers": [container("a", "exit 1")], "containers": [container("c", "serve")]});
    create(&cluster, spec("Always")).await?;
    cluster.advance(seconds(25)).await;
    assert_eq!(show(&get(&cluster).await?), "Pending a=CrashLoopBackOff/2 c=PodInitializing/0");
    cluster.api::<corten_api::api::core::v1::Pod>("default").delete("web", &Default::default()).await?;
    super::helpers::wait_for_deletion(&cluster).await?;
    create(&cluster, spec("Never")).await?;
    let pod = wait_for_pod(&cluster, "Failed a=Error(1)/0 c=PodInitializing/0").await?;
    assert_eq!(condition(&pod, "Initialized"), "False");
    assert!(journal(&machine).iter().all(|line| !line.starts_with("start web/c")));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn sidecar_starts_first_is_restarted_and_stops_last() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut side = container("side", "serve");
    side["restartPolicy"] = json!("Always");
    side["readinessProbe"] = json!({"exec": {"command": ["ready"]}, "periodSeconds": 1, "failureThreshold": 1});
    let spec = json!({"restartPolicy": "Never", "initContainers": [side, container("b", "exit 0")],
        "containers": [container("c", "exit 0 after 60")]});
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running side=running+/0 b=Completed(0)+/0 c=running+/0").await?;
    machine.runtime.set_exec_exit_code("ready", 1);
    let pod = wait_for_pod(&cluster, "Running side=running/0 b=Completed(0)+/0 c=running+/0").await?;
    assert_eq!(condition(&pod, "Ready"), "False", "sidecar readiness affects the pod");
    assert_eq!(condition(&pod, "Initialized"), "True", "it has started");
    machine.runtime.set_exec_exit_code("ready", 0);
    machine.runtime.exit_container("web", "side", 1)?;
    wait_for_pod(&cluster, "Running side=running+/1 b=Completed(0)+/0 c=running+/0").await?;
    cluster.advance(seconds(30)).await;
    wait_for_pod(&cluster, "Succeeded side=Completed(0)/1 b=Completed(0)+/0 c=Completed(0)/0").await?;
    let expected = [
        "create web",
        "start web/side 0",
        "start web/b 0",
        "start web/c 0",
        "start web/side 1",
        "signal web/side 15",
        "remove web",
    ];
    cluster.advance(seconds(1)).await;
    assert_eq!(journal(&machine), expected);
    Ok(())
}
