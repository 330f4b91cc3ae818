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
use crate::commands::up::{build, stored};
use crate::names;
use crate::object::{Kind, Object, pods};
use crate::translate::translate;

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
    let kept: BTreeSet<&str> = releases.iter().flat_map(pods::images).collect();
    let release = async |repository: &&str| match repository.starts_with(&directory) {
        true => delete(cluster, repository, DEFAULT_TAG).await,
        false => request(cluster, "replacedIn", repository, &kept).await.map(drop),
    };
    concurrently(built.iter().map(release)).await?;
    let previews = catalog.repositories.iter().flatten().filter(|name| name.starts_with(&directory));
    concurrently(previews.map(|repository| request(cluster, "prefix", repository, &kept))).await.map(drop)
}

/// Returns the names by digest and the tags of the remote builds and copies of these workloads and the stored releases.
pub(in crate::commands) async fn built_by(
    cluster: &Cluster,
    workloads: &[&Object],
    application: Option<&Application>,
) -> anyhow::Result<BTreeSet<(String, String)>> {
    let mut earlier = release::objects_in(&release::records(cluster).await?);
    // After `down`, only the definition is left.
    let defined = |it: &Application| translate(&it.restore(&[], None)?, &stored::target(&cluster.namespace, it)?);
    let defined = application.and_then(|application| defined(application).ok());
    earlier.extend(defined.into_iter().flat_map(|manifests| manifests.workloads).map(|workload| workload.object));
    let built = workloads.iter().copied().chain(&earlier).flat_map(remote_builds);
    let own =
        built.filter(|(reference, _)| names::repository(reference).starts_with(&format!("{}/", cluster.namespace)));
    Ok(own.map(|(reference, tag)| (reference.to_owned(), tag.to_owned())).collect())
}

/// Returns the images of a workload that a deployment has pushed under a name of its choosing, each with its tag.
fn remote_builds(workload: &Object) -> Vec<(&str, &str)> {
    let (reference, name) = (pods::image(workload), workload.pod_annotation(names::IMAGE));
    let repository = names::repository(reference);
    // The files have named a repository of the registry, to which others may push too.
    let is_chosen = name.split('/').next() == reference.split('/').next();
    let is_copy =
        [names::COPIED_IMAGES, names::PREVIEW_IMAGES].iter().any(|it| repository.split('/').nth(1) == Some(it));
    let tag = name.rsplit_once(':').map(|(_, tag)| tag).filter(|tag| !tag.contains('/') && !is_copy);
    let own = (!name.is_empty() && !is_chosen && build::architecture(workload).is_some()).then_some(reference);
    let files =
        pods::images(workload).filter(|image| *image != reference && image.contains("-files-") && image.contains('@'));
    files.map(|image| (image, DEFAULT_TAG)).chain(own.map(|image| (image, tag.unwrap_or(DEFAULT_TAG)))).collect()
}

/// Deletes the images of a project that has been removed, except those that another project runs or can return to.
pub(in crate::commands) async fn free(cluster: &Cluster, built: &BTreeSet<(String, String)>) -> anyhow::Result<()> {
    let mut others = release::objects_in_namespace(cluster).await?;
    for kind in Kind::WORKLOADS {
        others.extend(cluster.select(kind, &ListParams::default()).await?);
    }
    let kept: BTreeSet<&str> = others.iter().flat_map(pods::images).collect();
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_a_deployment_has_pushed_is_freed() {
        for (name, repository, architecture, expected) in [
            ("shop-web", "shop-web", Some("amd64"), Some("latest")),
            ("registry.test:5000/app:2", "registry.test_5000/app", Some("amd64"), Some("2")),
            ("postgres:17", "corten-copies/shop-db", Some("amd64"), Some("latest")),
            ("server:6443/shop/pushed:1", "pushed", Some("amd64"), None),
            ("built-on-a-node", "other", None, None),
        ] {
            let container = json!({"image": format!("server:6443/shop/{repository}@sha256:1")});
            let selector = architecture.map(|architecture| json!({names::ARCHITECTURE: architecture}));
            let spec = json!({"nodeSelector": selector, "containers": [container]});
            let pod =
                Object::new(json!({"kind": "Pod", "metadata": {"annotations": {names::IMAGE: name}}, "spec": spec}));
            assert_eq!(remote_builds(&pod.unwrap()).first().map(|(_, tag)| *tag), expected, "{name}");
        }
    }
}
