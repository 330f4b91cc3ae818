//! Keeps the images of earlier deployments from filling the cluster's registry.
//!
//! Invariant: the registry deletes no image that has a tag or that a workload names.

use std::collections::BTreeSet;

use anyhow::bail;
use corten_admin_api::repositories::Pruned;
use corten_admin_api::routes::REPOSITORIES;
use http::Method;
use serde::Deserialize;

use crate::cluster::{Cluster, concurrently};
use crate::commands::release;
use crate::commands::up::plan::Plan;
use crate::names;
use crate::object::{Object, pods};

/// The registry's catalog, or the result of pruning.
#[derive(Deserialize)]
struct Repositories<T> {
    repositories: Option<Vec<T>>,
}

/// Deletes the project's replaced builds once their retention has passed, and those of the previews that are gone.
pub(super) async fn prune(plan: &Plan) -> anyhow::Result<()> {
    let cluster = &plan.cluster;
    let directory = format!("{}/{}/", cluster.namespace, names::PREVIEW_IMAGES);
    let built: BTreeSet<&str> = plan.remote_builds().map(names::repository).collect();
    if built.is_empty() {
        return Ok(());
    }
    let catalog = cluster.read::<Repositories<String>>("/v2/_catalog");
    let (releases, catalog) = tokio::try_join!(release::objects_in_namespace(cluster), catalog)?;
    let kept: BTreeSet<&str> = releases.iter().flat_map(images).collect();
    let release = async |repository: &&str| match repository.starts_with(&directory) {
        true => untag(cluster, repository).await,
        false => request(cluster, "replacedIn", repository, &kept).await,
    };
    concurrently(built.iter().map(release)).await?;
    let previews = catalog.repositories.iter().flatten().filter(|name| name.starts_with(&directory));
    concurrently(previews.map(|repository| request(cluster, "prefix", repository, &kept))).await.map(drop)
}

fn images(workload: &Object) -> impl Iterator<Item = &str> {
    let copies = pods::volumes(workload).filter_map(|volume| volume.image.as_ref()?.reference.as_deref());
    copies.chain([pods::image(workload)])
}

/// Leaves the image of a preview to its workloads.
async fn untag(cluster: &Cluster, repository: &str) -> anyhow::Result<()> {
    let request = http::Request::delete(format!("/v2/{repository}/manifests/latest")).body(Vec::new())?;
    Ok(cluster.api.bytes(request).await.map(drop)?)
}

/// Prunes a repository, which `parameter` selects, except for the `kept` images.
async fn request(cluster: &Cluster, parameter: &str, repository: &str, kept: &BTreeSet<&str>) -> anyhow::Result<()> {
    let kept = kept.iter().filter(|image| names::repository(image) == repository);
    let pairs = kept.filter_map(|image| Some(("keep", image.split_once('@')?.1))).chain([(parameter, repository)]);
    let query = Vec::from_iter(pairs.map(|(name, value)| (name, Some(value))));
    let response: Repositories<Pruned> = cluster.api.json(Method::POST, REPOSITORIES.path(), &query).await?;
    match response.repositories.into_iter().flatten().find_map(|pruned| pruned.error) {
        Some(error) => bail!("{error}"),
        None => Ok(()),
    }
}
