//! Decides which services are built, and which keep an earlier build.

use std::collections::BTreeMap;

use corten_cli::build::remote;

use super::{Image, Options, Policy, Resolver, built, deployed_reference, policy};
use crate::commands::live::is_rolled_back;
use crate::commands::up::build;
use crate::images::LocalImage;
use crate::names::{self, repository};
use crate::object::{Object, pods};

/// The origin of the image of a service with a `build` section.
enum Source {
    NewBuild,
    EarlierBuild(Box<LocalImage>),
    /// Its pull policy decides.
    Name,
}

impl Resolver<'_> {
    /// Returns the images that it has built, and those of earlier builds, by name.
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
                Source::EarlierBuild(found) => (Some(*found), false),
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
        if policy != Policy::Always
            && let Some(found) = Box::pin(self.released_build(name, live)).await?
        {
            return Ok(Source::EarlierBuild(Box::new(found)));
        }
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

    /// Returns the build that the project's release runs, or the one that `build` has made for it since. That applies to
    /// an application, and to one-off containers where the tag is shared with other users.
    async fn released_build(&mut self, service: &str, live: &[Object]) -> anyhow::Result<Option<LocalImage>> {
        let name = self.project.image(service);
        let applies = self.released.is_some() || (self.is_one_off && self.connection.images.is_none());
        // A name in the cluster's registry is there to be pushed to.
        let is_pushed = applies && !self.is_one_off && self.find_pushed(&name).await?.is_some();
        if !applies || is_pushed || self.pulled.contains_key(&name) {
            return Ok(None);
        }
        let mut pending = built::read(self.cluster).await?.remove(&name);
        if self.is_one_off && pending.is_some() {
            let builder = built::builder(self.cluster, self.project).await;
            pending.take_if(|build| build.builder != builder);
        }
        let stored = self.released.iter().flat_map(|all| all.values()).find(|image| image.name == name);
        let running = live.iter().find(|it| it.pod_annotation(names::IMAGE) == name && !is_rolled_back(it));
        let current = running.map(|workload| pods::image(workload).to_owned()).or_else(|| stored?.pinned());
        let Some(reference) = pending.map(|build| build.reference).or(current) else { return Ok(None) };
        let stored = stored.filter(|image| image.pinned().as_ref() == Some(&reference));
        let found = match stored.and_then(|image| image.local.clone()) {
            Some(stored) => Some(stored),
            None => self.find_build(&reference).await?,
        };
        let latest = self.find_build(&name).await?;
        if found.as_ref().zip(latest).is_some_and(|(found, latest)| found.id != latest.id) {
            eprintln!(
                "note: {service} uses the image of its release, not the last build of {name}; --build makes a new one"
            );
        }
        Ok(found)
    }

    /// Looks for a build on this node, or else in the namespace's repositories.
    async fn find_build(&self, name: &str) -> anyhow::Result<Option<LocalImage>> {
        if let Some(local) = self.find(name).await?.filter(|local| local.pinned.is_some()) {
            return Ok(Some(local));
        }
        Ok(remote::find(&self.connection.builder, &self.cluster.namespace, name).await?.map(Into::into))
    }

    fn unless_superseded(&self, name: &str, found: LocalImage, live: &[Object]) -> Source {
        let image = self.project.image(name);
        let pulled = self.pulled.get(&image).map(|pull| pull.reference.as_str());
        let current = pulled.or(deployed_reference(live, name, &image));
        if current.is_none_or(|current| Some(repository(current)) == found.pinned.as_deref().map(repository)) {
            return Source::EarlierBuild(Box::new(found));
        }
        eprintln!("warning: {name} keeps the image that was pulled or built on a node; --build replaces it");
        Source::Name
    }
}

fn is_deployed(live: &[Object], service: &str, image: &str) -> bool {
    deployed_reference(live, service, image).is_some() || live.iter().any(|workload| pods::image(workload) == image)
}
