//! Runs the stages of a plan, and finds the layers of their steps in the cache.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use corten_image::Layer;
use futures::future::join_all;
use jiff::Timestamp;

use super::confinement::Charged;
use super::inline_cache::InlineStep;
use super::{Build, Graph, Snapshot, digest};
use crate::files::{Cancellable, Layout, resolve_owner};
use crate::plan::{Action, Copy, PlannedStep, Source};
use crate::remote::redact;
use crate::{Error, Outcome, Result, Step, StepInstruction};

/// Part of every key. Change it when a step's result changes for the same inputs.
const CACHE_VERSION: &str = "1";
const EMPTY_TAR: [u8; 1024] = [0; 1024];

/// A step that adds a layer.
#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) graph: &'a Graph,
    /// [`Step::id`]; empty for a conversion of a finished layer.
    pub(super) id: &'a str,
    pub(super) description: &'a str,
    pub(super) parent: &'a Snapshot,
    pub(super) ignores_cache: bool,
}

/// The result of a [`Task`].
pub(super) struct Produced {
    pub(super) key: String,
    pub(super) layer: Layer,
    /// The layer's diff ID, or for an imported one that of the step's original result.
    pub(super) content: String,
    pub(super) created: Timestamp,
    pub(super) outcome: Outcome,
}

impl Build {
    pub(super) async fn run_stages(self: &Arc<Self>, graph: &Graph) -> Result<()> {
        let positions = 0..graph.plan.stages.len();
        if self.request.is_classic {
            for position in positions {
                self.run_stage(graph, position).await?;
                if position + 1 < graph.stages.len() {
                    Box::pin(self.store_stage(graph, position)).await?;
                }
            }
            return Ok(());
        }
        let sources: Vec<_> = graph.contexts.keys().cloned().map(Source::Context).collect();
        let contexts = join_all(sources.iter().map(|source| self.root(graph, source)));
        let (_, results) = tokio::join!(contexts, join_all(positions.map(|position| self.run_stage(graph, position))));
        results.into_iter().collect()
    }

    async fn run_stage(self: &Arc<Self>, graph: &Graph, position: usize) -> Result<()> {
        let (stages, mut snapshot) = (&graph.plan.stages, Snapshot::default());
        let count =
            |end: usize| stages[..end].iter().flat_map(|stage| &stage.steps).filter(|step| !step.is_trigger).count();
        let (steps, total, mut number) = (&stages[position].steps, count(stages.len()), count(position));
        for (index, planned) in steps.iter().enumerate() {
            // A step starts when its inputs are ready, so that its duration is its own.
            for source in planned.action.sources() {
                self.snapshot(graph, source).await?;
            }
            let _permit = self.or_cancel(self.parallelism.acquire()).await?;
            let id = format!("sha256:{}", self.unique_id());
            let instruction = (!planned.is_trigger).then(|| {
                number += 1;
                let triggers = steps[index + 1..].iter().take_while(|step| step.is_trigger).count();
                StepInstruction { number, total, text: planned.location.text.clone(), triggers }
            });
            let step = Step {
                id: id.clone(),
                name: planned.name.clone(),
                instruction,
                is_metadata: !planned.action.is_shown(),
            };
            let ignores_cache = stages[position].ignores_cache;
            let task = Task { graph, id: &id, description: &planned.location.text, parent: &snapshot, ignores_cache };
            let work =
                async { Box::pin(self.run_step(task, planned)).await.map_err(|error| error.at(&planned.location)) };
            // Only the keyword, because the arguments may have credentials.
            let keyword = planned.location.text.split_whitespace().next();
            let span = tracing::debug_span!("step", stage = position, line = planned.location.line, keyword);
            snapshot = self.step(step, span, work).await?;
        }
        let _ = graph.stages[position].set(snapshot);
        Ok(())
    }

    async fn run_step(self: &Arc<Self>, task: Task<'_>, planned: &PlannedStep) -> Result<(Snapshot, Outcome)> {
        let produced = match &planned.action {
            Action::From(source @ Source::Context(_)) => self.copy(task, &Copy::everything(source.clone())).await?,
            Action::From(source) => return Ok((self.snapshot(task.graph, source).await?, Outcome::Done)),
            Action::Metadata => match planned.history.as_deref() {
                Some(history) if self.request.is_classic => self.record_metadata(task, history).await?,
                history => return Ok((task.parent.with_metadata(history), Outcome::Done)),
            },
            Action::Workdir { path, user } => self.make_workdir(task, path, user).await?,
            Action::Run(run) => self.run(task, run).await?,
            Action::Copy(copy) => self.copy(task, copy).await?,
        };
        let mut history = planned.history.as_deref().unwrap_or(task.description).to_owned();
        if let Action::Copy(copy) = &planned.action
            && self.request.is_classic
        {
            history = format!("{history} multi:{} in {} ", produced.key, copy.destination);
        }
        let Layer { digest, diff_id, size, .. } = &produced.layer;
        let is_kept = !self.request.is_classic || *size > EMPTY_TAR.len() as u64 || digest != diff_id;
        Ok((task.parent.with_step(&produced, &history, is_kept), produced.outcome))
    }

