//! Builds, pulls or resolves the image of each service, so that a failure changes nothing and a moved tag is noticed.

mod builds;
pub(in crate::commands) mod built;
mod copies;
mod settings;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::ValueEnum;
use corten_base::{Clock, duration};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::pulled::{self, Pull, Pulled};
use crate::cluster::Cluster;
use crate::commands::Connection;
use crate::commands::live::workload_of;
use crate::images::LocalImage;
use crate::json::{container_mut, template_mut};
use crate::load::{Node, Project};
use crate::names;
use crate::object::{Object, pods};
use crate::translate::{Target, Workload};

const DAY: Duration = Duration::from_secs(86_400);

/// The options of `up` and `run` that concern images.
#[derive(clap::Args, Clone, Copy, Default)]
#[group(skip)]
pub(in crate::commands) struct Options {
    /// Build images even if they exist
    #[arg(long, conflicts_with = "no_build")]
    build: bool,
    /// Never build an image
    #[arg(long)]
    no_build: bool,
    /// When to pull images [default: the `pull_policy` of each service]
    #[arg(long, value_enum, value_name = "WHEN")]
    pull: Option<When>,
}

impl Options {
    /// Returns the options of `--build`.
    pub(in crate::commands) fn always_build() -> Self {
        Self { build: true, ..Self::default() }
    }

    /// Returns whether they ask for newer images than the present ones.
    pub(in crate::commands) fn renews(self) -> bool {
        self.build || self.pull == Some(When::Always)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum When {
    Always,
    Missing,
    Never,
    Policy,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Always,
    Missing,
    Never,
    After(Duration),
}

/// The resolved image of a service. An application's record has those of its release.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(in crate::commands) struct Image {
    /// Its name in the Compose file.
    name: String,
    pub(super) local: Option<LocalImage>,
    /// Those of an image that is not local.
    settings: Option<settings::Settings>,
    /// Its name by digest in its registry.
    reference: Option<String>,
    /// The tag may have moved, and only the nodes can tell.
    pub(super) is_unresolved: bool,
    /// It is built, imported or in the cluster's registry, so nodes need no credentials for it.
    pub(super) is_internal: bool,
    /// `--pull never` applies, and the command cannot look for the image.
    must_be_present: bool,
    /// It is a copy, in the cluster's registry, of the image in another.
    is_copy: bool,
    /// The name by digest of that original, if it is known.
    source: Option<String>,
    /// A dry run has skipped its build.
    #[serde(skip)]
    pub(super) is_unbuilt: bool,
}

impl Image {
    /// Returns its name by digest, if it was built, copied or imported.
    fn pinned(&self) -> Option<String> {
        self.local.as_ref()?.pinned.clone()
    }

    /// Tells a translation about the image.
    pub(super) fn add_to(&self, service: &str, target: &mut Target) {
        target.images.extend(self.local.clone().map(|local| (service.to_owned(), local)));
        target.image_configs.extend(self.settings.clone().map(|settings| (service.to_owned(), settings.config)));
        target.digests.extend(self.reference.clone().map(|reference| (service.to_owned(), reference)));
    }

    /// Makes all nodes run this image.
    pub(super) fn pin(&self, workload: &mut Workload) -> anyhow::Result<()> {
        if let Some(settings) = &self.settings {
            workload.object = settings.record(&workload.object)?;
        }
        let policy = match &self.reference {
            _ if self.local.as_ref().is_some_and(|local| local.pinned.is_some()) => return Ok(()),
            Some(_) => "IfNotPresent",
            None if self.is_unresolved => "Always",
            None if self.must_be_present => "Never",
            None => return Ok(()),
        };
        workload.object = workload.object.edited(|json| {
            let template = template_mut(json);
            if let Some(reference) = &self.reference {
                template["metadata"]["annotations"][names::IMAGE] = json!(pods::image(&workload.object));
                container_mut(template)["image"] = json!(reference);
            }
            container_mut(template)["imagePullPolicy"] = json!(policy);
        })?;
        Ok(())
    }

