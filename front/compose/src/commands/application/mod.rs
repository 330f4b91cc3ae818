//! The stored record of an application, which is a project that `deploy` has deployed.
//!
//! Its record is a Secret with the settings, which last from one deployment to the next, and the definition of the
//! current release, from which `corten app` makes the next one without the files.
//!
//! Invariant: the record changes only once a release has taken effect, and only if nobody has written it meanwhile.

mod files;
pub(super) mod history;
pub(super) mod hosts;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use corten_base::Random;
use corten_client::status_code;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::packed;
use super::up::images::Image;
use crate::cluster::Cluster;
use crate::load::{Memory, Model, Project, Variables};
use crate::names;
use crate::object::{Kind, Object};
use crate::translate::files::Content;
pub(super) use files::{Options, Request};
use hosts::Host;

const NAME: &str = "compose-application";
const TYPE: &str = "compose.corten.dev/application";
const KEY: &str = "application.json.gz";
const VERSION: u32 = 1;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Application {
    version: u32,
    /// The number of the current release; 0 before the first.
    pub(super) number: u64,
    pub(super) salt: String,
    pub(super) settings: Settings,
    pub(super) definition: Option<Definition>,
    /// That of the Secret from which it was read.
    #[serde(skip)]
    pub(super) resource_version: Option<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Settings {
    pub(super) options: Options,
    pub(super) hosts: Vec<Host>,
    /// The variables of `app env set`.
    pub(super) variables: Variables,
    /// Those of single services, by service.
    pub(super) service_variables: BTreeMap<String, Variables>,
    /// The replicas of `app scale`, by service.
    pub(super) scale: BTreeMap<String, u64>,
    pub(super) memory: Memory,
}

/// The inputs of a release's translation that came from the machine that deployed it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Definition {
    /// The project, after its bind mounts were replaced.
    pub(super) model: Model,
    /// The copies that replace bind mounts, by service and mount path.
    pub(super) files: Vec<((String, String), Content)>,
    /// By service.
    pub(super) images: BTreeMap<String, Image>,
    /// The node that the machine was, with its address and the paths of its Docker socket.
    pub(super) node: Option<String>,
    pub(super) address: Option<String>,
    pub(super) docker_sockets: Vec<String>,
    /// The replicas of `up --scale`.
    pub(super) scale: BTreeMap<String, u64>,
    /// The revisions that the release has given its workloads. There are none if it never became ready.
    pub(super) revisions: BTreeMap<String, String>,
    /// The Git remote of its files, and the user who deployed them.
    pub(super) repository: Option<String>,
    pub(super) author: String,
}

impl Application {
    pub(super) fn new() -> Self {
        let salt = Random::system().suffix(32);
        Self {
            version: VERSION,
            number: 0,
            salt,
            settings: Settings::default(),
            definition: None,
            resource_version: None,
        }
    }

    /// Returns the same record with another content.
    pub(super) fn with(&self, settings: Settings, definition: Option<Definition>) -> Self {
        Self { settings, definition, salt: self.salt.clone(), resource_version: self.resource_version.clone(), ..*self }
    }

    pub(super) async fn read(cluster: &Cluster) -> anyhow::Result<Option<Self>> {
        let name = cluster.scope.record(NAME);
        let Some(secret) = cluster.get(Kind::Secret, &name).await? else { return Ok(None) };
        let owner = secret.label(names::APPLICATION);
        ensure!(
            owner == cluster.project || !cluster.scope.is_shared(),
            "Secret {name} is not part of the project: choose another name with -p"
        );
        let mut application: Self = packed::decode(secret.secret_data(KEY), VERSION)
            .with_context(|| format!("cannot read the application in Secret {name}"))?;
        // A backup has been restored into another namespace. The variables fit the data, but the rest is the original's.
        if application.definition.take_if(|it| names::label_value(&it.model.name) != cluster.project).is_some() {
            application.settings.hosts.clear();
        }
        Ok(Some(Self { resource_version: secret.metadata().resource_version.clone(), ..application }))
    }

