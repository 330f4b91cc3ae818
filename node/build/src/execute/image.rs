//! The layers and history of a stage, and the image that the last stage becomes.

use std::io::Read;
use std::sync::Arc;

use corten_image::{DiffOptions, ImageDetails, ImageRef, Layer, ZSTD_LAYER, recompress_zstd, write_diff};
use jiff::Timestamp;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::inline_cache::{self, InlineCache, InlineStep};
use super::stages::{Produced, Task};
use super::{Build, Graph, cancelled, digest};
use crate::{Built, Error, Event, Output, Result, Zstd};

/// The comment of BuildKit's history entries, by which tools recognize their format.
const HISTORY_COMMENT: &str = "buildkit.dockerfile.v0";

/// The state of a stage after a step.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    /// Identifies the layers and the steps that made them.
    pub(super) key: String,
    pub(super) layers: Vec<Layer>,
    /// The number of layers of the base image, and its history.
    base: Arc<(usize, Vec<Value>)>,
    /// The ID of the base image, for the classic builder.
    base_id: Option<String>,
    /// The later history entries.
    history: Vec<HistoryEntry>,
    /// The steps that made the later layers.
    steps: Vec<InlineStep>,
}

#[derive(Clone)]
struct HistoryEntry {
    instruction: Arc<str>,
    /// The time of its cache entry, if it has one.
    created: Option<Timestamp>,
    has_layer: bool,
}

impl Snapshot {
    pub(super) fn of_image(config: &Value, layers: Vec<Layer>) -> Self {
        let mut history: Vec<_> =
            config["history"].as_array().into_iter().flatten().filter(|entry| entry.is_object()).cloned().collect();
        // Each layer needs exactly one entry that is not marked as empty.
        let mut undescribed = layers.len();
        for entry in history.iter_mut().filter(|entry| entry["empty_layer"] != true) {
            match undescribed.checked_sub(1) {
                Some(rest) => undescribed = rest,
                None => entry["empty_layer"] = true.into(),
            }
        }
        let placeholder = config["created"].as_str().map_or_else(|| json!({}), |created| json!({"created": created}));
        history.extend(std::iter::repeat_n(placeholder, undescribed));
        let key = digest(&layers.iter().map(|layer| layer.diff_id.as_str()).collect::<Vec<_>>());
        Self { key, base: Arc::new((layers.len(), history)), layers, ..Self::default() }
    }

    /// Makes later steps depend on the whole base image rather than on its layers.
    pub(super) fn with_base_id(self, id: String) -> Self {
        Self { key: digest(&[&id]), base_id: Some(id), ..self }
    }

    pub(super) fn with_metadata(&self, instruction: Option<&str>) -> Self {
        let mut next = self.clone();
        next.history.extend(instruction.map(|text| HistoryEntry {
            instruction: text.into(),
            created: None,
            has_layer: false,
        }));
        next
    }

    /// The key covers the content too, because a step that runs again may produce another layer.
    pub(super) fn with_step(&self, produced: &Produced, instruction: &str, has_layer: bool) -> Self {
        let mut next = Self { key: digest(&[&self.key, &produced.key, &produced.content]), ..self.clone() };
        if has_layer {
            let (key, content) = (produced.key.clone(), produced.content.clone());
            next.steps.push(InlineStep { key, layer: self.layers.len(), content, created: produced.created });
            next.layers.push(produced.layer.clone());
        }
        next.history.push(HistoryEntry { instruction: instruction.into(), created: Some(produced.created), has_layer });
        next
    }

    /// Completes an image config. No time in it comes from the clock, so a cached build gives the same one.
    fn config(&self, settings: &Value, epoch: Option<Timestamp>, comment: Option<&str>) -> Value {
        let mut history = self.base.1.clone();
        let last_time = |history: &[Value]| history.iter().rev().find_map(|entry| entry.get("created")).cloned();
        // An entry without a time has that of the previous new layer, or else of the first, or else of the base.
        let mut time = self.history.iter().find_map(|entry| entry.created);
        for HistoryEntry { instruction, created, has_layer } in &self.history {
            time = epoch.or(*created).or(time);
            let created = time.map(|time| json!(time)).or_else(|| last_time(&history));
            let mut entry = created.map_or_else(|| json!({}), |created| json!({"created": created}));
            entry["created_by"] = (**instruction).into();
            if let Some(comment) = comment {
                entry["comment"] = comment.into();
            }
            if !has_layer {
                entry["empty_layer"] = true.into();
            }
            history.push(entry);
        }
        let mut config = settings.clone();
        config["created"] = epoch.map(|time| json!(time)).or_else(|| last_time(&history)).unwrap_or_default();
        config["history"] = history.into();
        config["rootfs"] =
            json!({"type": "layers", "diff_ids": Vec::from_iter(self.layers.iter().map(|layer| &layer.diff_id))});
        config
    }
}

impl Build {
    /// Turns the last stage into the result of the build.
    pub(super) async fn export(self: &Arc<Self>, graph: &Graph) -> Result<Built> {
        let work = Box::pin(async {
            let built = self.image(graph, graph.stages.len() - 1, self.request.tags.clone()).await?;
            built.ok_or_else(|| Error::invalid("No image was generated. Is your Dockerfile empty?"))
        });
        match self.request.output {
            Output::Image => self.internal_step("exporting to image".to_owned(), work).await,
            Output::None | Output::Findings => work.await,
        }
    }