    /// Keeps the deployed name if it has the same digest. Each server has its own name for the registry.
    fn keeping(mut self, deployed: Option<&str>) -> Self {
        if let Some((pinned, deployed)) = self.local.as_mut().and_then(|local| local.pinned.as_mut()).zip(deployed)
            && pinned.split('/').skip(1).eq(deployed.split('/').skip(1))
        {
            deployed.clone_into(pinned);
        }
        self
    }

    /// Returns whether nothing is known but its name.
    pub(super) fn is_unchecked(&self) -> bool {
        self.local.is_none() && self.reference.is_none() && !self.is_unresolved
    }
}

pub(in crate::commands) struct Resolver<'a> {
    project: &'a Project,
    cluster: &'a Cluster,
    connection: &'a Connection,
    /// Nothing is built or pulled; registries are only asked for digests.
    is_dry_run: bool,
    pub(in crate::commands) is_quiet: bool,
    /// The images of an application's current release, by service.
    pub(super) released: Option<&'a BTreeMap<String, Image>>,
    /// The images are for a one-off container and its dependencies.
    pub(super) is_one_off: bool,
    recorded: Pulled,
    pulled: Pulled,
    /// The images that this command has pulled, by name.
    fresh: BTreeMap<String, Image>,
    /// The responses of the cluster's registry, by name.
    pushed: BTreeMap<String, Option<Option<String>>>,
}

impl<'a> Resolver<'a> {
    pub(in crate::commands) async fn new(
        project: &'a Project,
        cluster: &'a Cluster,
        connection: &'a Connection,
        is_dry_run: bool,
    ) -> anyhow::Result<Self> {
        let recorded = pulled::read(cluster).await?;
        let mut pulled = recorded.clone();
        pulled.retain(|image, _| project.defined.keys().any(|service| project.image(service) == *image));
        Ok(Self {
            project,
            cluster,
            connection,
            is_dry_run,
            is_quiet: false,
            released: None,
            is_one_off: false,
            recorded,
            pulled,
            fresh: BTreeMap::new(),
            pushed: BTreeMap::new(),
        })
    }

    /// Returns the record of pulls, if it has changed.
    pub(in crate::commands) fn finish(self) -> Option<Pulled> {
        (self.pulled != self.recorded).then_some(self.pulled)
    }

    /// Returns the images of all services. Only those of `selected` are built or pulled. With `has_other_nodes`, one of
    /// those may have an image that is missing here.
    pub(super) async fn prepare(
        &mut self,
        selected: &[String],
        options: &Options,
        live: &[Object],
        has_other_nodes: bool,
    ) -> anyhow::Result<BTreeMap<String, Image>> {
        let project = self.project;
        let built = Box::pin(self.build(selected, options, live)).await?;
        let mut found = BTreeMap::new();
        for (service, node) in project.services() {
            let name = project.image(service);
            let deployed = deployed_reference(live, service, &name);
            let location = node.get("image").unwrap_or(node);
            let mut image = if let Some(image) = built.get(&name) {
                image.clone().keeping(deployed.filter(|_| self.connection.images.is_none()))
            } else if selected.iter().any(|other| other == service) {
                let policy = policy(node, options.pull)?;
                // The tag may have moved since the release. After a pull, a migration is meant to use the new image.
                let keeps_release = self.is_one_off && self.released.is_some() && self.connection.images.is_none();
                if keeps_release && deployed.is_some() && policy != Policy::Always && !self.pulled.contains_key(&name) {
                    let image = Image { reference: deployed.map(str::to_owned), ..Image::default() };
                    self.fresh.insert(name.clone(), image);
                }
                let image = Box::pin(self.choose(service, policy, deployed, has_other_nodes)).await;
                image.map_err(|error| location.error(format!("{error:#}")))?
            } else {
                self.present(&name, deployed, true).await?
            };
            image.is_internal = image.is_internal || self.find_pushed(&name).await?.is_some();
            if image.is_unresolved {
                // The nodes may find a later image than the recorded one.
                self.pulled.remove(&name);
            }
            if let Some((pull, reference)) = self.pulled.get_mut(&name).zip(image.reference.as_ref()) {
                pull.reference.clone_from(reference);
            }
            if image.local.is_none() {
                image.settings = workload_of(live, service).and_then(|it| settings::Settings::recorded(it, &name));
            }
            found.insert(service.to_owned(), Image { name, ..image });
        }
        Ok(found)
    }

