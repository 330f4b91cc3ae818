//! The warning for a machine that leaves the cluster with the last copy of an image.

use std::time::Duration;

use corten_admin_api::images::describe_last_copies;
use corten_admin_api::routes::IMAGE_HOLDERS;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Names the images that workloads use, and the repositories, which only this node has. `None` if there are none, or
/// the cluster cannot tell.
pub async fn warning(client: &kube::Client, node: &str) -> Option<String> {
    let request = http::Request::get(format!("{IMAGE_HOLDERS}?node={node}")).body(Vec::new()).ok()?;
    let text = tokio::time::timeout(TIMEOUT, Box::pin(client.request_text(request))).await.ok()?.ok()?;
    Some(format!("warning: {}", describe_last_copies(node, &serde_json::from_str(&text).ok()?)?))
}
