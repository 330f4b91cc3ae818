//! The warning for a machine that leaves the cluster with the last copy of an image.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_admin_api::images::Holders;
use corten_admin_api::routes::IMAGE_HOLDERS;

const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_LISTED: usize = 10;

/// Names the images that workloads use, and the repositories, which only this node has. `None` if there are none, or
/// the cluster cannot tell.
pub async fn warning(client: &kube::Client, node: &str) -> Option<String> {
    let request = http::Request::get(format!("{IMAGE_HOLDERS}?node={node}")).body(Vec::new()).ok()?;
    let text = tokio::time::timeout(TIMEOUT, Box::pin(client.request_text(request))).await.ok()?.ok()?;
    let images: BTreeMap<String, Holders> = serde_json::from_str(&text).ok()?;
    let mut listed: Vec<String> = images.keys().take(MAX_LISTED).map(|name| name.escape_debug().to_string()).collect();
    listed.extend((images.len() > MAX_LISTED).then(|| format!("and {} more", images.len() - MAX_LISTED)));
    (!listed.is_empty()).then(|| format!("warning: only {node} has these images: {}", listed.join(", ")))
}
