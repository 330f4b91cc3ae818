//! Keeps the images of earlier deployments from filling the cluster's registry.
//!
//! Invariant: the registry deletes no image that has a tag or that a workload names.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use corten_admin_api::repositories::Pruned;
use corten_admin_api::routes::REPOSITORIES;
use corten_client::Wait;
use http::Method;
use kube::api::ListParams;
use serde::Deserialize;

use crate::cluster::{Cluster, concurrently};
use crate::commands::application::Application;
use crate::commands::release;
use crate::commands::up::plan::Plan;
use crate::names;
use crate::object::{Kind, Object, pods};
use crate::translate::files::Content;

const DEFAULT_TAG: &str = "latest";
/// Time for the registry to notice that the workloads are gone.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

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
        true => delete(cluster, repository, DEFAULT_TAG).await,
        false => request(cluster, "replacedIn", repository, &kept).await.map(drop),
    };
    concurrently(built.iter().map(release)).await?;
    let previews = catalog.repositories.iter().flatten().filter(|name| name.starts_with(&directory));
    concurrently(previews.map(|repository| request(cluster, "prefix", repository, &kept))).await.map(drop)
}

fn images(workload: &Object) -> impl Iterator<Item = &str> {
    let copies = pods::volumes(workload).filter_map(|volume| volume.image.as_ref()?.reference.as_deref());
    copies.chain([pods::image(workload)])
}

/// Returns the names by digest and the tags of the images that the stored releases of an application have built or copied.
pub(in crate::commands) async fn built_by(
    cluster: &Cluster,
    application: &Application,
) -> anyhow::Result<BTreeSet<(String, String)>> {
    let records = release::records(cluster).await?;
    let earlier = Vec::from_iter(records.iter().filter_map(|record| release::decode(record).ok()?.application));
    let mut found = BTreeSet::new();
    for definition in earlier.iter().chain([application]).filter_map(|application| application.definition.as_ref()) {
        let remote =
            definition.images.values().filter(|it| it.local.as_ref().is_some_and(|it| it.architecture.is_some()));
        for image in remote {
            let tag =
                image.name.rsplit_once(':').map(|(_, tag)| tag).filter(|tag| !tag.contains('/') && !image.is_copy);
            found.extend(image.pinned().map(|reference| (reference, tag.unwrap_or(DEFAULT_TAG))));
        }
        for (_, content) in &definition.files {
            if let Content::Image(reference) = content {
                found.insert((reference.clone(), DEFAULT_TAG));
            }
        }
    }
    // The record could name any repository.
    found.retain(|(reference, _)| names::repository(reference).starts_with(&format!("{}/", cluster.namespace)));
    Ok(found.into_iter().map(|(reference, tag)| (reference, tag.to_owned())).collect())
}

/// Deletes the images of a project that has been removed, except those that another project runs or can return to.
pub(in crate::commands) async fn free(cluster: &Cluster, built: &BTreeSet<(String, String)>) -> anyhow::Result<()> {
    let mut others = release::objects_in_namespace(cluster).await?;
    for kind in Kind::WORKLOADS {
        others.extend(cluster.select(kind, &ListParams::default()).await?);
    }
    let kept: BTreeSet<&str> = others.iter().flat_map(images).collect();
    let is_shared = |repository: &str| kept.iter().any(|image| names::repository(image) == repository);
    for (reference, tag) in built.iter().filter(|(reference, _)| !is_shared(names::repository(reference))) {
        let repository = names::repository(reference);
        delete(cluster, repository, tag).await?;
        // Pruning would keep it for a project that has built the same image into a repository of its own.
        if let Some((_, digest)) = reference.split_once('@')
            && kept.iter().any(|image| image.ends_with(digest))
        {
            delete(cluster, repository, digest).await?;
        }
    }
    let mut wait = Wait::new(RELEASE_TIMEOUT, Duration::from_millis(100));
    for repository in BTreeSet::from_iter(built.iter().map(|(reference, _)| names::repository(reference))) {
        let outcome = loop {
            if is_shared(repository) {
                break "kept for another project";
            }
            if request(cluster, "prefix", repository, &kept).await? == 0 {
                break "removed";
            }
            if !wait.pause().await {
                break "kept for a workload that names them";
            }
        };
        eprintln!("images {repository}: {outcome}");
    }
    Ok(())
}

/// Deletes a tag, which leaves its image to the workloads that name it, or the manifest with a digest.
async fn delete(cluster: &Cluster, repository: &str, version: &str) -> anyhow::Result<()> {
    let request = http::Request::delete(format!("/v2/{repository}/manifests/{version}")).body(Vec::new())?;
    match cluster.api.bytes(request).await {
        Err(error) if error.code() != Some(404) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Prunes a repository, which `parameter` selects, except for the `kept` images. Returns how many images only workloads
/// have kept.
async fn request(cluster: &Cluster, parameter: &str, repository: &str, kept: &BTreeSet<&str>) -> anyhow::Result<usize> {
    let kept =
        kept.iter().filter(|image| format!("{}/", names::repository(image)).starts_with(&format!("{repository}/")));
    let pairs = kept.filter_map(|image| Some(("keep", image.split_once('@')?.1))).chain([(parameter, repository)]);
    let query = Vec::from_iter(pairs.map(|(name, value)| (name, Some(value))));
    let response: Repositories<Pruned> = cluster.api.json(Method::POST, REPOSITORIES.path(), &query).await?;
    let results = response.repositories.unwrap_or_default();
    match results.iter().find_map(|pruned| pruned.error.as_ref()) {
        Some(error) => bail!("{error}"),
        None => Ok(results.iter().map(|pruned| pruned.in_use).sum()),
    }
}
