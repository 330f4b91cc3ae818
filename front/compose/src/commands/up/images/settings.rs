//! The settings of an image that is not on this machine, which a node reads in a build without steps.
//!
//! Invariant: they are read only for a service that gets new pods anyway. The others keep those that their workload
//! records, so no container is replaced because a read has failed, or has succeeded for the first time.

use std::collections::BTreeMap;

use anyhow::ensure;
use corten_cli::build::{Dockerfile, Options, Progress, remote};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Image, Resolver};
use crate::commands::up::build::platform;
use crate::names;
use crate::object::Object;
use crate::translate::required_architecture;

const VERSION: u32 = 1;
/// The fields of an image's config on which a pod depends.
const FIELDS: [&str; 5] = ["Cmd", "ExposedPorts", "Healthcheck", "Labels", "Volumes"];
const MAX_BYTES: usize = 32 << 10;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Settings {
    version: u32,
    /// Its name in the Compose file.
    image: String,
    pub(super) config: Value,
}

impl Settings {
    fn new(image: &str, mut config: Value) -> anyhow::Result<Self> {
        let config: Value = FIELDS.iter().filter_map(|field| Some((*field, config.get_mut(field)?.take()))).collect();
        ensure!(config.to_string().len() <= MAX_BYTES, "its settings exceed {} KiB", MAX_BYTES >> 10);
        Ok(Self { version: VERSION, image: image.to_owned(), config })
    }

    pub(super) fn recorded(workload: &Object, image: &str) -> Option<Self> {
        let settings: Self = serde_json::from_str(workload.annotation(names::IMAGE_SETTINGS)).ok()?;
        (settings.version == VERSION && settings.image == image).then_some(settings)
    }

    pub(super) fn record(&self, workload: &Object) -> anyhow::Result<Object> {
        workload.annotated(names::IMAGE_SETTINGS, &json!(self).to_string())
    }
}

impl Resolver<'_> {
    /// Reads the images of those `selected` services that get new pods. A failure is a warning. `gets_new_pods` returns
    /// `None` if that depends on the missing settings.
    pub(in crate::commands) async fn read_settings(
        &self,
        images: &mut BTreeMap<String, Image>,
        selected: &[String],
        gets_new_pods: impl Fn(&str) -> Option<bool>,
    ) {
        let mut can_build = true;
        for (service, image) in images.iter_mut().filter(|(service, _)| selected.contains(service)) {
            if image.local.is_some() || image.is_unbuilt {
                continue;
            }
            let is_known = image.settings.is_some();
            let is_due = gets_new_pods(service).unwrap_or(!is_known) || (is_known && image.is_unresolved);
            let name = self.project.image(service);
            if is_due && self.is_dry_run {
                eprintln!("{service}: a dry run does not read {name}, which may add a health check or volumes");
                continue;
            }
            if is_due && can_build {
                match self.inspect(service, &name, image).await.map_err(|error| format!("{error:#}")) {
                    Ok(settings) => image.settings = Some(settings),
                    Err(error) => {
                        eprintln!("warning: cannot read {name}: {error}");
                        can_build = !error.contains("the build's pod");
                    }
                }
            }
            if image.settings.is_none() {
                eprintln!(
                    "warning: {service}: the image has not been read, so its HEALTHCHECK is not used, and a new VOLUME \
                     loses its data when the container is replaced; put both into the Compose file"
                );
            }
        }
    }

    async fn inspect(&self, service: &str, name: &str, image: &Image) -> anyhow::Result<Settings> {
        ensure!(!image.must_be_present, "its pull policy is never");
        ensure!(self.connection.images.is_none(), "it is not on this node");
        eprintln!("{service}: reading {name}");
        self.cluster.ensure_namespace().await?;
        let (options, _context) = self.request_for(service, image)?;
        Settings::new(name, remote::inspect(&self.connection.builder, &self.cluster.namespace, &options).await?.config)
    }

    /// Returns a build that has an image as its base and no steps, and its empty context.
    pub(super) fn request_for(&self, service: &str, image: &Image) -> anyhow::Result<(Options, tempfile::TempDir)> {
        let context = tempfile::tempdir()?;
        let options = Options {
            context: context.path().to_owned(),
            dockerfile: Dockerfile::Inline(b"ARG IMAGE=scratch\nFROM $IMAGE\n".into()),
            build_args: [("IMAGE".to_owned(), image.reference.as_deref().unwrap_or(&image.name).to_owned())].into(),
            platform: required_architecture(service, &self.project.defined[service])?.map(platform),
            pull: image.is_unresolved,
            progress: Progress::Quiet,
            ..Options::default()
        };
        Ok((options, context))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_no_variables_and_applies_only_to_its_image() {
        let workload = Object::new(json!({"kind": "Job"})).unwrap();
        let config = json!({"Volumes": {"/data": {}}, "Env": ["TOKEN=secret"]});
        let workload = Settings::new("db:1", config).unwrap().record(&workload).unwrap();
        assert_eq!(Settings::recorded(&workload, "db:1").unwrap().config, json!({"Volumes": {"/data": {}}}));
        assert!(Settings::recorded(&workload, "db:2").is_none());
        assert!(Settings::new("db:1", json!({"Cmd": ["a".repeat(MAX_BYTES)]})).is_err());
    }
}