    /// Stores a stage as an image without a name.
    pub(super) async fn store_stage(self: &Arc<Self>, graph: &Graph, position: usize) -> Result<()> {
        if let Some(Built { id, .. }) = self.image(graph, position, Vec::new()).await? {
            self.report(Event::StageStored { id }).await;
        }
        Ok(())
    }

    /// Returns the image of a finished stage. The classic builder has none for `FROM scratch` alone.
    async fn image(self: &Arc<Self>, graph: &Graph, position: usize, tags: Vec<ImageRef>) -> Result<Option<Built>> {
        let mut snapshot = graph.stages[position].get().ok_or_else(cancelled)?.clone();
        if self.request.is_classic && snapshot.history.is_empty() {
            let Some(id) = snapshot.base_id else { return Ok(None) };
            return self.blocking(move |build| build.tag_base(&id, &tags).map(Some)).await;
        }
        if let Some(epoch) = graph.plan.epoch {
            snapshot.layers = self.clamp_times(graph, &snapshot, epoch).await?;
        }
        if let Some(zstd) = self.request.zstd {
            snapshot.layers = self.compress(graph, &snapshot.layers, zstd).await?;
        }
        let comment = (!self.request.is_classic).then_some(HISTORY_COMMENT);
        let mut config = snapshot.config(&graph.plan.stages[position].image, graph.plan.epoch, comment);
        if self.writes_inline_cache() {
            config[inline_cache::FIELD] = json!(InlineCache { epoch: graph.plan.epoch, steps: snapshot.steps });
        }
        let config: Arc<[u8]> = config.to_string().into_bytes().into();
        let id = format!("sha256:{}", hex::encode(Sha256::digest(&config)));
        let mut built =
            Built { id, manifest_digest: None, config, layers: snapshot.layers, lease: Arc::clone(&self.lease) };
        self.blocking(move |build| {
            build.lease.add_layers(&built.layers)?;
            if build.cancel.is_cancelled() {
                return Err(cancelled());
            }
            if build.request.output == Output::Image {
                let image = build.shared.config.store.tagger().create_image(&built.config, &built.layers, &tags)?;
                built.manifest_digest = Some(image.manifest);
            }
            Ok(Some(built))
        })
        .await
    }

    /// Makes an unchanged base image the result. Blocks.
    fn tag_base(&self, id: &str, tags: &[ImageRef]) -> Result<Built> {
        let store = &self.shared.config.store;
        let base = store
            .catalog()
            .named_image(id)?
            .ok_or_else(|| Error::failed(format!("the base image {id} was removed")))?;
        tags.iter().try_for_each(|tag| store.tagger().add_tag(&base, tag))?;
        let ImageDetails { id, manifest, layers, .. } = store.catalog().details_of(&base.manifest)?;
        let mut config = Vec::new();
        store
            .catalog()
            .open_blob(&id)?
            .read_to_end(&mut config)
            .map_err(Error::context("cannot read the base image's config"))?;
        Ok(Built { id, manifest_digest: Some(manifest), config: config.into(), layers, lease: Arc::clone(&self.lease) })
    }

    /// Compresses layers with zstd, which leaves their diff IDs as they are.
    async fn compress(self: &Arc<Self>, graph: &Graph, layers: &[Layer], zstd: Zstd) -> Result<Vec<Layer>> {
        let mut compressed = Snapshot::default();
        let description = &format!("layer compressed with zstd at level {}", zstd.level);
        for layer in layers {
            if layer.media_type == ZSTD_LAYER || layer.digest != layer.diff_id && !zstd.force {
                compressed.layers.push(layer.clone());
                continue;
            }
            let Layer { digest, diff_id, .. } = layer.clone();
            let make = self.blocking(move |build| {
                let input = build.shared.config.store.catalog().open_blob(&digest)?;
                let blob = build.write_layer(|output| {
                    recompress_zstd(input, output, zstd.level).map_err(Error::context("cannot compress a layer"))
                })?;
                Ok(Layer { diff_id, media_type: ZSTD_LAYER.to_owned(), ..blob })
            });
            let task = Task { graph, id: "", description, parent: &compressed, ignores_cache: false };
            let produced = self.cached(task, &[description, &layer.diff_id], make).await?;
            compressed.layers.push(produced.layer);
        }
        Ok(compressed.layers)
    }

    /// Rewrites the built layers with no time after `epoch`. Steps see the real times, which `make` and compilers with
    /// a cache mount rely on.
    async fn clamp_times(self: &Arc<Self>, graph: &Graph, snapshot: &Snapshot, epoch: Timestamp) -> Result<Vec<Layer>> {
        let mut clamped = Snapshot { layers: snapshot.layers[..snapshot.base.0].to_vec(), ..Snapshot::default() };
        let description = &format!("layer with times clamped to {epoch}");
        for (index, layer) in snapshot.layers.iter().enumerate().skip(snapshot.base.0) {
            let original = snapshot.layers[..=index].to_vec();
            let make = self.blocking(move |build| {
                let directories = build.lease.add_layers(&original)?;
                let options = DiffOptions { max_mtime: Some(epoch.as_second()), ..DiffOptions::default() };
                build.write_layer(|output| Ok(write_diff(&directories[0], &options, output)?))
            });
            let task = Task { graph, id: "", description, parent: &clamped, ignores_cache: false };
            let produced = self.cached(task, &[description, &layer.diff_id], make).await?;
            clamped.layers.push(produced.layer);
        }
        Ok(clamped.layers)
    }
}