    /// Caches an empty layer, whose entry has the time at which the instruction first ran.
    async fn record_metadata(self: &Arc<Self>, task: Task<'_>, history: &str) -> Result<Produced> {
        let make = self.blocking(|build| {
            build.write_layer(|output| output.write_all(&EMPTY_TAR).map_err(Error::context("cannot write the layer")))
        });
        self.cached(Task { parent: &Snapshot::default(), ..task }, &[&task.parent.key, history], make).await
    }

    async fn make_workdir(self: &Arc<Self>, task: Task<'_>, path: &str, user: &str) -> Result<Produced> {
        let inputs = [&task.parent.key, "WORKDIR", path, user];
        let (path, user, layers) = (path.to_owned(), user.to_owned(), task.parent.layers.clone());
        let make = self.blocking(move |build| {
            let base = build.lease.tree(&layers)?;
            let owner = resolve_owner(&base, &user);
            let mut layout =
                Layout::new(&base, owner.as_ref().ok().copied(), None, build.shared.clock.now().as_second());
            layout.make_directory(Path::new(&path))?;
            // An unknown user matters only if the directory is new.
            if !layout.is_empty() {
                owner?;
            }
            build.write_layer(|output| layout.write(output))
        });
        self.cached(task, &inputs, make).await
    }

    /// Returns the cached or imported layer for these inputs, or else awaits `make` and caches its layer. A concurrent step with
    /// the same inputs waits, and then finds the layer in the cache.
    pub(super) async fn cached(
        self: &Arc<Self>,
        task: Task<'_>,
        inputs: &[&str],
        make: impl Future<Output = Result<Layer>>,
    ) -> Result<Produced> {
        let key = digest(&[&[CACHE_VERSION], inputs].concat());
        let entry = self.scoped(key.clone());
        let _guard = self.or_cancel(self.shared.locks.lock(&entry)).await?;
        let (id, ignores_cache) = (entry.clone(), task.ignores_cache);
        let found = self
            .blocking(move |build| if ignores_cache { Ok(None) } else { build.shared.cache.layer(&id, &build.lease) });
        let (layer, used, outcome) = match found.await? {
            Some((layer, used)) => (layer, used, Outcome::Cached),
            None => {
                let may_import = !ignores_cache && !task.id.is_empty();
                let imported =
                    if may_import { Box::pin(self.find_imported(&key, task.graph.plan.epoch)).await? } else { None };
                let (layer, created, outcome) = match imported {
                    // The local cache has only layers with their real times.
                    Some((InlineStep { content, created, .. }, layer)) if content != layer.diff_id => {
                        return Ok(Produced { key, layer, content, created, outcome: Outcome::Cached });
                    }
                    Some((step, layer)) => (layer, Some(step.created), Outcome::Cached),
                    None => (make.await?, None, Outcome::Done),
                };
                let layers = [&task.parent.layers[..], std::slice::from_ref(&layer)].concat();
                let (id, description) = (entry.clone(), redact(task.description));
                let used = self.blocking(move |build| {
                    build.lease.add_layers(&layers)?;
                    build.shared.cache.insert(&id, &description, &layers, created)
                });
                (layer, used.await?, outcome)
            }
        };
        let created = used.created;
        self.used.lock().push(used);
        Ok(Produced { key, content: layer.diff_id.clone(), layer, created, outcome })
    }

    /// Stores the tar that `write` produces. Blocks.
    pub(super) fn write_layer(&self, write: impl FnOnce(&mut dyn Write) -> Result<()>) -> Result<Layer> {
        let mut writer = self.lease.blob_writer()?;
        write(&mut Cancellable(Charged(&mut writer, self), &self.cancel))?;
        let blob = writer.commit(&self.lease)?;
        let media_type = "application/vnd.oci.image.layer.v1.tar".to_owned();
        Ok(Layer { diff_id: blob.digest.clone(), digest: blob.digest, size: blob.size, media_type })
    }
}
