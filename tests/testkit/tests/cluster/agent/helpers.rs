//! Shared helpers to create and inspect pods.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{ContainerState, Event, Pod};
use corten_testkit::{Cluster, Machine};
use serde_json::{Value, json};

/// Starts a cluster with one machine.
pub(crate) async fn one_machine() -> Result<(Cluster, Machine)> {
    let cluster = Cluster::in_process(0).await?;
    let machine = cluster.add_machine("node-1").await?;
    Ok((cluster, machine))
}

/// A container `c` with this command.
pub(crate) fn container(command: &str) -> Value {
    json!({"name": "c", "image": "web:1", "command": command.split(' ').collect::<Vec<_>>()})
}

/// A spec of one container `c` with this command.
pub(crate) fn running(command: &str) -> Value {
    json!({"containers": [container(command)]})
}

/// Creates the pod `web` and returns it.
pub(crate) async fn create(cluster: &Cluster, spec: Value) -> Result<Pod> {
    create_named(cluster, "web", spec).await
}

/// Creates a pod, retrying until the namespace admits it.
pub(crate) async fn create_named(cluster: &Cluster, name: &str, spec: Value) -> Result<Pod> {
    let object = json!({"metadata": {"name": name, "labels": {"app": "web"}}, "spec": spec});
    cluster.eventually("the pod is admitted", async || cluster.create::<Pod>("default", object.clone()).await).await
}

pub(crate) async fn get(cluster: &Cluster) -> Result<Pod> {
    Ok(cluster.api::<Pod>("default").get("web").await?)
}

/// Summarizes a pod: its phase, then each container's state, `+` if it is ready, and its restart count.
pub(crate) fn show(pod: &Pod) -> String {
    let status = pod.status.clone().unwrap_or_default();
    let mut text = status.phase.unwrap_or_default();
    for container in status.init_container_statuses.iter().chain(&status.container_statuses).flatten() {
        let ready = if container.ready { "+" } else { "" };
        text += &format!(" {}={}{ready}/{}", container.name, state(container.state.as_ref()), container.restart_count);
    }
    text
}

/// Summarizes a container state in one word.
pub(crate) fn state(state: Option<&ContainerState>) -> String {
    let Some(state) = state else { return "none".to_owned() };
    match (&state.waiting, &state.running, &state.terminated) {
        (Some(waiting), ..) => waiting.reason.clone().unwrap_or_default(),
        (_, Some(_), _) => "running".to_owned(),
        (.., Some(ended)) => format!("{}({})", ended.reason.clone().unwrap_or_default(), ended.exit_code),
        _ => "none".to_owned(),
    }
}

/// Waits until [`show`] of the pod `web` equals `expected`.
pub(crate) async fn wait_for_pod(cluster: &Cluster, expected: &str) -> Result<Pod> {
    cluster
        .eventually(expected, async || {
            let pod = get(cluster).await?;
            let shown = show(&pod);
            ensure!(shown == expected, "{shown}");
            Ok(pod)
        })
        .await
}

/// Waits until the pod `web` is deleted.
pub(crate) async fn wait_for_deletion(cluster: &Cluster) -> Result<()> {
    cluster
        .eventually("the pod is gone", async || {
            let pod = cluster.api::<Pod>("default").get_opt("web").await?;
            ensure!(pod.is_none(), "{}", pod.as_ref().map(show).unwrap_or_default());
            Ok(())
        })
        .await
}

/// Status of a condition of a pod.
pub(crate) fn condition(pod: &Pod, kind: &str) -> String {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    let found = conditions.into_iter().flatten().find(|found| found.type_ == kind);
    found.map(|found| found.status.clone()).unwrap_or_default()
}

/// Returns the total count of events with this reason for the pod `web`.
pub(crate) async fn events(cluster: &Cluster, reason: &str) -> Result<i32> {
    let all = cluster.list::<Event>("default").await?;
    let is_match = |event: &&Event| {
        event.reason.as_deref() == Some(reason) && event.involved_object.name.as_deref() == Some("web")
    };
    Ok(all.iter().filter(is_match).map(|event| event.count.unwrap_or(1)).sum())
}

/// Returns the seconds, rounded up, between consecutive matching lines of the machine's journal.
pub(crate) fn gaps(machine: &Machine, lines: impl Fn(&str) -> bool) -> Vec<u64> {
    let journal = machine.runtime.journal();
    let times: Vec<_> = journal.into_iter().filter(|(_, line)| lines(line)).map(|(at, _)| at).collect();
    let gap = |pair: &[corten_base::Timestamp]| {
        Duration::try_from(pair[1].duration_since(pair[0])).unwrap_or_default().as_millis().div_ceil(1000)
    };
    times.windows(2).map(|pair| u64::try_from(gap(pair)).unwrap_or(u64::MAX)).collect()
}

/// Lines of the machine's journal.
pub(crate) fn journal(machine: &Machine) -> Vec<String> {
    machine.runtime.journal().into_iter().map(|(_, line)| line).collect()
}

pub(crate) const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
