//! Keeps the images of earlier deployments from filling the cluster's registry.
//!
//! Invariant: the registry deletes no image that has a tag or that a workload names.

use std::collections::BTreeSet;

use anyhow::bail;
use corten_admin_api::routes::REPOSITORIES;
use serde_json::Value;

use crate::cluster::{Cluster, concurrently, explain, pods};
use crate::commands::release;
use crate::commands::up::plan::Plan;
use crate::json::{items, text};
use crate::translate::names;

/// Deletes the project's replaced builds once their retention has passed, and those of the previews that are gone.
pub(super) async fn prune(plan: &Plan) -> anyhow::Result<()> {
    let cluster = &plan.cluster;
    let previews = format!("{}/{}/", cluster.namespace, names::PREVIEW_IMAGES);
    let repositories: BTreeSet<&str> = plan.remote_builds().map(names::repository).collect();
    if repositories.is_empty() {
        return Ok(());
    }
    let stored = release::stored_objects(cluster).await?;
    let kept: BTreeSet<&str> = stored.iter().flat_map(digests).collect();
    let release = async |repository: &&str| match repository.starts_with(&previews) {
        true => untag(cluster, repository).await,
        false => request(cluster, ("replacedIn", repository), &kept).await,
    };
    concurrently(repositories.iter().map(release)).await?;
    request(cluster, ("prefix", &previews), &kept).await
}

/// Returns the digests by which a workload names its images.
fn digests(workload: &Value) -> impl Iterator<Item = &str> {
    let template = &workload["spec"]["template"];
    let copies = items(&template["spec"]["volumes"]).iter().map(|volume| text(&volume["image"]["reference"]));
    copies.chain([pods::image(template)]).filter_map(|name| Some(name.split_once('@')?.1))
}

/// Leaves the image of a preview to its workloads.
async fn untag(cluster: &Cluster, repository: &str) -> anyhow::Result<()> {
    let request = http::Request::delete(format!("/v2/{repository}/manifests/latest")).body(Vec::new())?;
    cluster.client.request_text(request).await.map(drop).map_err(explain)
}

async fn request(cluster: &Cluster, selection: (&str, &str), kept: &BTreeSet<&str>) -> anyhow::Result<()> {
    let pairs = kept.iter().map(|digest| ("keep", *digest)).chain([selection]);
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let request = http::Request::post(format!("{REPOSITORIES}?{query}")).body(Vec::new())?;
    let response: Value = cluster.client.request(request).await.map_err(explain)?;
    match items(&response["repositories"]).iter().find_map(|pruned| pruned["error"].as_str()) {
        Some(error) => bail!("{error}"),
        None => Ok(()),
    }
}
