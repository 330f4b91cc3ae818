//! CRI calls to list, inspect and stop containers.

use corten_agent::ports::PortError;
use corten_grpc::cri::{
    Container, ContainerFilter, ContainerState, ContainerStatusRequest, ContainerStatusResponse, ListContainersRequest,
    StopContainerRequest,
};

use crate::client::{Client, call_optional, call_required};
use crate::labels::{OWNER, labels};

/// Lists an owner's containers, optionally only those in one sandbox.
pub(crate) async fn list(client: &Client, owner: &str, sandbox: Option<&str>) -> Result<Vec<Container>, PortError> {
    let pod_sandbox_id = sandbox.unwrap_or_default().to_owned();
    let filter = ContainerFilter { pod_sandbox_id, label_selector: labels([(OWNER, owner)]), ..Default::default() };
    let request = ListContainersRequest { filter: Some(filter) };
    Ok(call_required("RuntimeError", client.runtime().list_containers(request)).await?.containers)
}

/// Returns a container's status, if it exists. As in the kubelet, a container in the unknown state is killed, because
/// its exit could not be detected.
pub(crate) async fn status(
    client: &Client,
    id: &str,
    verbose: bool,
) -> Result<Option<ContainerStatusResponse>, PortError> {
    let response = request_status(client, id, verbose).await?;
    let status = response.as_ref().and_then(|response| response.status.as_ref());
    if status.is_none_or(|status| status.state() != ContainerState::ContainerUnknown) {
        return Ok(response);
    }
    if let Err(error) = stop(client, id, 0).await {
        tracing::warn!(container = id, %error, "cannot kill a container in unknown state");
    }
    request_status(client, id, verbose).await
}

async fn request_status(
    client: &Client,
    id: &str,
    verbose: bool,
) -> Result<Option<ContainerStatusResponse>, PortError> {
    let request = ContainerStatusRequest { container_id: id.to_owned(), verbose };
    call_optional("ContainerNotFound", client.runtime().container_status(request)).await
}

/// Stops a container gracefully, and kills it after `timeout` seconds.
pub(crate) async fn stop(client: &Client, id: &str, timeout: i64) -> Result<(), PortError> {
    let request = StopContainerRequest { container_id: id.to_owned(), timeout };
    call_optional("KillContainerError", client.runtime().stop_container(request)).await.map(drop)
}