    /// Applies a pull policy. `deployed` is the name by digest that the service runs.
    async fn choose(
        &mut self,
        service: &str,
        policy: Policy,
        deployed: Option<&str>,
        has_other_nodes: bool,
    ) -> anyhow::Result<Image> {
        let name = self.project.image(service);
        if let Some(image) = self.fresh.get(&name) {
            return Ok(image.clone());
        }
        let node = &self.project.defined[service];
        let is_node = self.connection.images.is_some();
        let is_buildable = node.get("build").is_some();
        let local = self.find(&name).await?;
        let is_unpushed = is_buildable && local.as_ref().is_some_and(|local| local.digest.is_none());
        // A push to the cluster is what a local build is to Docker, so no policy but `never` hides it.
        let is_pushed = !is_unpushed && self.find_pushed(&name).await?.flatten().is_some();
        let is_due = match policy {
            Policy::Always => true,
            Policy::After(age) => self.pulled.get(&name).is_none_or(|pull| Clock::system().since(pull.time) >= age),
            Policy::Missing | Policy::Never => false,
        };
        let may_pull = node.get("image").is_some() && policy != Policy::Never;
        if may_pull && (is_due || is_pushed || (is_node && local.is_none())) {
            match self.pull(service).await {
                Ok(image) => return Ok(image),
                Err(error) if local.is_some() && is_buildable && !is_pushed => eprintln!("warning: {error:#}"),
                Err(error) if is_pushed || local.is_some() || (is_node && !has_other_nodes) => return Err(error),
                Err(error) => {
                    eprintln!("warning: {error:#}; the nodes will look for the image");
                    return Ok(Image { is_unresolved: is_due, ..Image::default() });
                }
            }
        }
        let image = self.present(&name, deployed, is_pushed).await?;
        if is_node && image.local.is_none() && !has_other_nodes {
            bail!("no such image: {name}");
        }
        Ok(Image { must_be_present: policy == Policy::Never && image.local.is_none(), ..image })
    }

    /// Returns the image that the name has stood for so far, without asking its registry.
    async fn present(&self, name: &str, deployed: Option<&str>, prefers_deployed: bool) -> anyhow::Result<Image> {
        if self.connection.images.is_none() {
            let reference = self.pulled.get(name).map(|pull| pull.reference.as_str()).or(deployed);
            return Ok(Image { reference: reference.map(str::to_owned), ..Image::default() });
        }
        let local = self.find(name).await?;
        if let Some(reference) = deployed.filter(|_| prefers_deployed)
            && let Some(running) = self.find(reference).await?
            && local.as_ref().is_none_or(|local| local.id != running.id)
        {
            return Ok(Image { local: Some(running), reference: Some(reference.to_owned()), ..Image::default() });
        }
        Ok(stored(name, local))
    }

    /// Gets the current image of a service from its registry. A machine that is not a node gets only its digest.
    pub(in crate::commands) async fn pull(&mut self, service: &str) -> anyhow::Result<Image> {
        let name = self.project.image(service);
        if let Some(image) = self.fresh.get(&name) {
            return Ok(image.clone());
        }
        let images = self.connection.images.as_deref().filter(|_| !self.is_dry_run);
        let image = match (self.find_pushed(&name).await?, images) {
            (Some(None), _) => bail!("cannot pull {name}: the cluster's registry has no such image"),
            (Some(Some(digest)), images) => {
                let reference = with_digest(&name, &digest);
                if let Some(images) = images
                    && images.find(&reference).await?.is_none()
                {
                    self.announce(service, &name);
                    images.pull_from_cluster(&reference).await.with_context(|| format!("cannot pull {name}"))?;
                }
                Image { is_internal: true, ..self.resolved(&name, reference).await? }
            }
            (None, Some(images)) => {
                self.announce(service, &name);
                images.pull(&name).await?;
                stored(&name, images.find(&name).await?)
            }
            (None, None) if name.contains('@') => self.resolved(&name, name.clone()).await?,
            (None, None) => {
                let reference = with_digest(&name, &self.connection.registries.resolve(&name).await?);
                let is_current = |image: &Image| image.reference.as_ref() == Some(&reference);
                match Some(stored(&name, self.find(&name).await?)).filter(is_current) {
                    Some(image) => image,
                    None => self.resolved(&name, reference).await?,
                }
            }
        };
        let needs_record = match policy(&self.project.defined[service], None)? {
            Policy::After(_) => true,
            Policy::Always => false,
            Policy::Missing | Policy::Never => self.connection.images.is_none(),
        };
        if let Some(reference) = image.reference.clone().filter(|_| needs_record && !image.is_internal) {
            self.pulled.insert(name.clone(), Pull { reference, time: Clock::system().now() });
        }
        self.fresh.insert(name, image.clone());
        Ok(image)
    }

