//! The warning for a machine that leaves the cluster with the last copy of an image.

use std::time::Duration;

use corten_admin_api::images::describe_last_copies;
use corten_admin_api::routes::IMAGE_HOLDERS;
use corten_client::Connection;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Names the images that workloads use, and the repositories, which only this node has. `None` if there are none, or
/// the cluster cannot tell.
pub async fn warning(connection: &Connection, node: &str) -> Option<String> {
    let path = format!("{IMAGE_HOLDERS}?node={node}");
    let holders = tokio::time::timeout(TIMEOUT, connection.get(&path)).await.ok()?.ok()?;
    Some(format!("warning: {}", describe_last_copies(node, &holders)?))
}
