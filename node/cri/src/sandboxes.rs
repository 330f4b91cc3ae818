//! Lists and removes the sandboxes of one owner.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use corten_agent::ports::PortError;
use corten_grpc::cri::{
    ContainerState, ListPodSandboxRequest, PodSandbox, PodSandboxFilter, RemovePodSandboxRequest, StopPodSandboxRequest,
};
use tokio::task::JoinSet;

use crate::client::{Client, call_optional, call_required};
use crate::containers;
use crate::labels::{OWNER, POD_UID, labels};

/// Grace period in seconds during a purge. Shorter than for pod deletion, because node teardown waits for the slowest
/// container.
const PURGE_GRACE_SECONDS: u32 = 10;
/// A runtime that does not respond within this time counts as unavailable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Lists an owner's sandboxes, optionally only those of one pod.
pub(crate) async fn sandboxes(
    client: &Client,
    owner: &str,
    pod_uid: Option<&str>,
) -> Result<Vec<PodSandbox>, PortError> {
    let mut label_selector = labels([(OWNER, owner)]);
    label_selector.extend(pod_uid.map(|uid| (POD_UID.to_owned(), uid.to_owned())));
    let filter = Some(PodSandboxFilter { label_selector, ..PodSandboxFilter::default() });
    let listed =
        call_required("RuntimeError", client.runtime().list_pod_sandbox(ListPodSandboxRequest { filter })).await?;
    Ok(listed.items)
}

/// Stops and removes a sandbox with its containers. Idempotent.
pub(crate) async fn remove(client: &Client, sandbox: &str) -> Result<(), PortError> {
    let pod_sandbox_id = sandbox.to_owned();
    let request = StopPodSandboxRequest { pod_sandbox_id: pod_sandbox_id.clone() };
    call_optional("RemovePodError", client.runtime().stop_pod_sandbox(request)).await?;
    let request = RemovePodSandboxRequest { pod_sandbox_id };
    call_optional("RemovePodError", client.runtime().remove_pod_sandbox(request)).await.map(drop)
}

/// Returns the number of an owner's pods that have running containers.
///
/// # Errors
/// If the runtime is unreachable. Its containers may still be running.
pub async fn running_pods(socket: &Path, owner: &str) -> Result<usize, PortError> {
    let client = Client::new(socket, socket);
    let all = list_containers(&client, owner).await?;
    let running = all.iter().filter(|container| container.state() == ContainerState::ContainerRunning);
    Ok(running.map(|container| &container.pod_sandbox_id).collect::<HashSet<_>>().len())
}

/// Stops and removes all pods of an owner. Containers are first stopped gracefully, in parallel.
///
/// # Errors
/// If the runtime is unreachable or cannot remove a sandbox.
pub async fn purge(socket: &Path, owner: &str) -> Result<(), PortError> {
    let client = Client::new(socket, socket);
    let mut stopping = JoinSet::new();
    for container in list_containers(&client, owner).await? {
        let client = client.clone();
        stopping.spawn(async move {
            // A container that cannot be stopped must not block the others; it is removed with its sandbox.
            let limit = Duration::from_secs(PURGE_GRACE_SECONDS.into()) + RESPONSE_TIMEOUT;
            let _ =
                tokio::time::timeout(limit, containers::stop(&client, &container.id, PURGE_GRACE_SECONDS.into())).await;
        });
    }
    while stopping.join_next().await.is_some() {}
    for sandbox in sandboxes(&client, owner, None).await? {
        remove(&client, &sandbox.id).await?;
    }
    Ok(())
}

/// Lists the owner's containers, and fails if the runtime does not respond in time.
async fn list_containers(client: &Client, owner: &str) -> Result<Vec<corten_grpc::cri::Container>, PortError> {
    let timed_out =
        |_| PortError { reason: "RuntimeError", message: "the container runtime is not responding".to_owned() };
    tokio::time::timeout(RESPONSE_TIMEOUT, containers::list(client, owner, None)).await.map_err(timed_out)?
}
