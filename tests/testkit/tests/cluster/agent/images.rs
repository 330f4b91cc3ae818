//! Image pulls, pull backoff and pull secrets.

use anyhow::Result;
use corten_api::api::core::v1::{Event, Pod, Secret};
use corten_base::Timestamp;
use serde_json::json;

use super::helpers::{create, create_named, events, get, one_machine, running, seconds, show, wait_for_pod};

#[tokio::test(start_paused = true)]
async fn missing_image_is_pulled_with_exponential_backoff() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.images.withdraw("web:1");
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Pending c=ErrImagePull/0").await?;
    wait_for_pod(&cluster, "Pending c=ImagePullBackOff/0").await?;
    cluster.advance(seconds(160)).await;
    let pulls = machine.images.pulls("web:1");
    let gaps: Vec<i64> = pulls.windows(2).map(|p: &[Timestamp]| p[1].duration_since(p[0]).as_secs()).collect();
    assert_eq!(gaps, [10, 20, 40, 80]);
    assert!(events(&cluster, "BackOff").await? >= 4 && events(&cluster, "Failed").await? >= 12);
    machine.images.publish("web:1");
    cluster.advance(seconds(160)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_image_that_is_imported_meanwhile_is_found_soon() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.images.withdraw("web:1");
    create(&cluster, running("serve")).await?;
    cluster.advance(seconds(800)).await;
    assert_eq!(show(&get(&cluster).await?), "Pending c=ImagePullBackOff/0");
    machine.images.import("web:1");
    cluster.advance(seconds(11)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn changing_the_image_bypasses_the_pull_backoff() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.images.withdraw("web:1");
    create(&cluster, running("serve")).await?;
    cluster.advance(seconds(800)).await;
    let patch = kube::api::Patch::Strategic(json!({"spec": {"containers": [{"name": "c", "image": "web:2"}]}}));
    cluster.api::<Pod>("default").patch("web", &Default::default(), &patch).await?;
    cluster.advance(seconds(1)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn image_removed_before_container_start_is_pulled_again() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.runtime.lose_image("c");
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Pending c=ImageInspectError/0").await?;
    machine.images.evict("web:1");
    cluster.advance(seconds(11)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    assert_eq!(machine.images.pulls("web:1").len(), 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pull_policy_never_waits_for_the_image() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.images.evict("web:1");
    let mut spec = running("serve");
    spec["containers"][0]["imagePullPolicy"] = json!("Never");
    create(&cluster, spec).await?;
    cluster.advance(seconds(600)).await;
    assert_eq!(show(&get(&cluster).await?), "Pending c=ErrImageNeverPull/0");
    assert!(machine.images.pulls("web:1").is_empty());
    machine.images.import("web:1");
    cluster.advance(seconds(11)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_container_waits_for_the_images_that_it_mounts() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.images.withdraw("model:1");
    let mut spec = running("serve");
    spec["volumes"] = json!([
        {"name": "model", "image": {"reference": "model:1"}},
        {"name": "unused", "image": {"reference": "unused:1", "pullPolicy": "Always"}},
    ]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "model", "mountPath": "/model"}]);
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Pending c=ErrImagePull/0").await?;
    wait_for_pod(&cluster, "Pending c=ImagePullBackOff/0").await?;
    let status = get(&cluster).await?.status.unwrap_or_default();
    let waiting = status.container_statuses.iter().flatten().find_map(|container| container.state.clone()?.waiting);
    let message = waiting.and_then(|waiting| waiting.message).unwrap_or_default();
    assert!(message.starts_with("Back-off pulling image \"model:1\""), "{message}");
    machine.images.import("model:1");
    cluster.advance(seconds(11)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    assert!(machine.images.pulls("unused:1").is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn cached_private_image_requires_credentials() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.images.make_private("web:1", "jane");
    for (name, user) in [("old", "joe"), ("new", "jane")] {
        let config = json!({"auths": {"docker.io": {"username": user, "password": "secret"}}});
        let secret = json!({"metadata": {"name": name}, "type": "kubernetes.io/dockerconfigjson",
            "stringData": {".dockerconfigjson": config.to_string()}});
        cluster.create::<Secret>("default", secret).await?;
    }
    let with_password = |policy: &str| {
        let mut spec = running("serve");
        spec["imagePullSecrets"] = json!([{"name": "old"}, {"name": "new"}]);
        spec["containers"][0]["imagePullPolicy"] = json!(policy);
        spec
    };
    create(&cluster, with_password("IfNotPresent")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    assert_eq!(machine.images.pulls("web:1").len(), 2, "the pull secrets are tried in order");
    create_named(&cluster, "next", with_password("Never")).await?;
    create_named(&cluster, "nobody", running("serve")).await?;
    cluster.advance(seconds(60)).await;
    for (name, expected) in [("next", "Running c=running+/0"), ("nobody", "Pending c=ImagePullBackOff/0")] {
        assert_eq!(show(&cluster.api::<Pod>("default").get(name).await?), expected, "{name}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failed_pull_names_the_unusable_pull_secrets() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.images.make_private("web:1", "jane");
    cluster.create::<Secret>("default", json!({"metadata": {"name": "opaque"}, "stringData": {"a": "b"}})).await?;
    let mut spec = running("serve");
    spec["imagePullSecrets"] = json!([{"name": "absent"}, {"name": "opaque"}]);
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Pending c=ImagePullBackOff/0").await?;
    let all = cluster.list::<Event>("default").await?;
    for (reason, expected) in [
        ("FailedToRetrieveImagePullSecret", "Unable to retrieve some image pull secrets (absent);"),
        ("Failed", r#"image pull secret "absent" not found in namespace "default""#),
        ("Failed", r#"image pull secret "opaque" has no Docker credentials for docker.io/library/web"#),
    ] {
        let matching = all.iter().filter(|event| event.reason.as_deref() == Some(reason));
        let messages: Vec<_> = matching.filter_map(|event| event.message.as_deref()).collect();
        assert!(messages.iter().any(|message| message.contains(expected)), "{expected}: {messages:?}");
    }
    Ok(())
}
