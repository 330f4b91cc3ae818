//! The image pull Secret, with which all nodes use the credentials of `docker login`.
//!
//! Invariant: its name is constant, so new credentials restart nothing. It has only registries that the project uses.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine};
use corten_cli::credentials;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::cluster::Cluster;
use crate::images::Registries;
use crate::json::template_mut;
use crate::object::{Kind, Object, pods, text};
use crate::translate::Workload;

pub(super) const NAME: &str = "compose-registry-credentials";
const KEY: &str = ".dockerconfigjson";

pub(in crate::commands) struct Credentials {
    /// The entries of the Secret, by registry.
    stored: Map<String, Value>,
    /// This user's entries that differ from those.
    added: Map<String, Value>,
}

/// The content of the Secret.
#[derive(Deserialize)]
struct DockerConfig {
    auths: Option<Map<String, Value>>,
}

/// One of its entries, or what a credential helper has returned.
#[derive(Deserialize)]
struct Login {
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    identitytoken: Option<String>,
    registrytoken: Option<String>,
}

impl Credentials {
    /// Finds the credentials for the images of these workloads, and makes them use the Secret. Those that another user
    /// has stored are kept.
    pub(in crate::commands) async fn collect(
        cluster: &Cluster,
        registries: &dyn Registries,
        workloads: impl Iterator<Item = &mut Workload>,
    ) -> anyhow::Result<Self> {
        Self::collect_with(cluster, registries, workloads.collect(), login).await
    }

    /// Like [`Self::collect`], but this user's credentials stay on this machine.
    pub(super) async fn keep(
        cluster: &Cluster,
        registries: &dyn Registries,
        workloads: impl Iterator<Item = &mut Workload>,
    ) -> anyhow::Result<Self> {
        Self::collect_with(cluster, registries, workloads.collect(), |_| None).await
    }

    async fn collect_with(
        cluster: &Cluster,
        registries: &dyn Registries,
        workloads: Vec<&mut Workload>,
        login: fn(&str) -> Option<Value>,
    ) -> anyhow::Result<Self> {
        let stored = if workloads.is_empty() { Map::new() } else { read(cluster).await? };
        let mut credentials = Self { stored, added: Map::new() };
        let mut asked = BTreeSet::new();
        for workload in workloads {
            let Some(host) = registries.host_of(pods::image(&workload.object)) else { continue };
            if asked.insert(host.clone())
                && let Some(entry) = login(&host).filter(|entry| credentials.stored.get(&host) != Some(entry))
            {
                credentials.added.insert(host.clone(), entry);
            }
            if credentials.stored.contains_key(&host) || credentials.added.contains_key(&host) {
                let secrets = json!([{"name": cluster.scope.record(NAME)}]);
                workload.object =
                    workload.object.edited(|json| template_mut(json)["spec"]["imagePullSecrets"] = secrets)?;
            }
        }
        Ok(credentials)
    }

    /// Returns the registries whose credentials are still to be stored.
    pub(super) fn added(&self) -> impl Iterator<Item = &String> {
        self.added.keys()
    }

    pub(in crate::commands) async fn store(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        if !self.added.is_empty() {
            self.stored.extend(self.added.clone());
            cluster.apply(&secret(cluster, &self.stored)?).await?;
        }
        for host in std::mem::take(&mut self.added).keys() {
            eprintln!("registry {host}: credentials stored in Secret {}", cluster.scope.record(NAME));
            eprintln!("note: once they expire, a node that lacks a private image cannot start its service");
        }
        Ok(())
    }
}

/// Removes the credentials of the registries from which none of these pods and workloads has its image.
pub(super) async fn prune(cluster: &Cluster, registries: &dyn Registries, pods: &[&Object]) -> anyhow::Result<()> {
    let present = pods.iter().filter(|pod| pod.is_workload() || !pod.is_terminating());
    let used: BTreeSet<String> = present.filter_map(|pod| registries.host_of(pods::image(pod))).collect();
    let mut entries = read(cluster).await?;
    let count = entries.len();
    entries.retain(|host, _| used.contains(host));
    match entries.len() {
        remaining if remaining == count => Ok(()),
        0 => cluster.delete(&secret(cluster, &entries)?).await,
        _ => cluster.apply(&secret(cluster, &entries)?).await.map(drop),
    }
}

/// Returns this user's entry for a registry, in the form that nodes read.
fn login(host: &str) -> Option<Value> {
    let found = credentials::find(host).inspect_err(|error| eprintln!("warning: no credentials for {host}: {error:#}"));
    let found = Login::deserialize(found.ok()??).ok()?;
    if !text(&found.identitytoken).is_empty() || !text(&found.registrytoken).is_empty() {
        eprintln!("warning: nodes cannot use the token that `docker login` has for {host}: log in with a password");
        return None;
    }
    let auth = match text(&found.username) {
        "" => text(&found.auth).to_owned(),
        user => BASE64_STANDARD.encode(format!("{user}:{}", text(&found.password))),
    };
    (!auth.is_empty()).then(|| json!({"auth": auth}))
}

async fn read(cluster: &Cluster) -> anyhow::Result<Map<String, Value>> {
    let Some(secret) = cluster.get_own(Kind::Secret, &cluster.scope.record(NAME)).await? else { return Ok(Map::new()) };
    Ok(serde_json::from_slice::<DockerConfig>(secret.secret_data(KEY))?.auths.unwrap_or_default())
}

fn secret(cluster: &Cluster, entries: &Map<String, Value>) -> anyhow::Result<Object> {
    let config = BASE64_STANDARD.encode(json!({"auths": entries}).to_string());
    let body = json!({"type": "kubernetes.io/dockerconfigjson", "data": {KEY: config}});
    cluster.object(Kind::Secret, &cluster.scope.record(NAME), body)
}