    /// Returns the image with this name by digest. In a dry run, the previous one stands in for it until it is pulled.
    async fn resolved(&self, name: &str, reference: String) -> anyhow::Result<Image> {
        let local = match self.find(&reference).await? {
            Some(local) => Some(local),
            None => self.find(name).await?.map(|old| LocalImage { id: reference.clone(), pinned: None, ..old }),
        };
        Ok(Image { local, reference: Some(reference), ..Image::default() })
    }

    /// Like [`Cluster::resolve_image`], with one request for each name.
    async fn find_pushed(&mut self, name: &str) -> anyhow::Result<Option<Option<String>>> {
        if !self.pushed.contains_key(name) {
            self.pushed.insert(name.to_owned(), self.cluster.resolve_image(name).await?);
        }
        Ok(self.pushed[name].clone())
    }

    fn announce(&self, service: &str, name: &str) {
        if !self.is_quiet {
            eprintln!("{service}: pulling {name}");
        }
    }

    async fn find(&self, name: &str) -> anyhow::Result<Option<LocalImage>> {
        let Some(images) = &self.connection.images else { return Ok(None) };
        images.find(name).await
    }
}

fn stored(name: &str, local: Option<LocalImage>) -> Image {
    let digest = local.as_ref().and_then(|local| local.digest.as_deref());
    let reference = if name.contains('@') { None } else { digest.map(|digest| with_digest(name, digest)) };
    let is_internal = local.as_ref().is_some_and(|local| local.pinned.is_some() && local.digest.is_none());
    Image { local, reference, is_internal, ..Image::default() }
}

/// Returns the name by digest under which a service runs the image `image`.
fn deployed_reference<'a>(live: &'a [Object], service: &str, image: &str) -> Option<&'a str> {
    workload_of(live, service).filter(|workload| workload.pod_annotation(names::IMAGE) == image).map(pods::image)
}

/// Replaces the tag or digest of a name.
fn with_digest(name: &str, digest: &str) -> String {
    let name = name.split('@').next().unwrap_or(name);
    let repository = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(rest, _)| rest);
    format!("{repository}@{digest}")
}

fn policy(service: &Node, option: Option<When>) -> anyhow::Result<Policy> {
    Ok(match (option, service.text("pull_policy").unwrap_or_default()) {
        (Some(When::Missing), _) => Policy::Missing,
        (Some(When::Always), _) | (None | Some(When::Policy), "always") => Policy::Always,
        (Some(When::Never), _) | (_, "never") => Policy::Never,
        (_, "daily") => Policy::After(DAY),
        (_, "weekly") => Policy::After(7 * DAY),
        (_, text) => match text.strip_prefix("every_").map(duration::parse_with_days) {
            Some(Some(age)) => Policy::After(age),
            Some(None) => {
                let location = service.get("pull_policy").unwrap_or(service);
                return Err(location.error(format!("invalid pull_policy `{text}`: expected a time, as in every_12h")));
            }
            None => Policy::Missing,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_replaces_the_tag_but_not_the_port() {
        for name in ["a.test:5000/app", "a.test:5000/app:1", "a.test:5000/app:1@sha256:0"] {
            assert_eq!(with_digest(name, "sha256:1"), "a.test:5000/app@sha256:1");
        }
    }
}
