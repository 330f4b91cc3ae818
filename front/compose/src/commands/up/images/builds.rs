//! Decides which services are built, and which keep an earlier build.

use std::collections::BTreeMap;

use corten_cli::build::remote;

use super::{Image, Options, Policy, Resolver, deployed_reference, policy};
use crate::commands::up::build;
use crate::images::LocalImage;
use crate::names::repository;
use crate::object::{Object, pods};

/// The origin of the image of a service with a `build` section.
enum Source {
    NewBuild,
    EarlierRemoteBuild(LocalImage),
    /// Its pull policy decides.
    Name,
}

impl Resolver<'_> {
    /// Returns the images that it has built, and those of earlier remote builds, by name.
    pub(super) async fn build(
        &mut self,
        selected: &[String],
        options: &Options,
        live: &[Object],
    ) -> anyhow::Result<BTreeMap<String, Image>> {
        let project = self.project;
        let mut built = BTreeMap::new();
        for name in
            build::order(project, selected)?.into_iter().filter(|name| project.defined[*name].get("build").is_some())
        {
            let image = project.image(name);
            let (local, is_unbuilt) = match self.source(name, options, live).await? {
                Source::Name => continue,
                Source::EarlierRemoteBuild(found) => (Some(found), false),
                Source::NewBuild if self.is_dry_run => (self.find(&image).await?, true),
                Source::NewBuild => {
                    let remote =
                        build::run(self.cluster, self.connection, name, &build::request(project, name, live)?).await?;
                    if remote.is_some() {
                        self.pulled.remove(&image);
                    }
                    (remote.or(self.find(&image).await?), false)
                }
            };
            built.insert(image, Image { local, is_internal: true, is_unbuilt, ..Image::default() });
        }
        Ok(built)
    }

    async fn source(&mut self, name: &str, options: &Options, live: &[Object]) -> anyhow::Result<Source> {
        let service = &self.project.defined[name];
        if !options.no_build && (options.build || service.text("pull_policy") == Some("build")) {
            return Ok(Source::NewBuild);
        }
        let image = self.project.image(name);
        let is_named = service.get("image").is_some();
        let policy = policy(service, options.pull)?;
        let is_present = if let Some(images) = &self.connection.images {
            images.find(&image).await.map_err(|error| service.error(format!("{error:#}")))?.is_some()
        } else if let Some(found) = remote::find(&self.connection.builder, &self.cluster.namespace, &image).await? {
            let is_pulled = is_named && policy == Policy::Always && self.pull(name).await.is_ok();
            return Ok(if is_pulled { Source::Name } else { self.unless_superseded(name, found.into(), live) });
        } else {
            is_named && is_deployed(live, name, &image)
        };
        // As in Compose, a named image is pulled if possible, and built otherwise.
        let needs_no_build =
            options.no_build || is_present || is_named && policy != Policy::Never && self.pull(name).await.is_ok();
        Ok(if needs_no_build { Source::Name } else { Source::NewBuild })
    }

    fn unless_superseded(&self, name: &str, found: LocalImage, live: &[Object]) -> Source {
        let image = self.project.image(name);
        let pulled = self.pulled.get(&image).map(|pull| pull.reference.as_str());
        let current = pulled.or(deployed_reference(live, name, &image));
        if current.is_none_or(|current| Some(repository(current)) == found.pinned.as_deref().map(repository)) {
            return Source::EarlierRemoteBuild(found);
        }
        eprintln!("warning: {name} keeps the image that was pulled or built on a node; --build replaces it");
        Source::Name
    }
}

fn is_deployed(live: &[Object], service: &str, image: &str) -> bool {
    deployed_reference(live, service, image).is_some() || live.iter().any(|workload| pods::image(workload) == image)
}
