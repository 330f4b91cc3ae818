//! Loads the base images and contexts of a build.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use corten_image::{ImageDetails, Platform, Tree};
use futures::future::join_all;
use serde_json::Value;
use tokio::sync::{OnceCell, SetOnce};

use super::confinement::{MAX_SOURCES, refusal};
use super::{Build, Graph, Snapshot};
use crate::dockerfile::{Budget, Dockerfile, parse_ignore_file};
use crate::files::{Root, open_file};
use crate::plan::{NeededImage, Planned, Source, built_key, is_image_id, plan};
use crate::{ContextRequest, Error, MAIN_CONTEXT, MAX_DOCKERFILE_BYTES, NamedContext, PullRequest, Result};

const IGNORE_FILE: &str = ".dockerignore";

impl Build {
    /// Plans the build, loading images as the planner asks for them. `ONBUILD` triggers can name further ones.
    pub(super) async fn resolve(self: &Arc<Self>, dockerfile: Arc<Dockerfile>) -> Result<Graph> {
        let (mut configs, mut images) = (BTreeMap::new(), BTreeMap::new());
        for (name, context) in &self.request.contexts {
            if let NamedContext::Built(built) = context {
                let config: Value = serde_json::from_slice(&built.config).map_err(Error::context(name))?;
                images.insert(built_key(name), Snapshot::of_image(&config, built.layers.clone()));
                configs.insert(built_key(name), config);
            }
        }
        loop {
            let (dockerfile, known) = (Arc::clone(&dockerfile), configs.clone());
            let budget = Budget::new(self.cancel.clone());
            let missing = match self.blocking(move |build| plan(&dockerfile, &build.request, &known, &budget)).await? {
                Planned::NeedsImages(missing) => missing,
                Planned::Done(plan) => {
                    self.check_limit(plan.contexts.len(), MAX_SOURCES, "contexts")?;
                    let contexts = plan.contexts.keys().map(|name| (name.clone(), OnceCell::new())).collect();
                    let stages = plan.stages.iter().map(|_| SetOnce::new()).collect();
                    return Ok(Graph { plan, images, contexts, stages });
                }
            };
            self.check_limit(images.len() + missing.len() + self.request.cache_from.len(), MAX_SOURCES, "images")?;
            let loaded = join_all(missing.iter().map(|(key, needed)| self.load_image(key, needed))).await;
            for (name, image) in missing.into_keys().zip(loaded) {
                let ImageDetails { id, config, layers, .. } = image?;
                let snapshot = Snapshot::of_image(&config, layers);
                images.insert(name.clone(), if self.request.is_classic { snapshot.with_base_id(id) } else { snapshot });
                configs.insert(name, config);
            }
        }
    }

    async fn load_image(self: &Arc<Self>, key: &str, needed: &NeededImage) -> Result<ImageDetails> {
        let NeededImage { name, platform, location } = needed;
        let failed = |why: String| Error::failed(format!("failed to resolve source metadata for {name}: {why}"));
        let has_platform = |image: &ImageDetails| {
            platform.as_ref().is_none_or(|wanted| Platform::of_config(&image.config).runs_on(wanted))
        };
        let load = async {
            let is_id = is_image_id(name);
            if (is_id || !self.request.pull)
                && let Some(image) = self.find_present(name).await?
                && has_platform(&image)
            {
                return Ok(image);
            }
            if is_id {
                return Err(failed("not found".to_owned()));
            }
            let by_digest_only = platform.as_ref().is_some_and(|platform| *platform != Platform::native());
            let request = PullRequest { image: name.parse()?, platform: platform.clone(), by_digest_only };
            let id = self.or_cancel(self.client.pull(request)).await?.map_err(failed)?;
            let image =
                self.find_image(&id).await?.ok_or_else(|| failed("it was removed after the pull".to_owned()))?;
            if self.confinement().is_some() && !has_platform(&image) {
                return Err(refusal("a base image for another platform than its node's", "remove --platform"));
            }
            Ok(image)
        };
        let step = format!("[internal] load metadata for {key}");
        self.internal_step(step, async { load.await.map_err(|error: Error| error.at(location)) }).await
    }

