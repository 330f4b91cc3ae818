//! The parameters that a commit and an import share.

use corten_base::Timestamp;
use corten_image::{ImageRef, ImageStore, Layer};
use serde_json::{Value, json};

use super::{inspect, names};
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::http::Request;

/// The parameters of a new image.
pub(crate) struct Draft {
    pub(crate) tag: Option<ImageRef>,
    changes: Vec<String>,
    comment: String,
    author: String,
    created: Timestamp,
}

impl Draft {
    pub(crate) fn new(created: Timestamp, request: &Request, comment: &str) -> Result<Self> {
        let draft = Self {
            tag: names::new_tag(request)?,
            changes: request.params("changes").filter(|change| !change.is_empty()).map(str::to_owned).collect(),
            comment: comment.to_owned(),
            author: request.param("author").unwrap_or_default().to_owned(),
            created,
        };
        // Fail before a container is paused or an archive is read.
        draft.apply_changes(&mut json!({})).map(|()| draft)
    }

    fn apply_changes(&self, run_config: &mut Value) -> Result<()> {
        corten_build::apply_changes(run_config, &self.changes)
            .map_err(|error| Error::bad_request(corten_base::chain(&error)))
    }

    /// Completes `config` and its new history entry `step`, and stores the image. Returns its ID and labels.
    pub(crate) fn store(
        &self,
        store: &ImageStore,
        mut config: Value,
        mut step: Value,
        layers: &[Layer],
    ) -> Result<(String, Labels)> {
        self.apply_changes(&mut config["config"])?;
        for (key, value) in
            [("created", &self.created.to_string()), ("author", &self.author), ("comment", &self.comment)]
        {
            if !value.is_empty() {
                (config[key], step[key]) = (json!(value), json!(value));
            }
        }
        let mut history = config["history"].as_array().cloned().unwrap_or_default();
        // Registries and scanners expect an entry for each layer.
        let described = history.iter().chain([&step]).filter(|entry| entry["empty_layer"] != true).count();
        history.extend((described..layers.len()).map(|_| json!({})).chain([step]));
        config["history"] = history.into();
        let diff_ids: Vec<_> = layers.iter().map(|layer| &layer.diff_id).collect();
        config["rootfs"] = json!({"type": "layers", "diff_ids": diff_ids});
        let image = store.tagger().create_image(config.to_string().as_bytes(), layers, self.tag.as_slice())?;
        Ok((image.id, inspect::labels(&config)))
    }
}
