//! The record of the images that `build` has made for a running project.
//!
//! A tag is shared by all projects and users of a namespace, and stays with a release that was rolled back. So only this
//! record says that a build is meant for the project. It has the project's label, so the next release prunes it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::Cluster;
use crate::load::Project;
use crate::names;
use crate::object::Kind;

const NAME: &str = "compose-built-images";
/// The key of the ConfigMap, which has the version of the format.
const KEY: &str = "v1.json";

#[derive(Serialize, Deserialize)]
pub(super) struct Build {
    /// The name by digest.
    pub(super) reference: String,
    /// The [`builder`].
    pub(super) builder: String,
}

/// Returns the builds by image name.
pub(super) async fn read(cluster: &Cluster) -> anyhow::Result<BTreeMap<String, Build>> {
    Ok(cluster.read_record(NAME).await?.get(KEY).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default())
}

/// Adds builds, given as the names by digest of image names.
pub(in crate::commands) async fn add(
    cluster: &Cluster,
    project: &Project,
    references: BTreeMap<String, String>,
) -> anyhow::Result<()> {
    let (mut builds, builder) = (read(cluster).await?, builder(cluster, project).await);
    builds.retain(|image, _| project.defined.keys().any(|service| project.image(service) == *image));
    builds
        .extend(references.into_iter().map(|(name, reference)| (name, Build { reference, builder: builder.clone() })));
    let body = json!({"data": {KEY: json!(builds).to_string()}});
    cluster.apply(&cluster.object(Kind::ConfigMap, &cluster.scope.record(NAME), body)?).await.map(drop)
}

/// Returns what tells this user and checkout from others.
pub(super) async fn builder(cluster: &Cluster, project: &Project) -> String {
    names::hash(format!("{} {}", cluster.user().await, project.directory.display()).as_bytes())
}