    /// Finds an image that the build may use without asking its client.
    pub(super) async fn find_present(self: &Arc<Self>, name: &str) -> Result<Option<ImageDetails>> {
        if self.confinement().is_some() { Ok(None) } else { self.find_image(name).await }
    }

    pub(super) async fn find_image(self: &Arc<Self>, name: &str) -> Result<Option<ImageDetails>> {
        let name = name.to_owned();
        self.blocking(move |build| match build.shared.config.store.catalog().resolve(&name)? {
            Some(id) => Ok(build.lease.add_image(&id)?),
            None => Ok(None),
        })
        .await
    }

    /// Returns an image, or waits for a stage. A context has no layers.
    pub(super) async fn snapshot(&self, graph: &Graph, source: &Source) -> Result<Snapshot> {
        match source {
            Source::Scratch | Source::Context(_) => Ok(Snapshot::default()),
            Source::Stage(position) => self.or_cancel(graph.stages[*position].wait()).await.cloned(),
            Source::Image(name) => {
                graph.images.get(name).cloned().ok_or_else(|| Error::failed(format!("{name} was not loaded")))
            }
        }
    }

    /// Returns the files of a source, waiting for them if necessary.
    pub(super) async fn root(self: &Arc<Self>, graph: &Graph, source: &Source) -> Result<Root> {
        if let Source::Context(name) = source {
            // A step with only here-documents and URLs does not need the context.
            let Some(cell) = graph.contexts.get(name) else { return Ok(Root::default()) };
            let step = if name == MAIN_CONTEXT {
                "[internal] load build context".to_owned()
            } else {
                format!("[context {name}] load from client")
            };
            return cell
                .get_or_init(|| self.internal_step(step, Box::pin(self.load_context(graph, name))))
                .await
                .clone();
        }
        let layers = self.snapshot(graph, source).await?.layers;
        self.blocking(move |build| Ok(Root { tree: build.lease.tree(&layers)?, ignored: None })).await
    }

    async fn load_context(self: &Arc<Self>, graph: &Graph, name: &str) -> Result<Root> {
        let request =
            |paths, excludes, skips_cache| ContextRequest { name: name.to_owned(), paths, excludes, skips_cache };
        let patterns = match &self.request.dockerignore {
            Some(content) if name == MAIN_CONTEXT => parse_ignore_file(content)?,
            _ => {
                let tree = self.request_context(request(vec![IGNORE_FILE.to_owned()], Vec::new(), true)).await?;
                self.blocking(move |_| {
                    parse_ignore_file(&read_ignore_file(&tree).map_err(Error::context("cannot read .dockerignore"))?)
                })
                .await?
            }
        };
        let paths = graph.plan.contexts.get(name).filter(|paths| !paths.contains(""));
        let tree = self
            .request_context(request(paths.into_iter().flatten().cloned().collect(), patterns.lines(), false))
            .await?;
        Ok(Root { tree, ignored: Some(Arc::new(patterns)) })
    }

    async fn request_context(self: &Arc<Self>, request: ContextRequest) -> Result<Tree> {
        let directory = self.or_cancel(self.client.context(request)).await?.map_err(Error::failed)?;
        let failed = Error::context(format!("cannot open the context {}", directory.display()));
        self.blocking(move |_| Tree::open(&[directory]).map_err(failed)).await
    }
}

fn read_ignore_file(context: &Tree) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    if let Some(file) = corten_base::if_found(open_file(context, Path::new(IGNORE_FILE)))? {
        file.take(MAX_DOCKERFILE_BYTES as u64 + 1).read_to_end(&mut content)?;
    }
    Ok(content)
}