    /// Like [`Self::read`], for the commands that a user without access to Secrets may run.
    pub(super) async fn read_if_allowed(cluster: &Cluster) -> anyhow::Result<Option<Self>> {
        Self::read(cluster).await.or_else(|error| if status_code(&error) == Some(403) { Ok(None) } else { Err(error) })
    }

    pub(super) async fn write(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let data = match packed::encode(self) {
            Err(error) if self.definition.is_some() => {
                eprintln!("warning: `corten app` cannot change or run this release, because {error:#}");
                packed::encode(&Self { definition: None, ..self.clone() })
            }
            result => result,
        };
        let data = data.context("cannot store the application's settings")?;
        let mut secret = record(cluster, Kind::Secret, NAME, json!({"type": TYPE, "data": {KEY: data}}))?;
        if let Some(version) = &self.resource_version {
            secret = secret.edited(|json| json["metadata"]["resourceVersion"] = json!(version))?;
        }
        cluster.apply(&secret).await.map(drop).context("cannot store the application's settings")
    }

    /// Fails if the settings alone do not fit into the record.
    pub(super) fn check_size(&self) -> anyhow::Result<()> {
        packed::encode(&self.settings).map(drop).context("cannot store the application's settings")
    }

    /// Deletes the record and the history.
    pub(super) async fn delete(cluster: &Cluster) -> anyhow::Result<()> {
        cluster.delete(&record(cluster, Kind::ConfigMap, history::NAME, json!({}))?).await?;
        cluster.delete(&record(cluster, Kind::Secret, NAME, json!({}))?).await
    }

    /// Returns the definition, or says how to get one.
    pub(super) fn definition(&self) -> anyhow::Result<&Definition> {
        self.definition.as_ref().context("the cluster does not have this release's files: run `corten deploy` once")
    }

    /// Returns whether its release has become ready.
    pub(super) fn is_complete(&self) -> bool {
        self.definition.as_ref().is_some_and(|definition| !definition.revisions.is_empty())
    }

    /// Loads the project of the definition with the settings. `overrides` is a last override file for `selection`.
    pub(super) fn restore(&self, selection: &[String], overrides: Option<&str>) -> anyhow::Result<Project> {
        let (model, settings) = (&self.definition()?.model, &self.settings);
        let mut project = model.restore(&settings.interpolated(), &settings.memory, selection, overrides)?;
        settings.apply(&mut project)?;
        Ok(project)
    }
}

impl Settings {
    /// Returns the names of the variables, hosts and replica counts that commands have set otherwise in `other`.
    pub(super) fn differences(&self, other: &Self) -> Vec<String> {
        let entries = |settings: &Self| {
            let variables = settings.service_variables.values().chain([&settings.variables]).flatten();
            let variables = variables.map(|(name, value)| (name.clone(), value.clone()));
            let hosts = settings.hosts.iter().map(|host| (host.address.name(), String::new()));
            let scale =
                settings.scale.iter().map(|(name, count)| (format!("the replicas of {name}"), count.to_string()));
            BTreeSet::from_iter(variables.chain(hosts).chain(scale))
        };
        let mut names =
            Vec::from_iter(entries(self).symmetric_difference(&entries(other)).map(|(name, _)| name.clone()));
        names.dedup();
        names
    }

    /// Takes the options of another application, and those of its variables that this one lacks.
    pub(super) fn inherit(&mut self, mut other: Self) {
        other.variables.append(&mut self.variables);
        for (service, mut own) in std::mem::take(&mut self.service_variables) {
            other.service_variables.entry(service).or_default().append(&mut own);
        }
        *self = Self { hosts: std::mem::take(&mut self.hosts), scale: std::mem::take(&mut self.scale), ..other };
    }

    /// Gives a project the host names and the variables.
    fn apply(&self, project: &mut Project) -> anyhow::Result<()> {
        self.apply_variables(project);
        self.apply_hosts(project)
    }
}

/// Returns an object with the application's label.
fn record(cluster: &Cluster, kind: Kind, name: &str, mut body: serde_json::Value) -> anyhow::Result<Object> {
    body["metadata"] = json!({"name": cluster.scope.record(name), "labels": {names::APPLICATION: cluster.project}});
    Object::of(kind, body)
}
