//! The layers and history of a stage, and the image that the last stage becomes.

use std::sync::Arc;

use corten_image::{DiffOptions, Layer, write_diff};
use jiff::Timestamp;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::stages::{Produced, Task};
use super::{Build, Graph, cancelled, digest};
use crate::{Built, Output, Result};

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
    /// The instruction of each later history entry, with the time of its layer if it has one.
    history: Vec<(Arc<str>, Option<Timestamp>)>,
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
        Self { key, base: Arc::new((layers.len(), history)), layers, history: Vec::new() }
    }

    pub(super) fn with_metadata(&self, instruction: Option<&str>) -> Self {
        let mut next = self.clone();
        next.history.extend(instruction.map(|text| (text.into(), None)));
        next
    }

    /// The key covers the content too, because a step that runs again may produce another layer.
    pub(super) fn with_layer(&self, produced: &Produced, instruction: &str) -> Self {
        let mut next = Self { key: digest(&[&self.key, &produced.key, &produced.layer.diff_id]), ..self.clone() };
        next.layers.push(produced.layer.clone());
        next.history.push((instruction.into(), Some(produced.created)));
        next
    }

    /// Completes an image config. No time in it comes from the clock, so a cached build gives the same one.
    fn config(&self, settings: &Value, epoch: Option<Timestamp>) -> Value {
        let mut history = self.base.1.clone();
        let last_time = |history: &[Value]| history.iter().rev().find_map(|entry| entry.get("created")).cloned();
        // An entry without a layer has the time of the previous new layer, or else of the first, or else of the base.
        let mut time = self.history.iter().find_map(|(_, time)| *time);
        for (instruction, layer_time) in &self.history {
            time = epoch.or(*layer_time).or(time);
            let created = time.map(|time| json!(time)).or_else(|| last_time(&history));
            let mut entry = created.map_or_else(|| json!({}), |created| json!({"created": created}));
            entry["created_by"] = (**instruction).into();
            entry["comment"] = HISTORY_COMMENT.into();
            if layer_time.is_none() {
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
        let (stage, snapshot) =
            graph.plan.stages.last().zip(graph.stages.last().and_then(|result| result.get())).ok_or_else(cancelled)?;
        let work = Box::pin(async {
            let mut snapshot = snapshot.clone();
            if let Some(epoch) = graph.plan.epoch {
                snapshot.layers = self.clamp_times(graph, &snapshot, epoch).await?;
            }
            let config: Arc<[u8]> = snapshot.config(&stage.image, graph.plan.epoch).to_string().into_bytes().into();
            let id = format!("sha256:{}", hex::encode(Sha256::digest(&config)));
            let mut built =
                Built { id, manifest_digest: None, config, layers: snapshot.layers, lease: Arc::clone(&self.lease) };
            self.blocking(move |build| {
                build.lease.add_layers(&built.layers)?;
                if build.cancel.is_cancelled() {
                    return Err(cancelled());
                }
                if build.request.output == Output::Image {
                    let image =
                        build.shared.config.store.create_image(&built.config, &built.layers, &build.request.tags)?;
                    built.manifest_digest = Some(image.manifest);
                }
                Ok(built)
            })
            .await
        });
        match self.request.output {
            Output::Image => self.internal_step("exporting to image".to_owned(), work).await,
            Output::None => work.await,
        }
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
