//! The inline cache: an image's config lists the cache keys of its layers, so that another machine can reuse them.

use std::collections::HashMap;
use std::sync::Arc;

use corten_image::{ImageDetails, Layer};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Build;
use crate::{Event, PullRequest, Result, platform};

/// The field of the image config. BuildKit's own has keys that only its solver can compute.
pub(super) const FIELD: &str = "dev.corten.cache.v1";
const BUILD_ARG: &str = "BUILDKIT_INLINE_CACHE";

#[derive(Serialize, Deserialize)]
pub(super) struct InlineCache {
    /// The time to which the layers were clamped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) epoch: Option<Timestamp>,
    pub(super) steps: Vec<InlineStep>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct InlineStep {
    pub(super) key: String,
    /// Position among the image's layers.
    pub(super) layer: usize,
    /// The diff ID of the layer before its times were clamped. The keys of later steps depend on it.
    pub(super) content: String,
    pub(super) created: Timestamp,
}

/// The steps of all cache images by key, each with its layer.
pub(super) type Imported = HashMap<String, (InlineStep, Layer)>;

impl Build {
    pub(super) fn writes_inline_cache(&self) -> bool {
        let argument = self.request.build_args.get(BUILD_ARG).map(|value| value.to_ascii_lowercase());
        (self.request.inline_cache || argument.is_some_and(|value| ["1", "t", "true"].contains(&value.as_str())))
            && !self.request.is_classic
    }

    /// Finds a step in the images of [`crate::Request::cache_from`]. The first call loads them, so a build that the
    /// local cache satisfies pulls none.
    pub(super) async fn find_imported(
        self: &Arc<Self>,
        key: &str,
        epoch: Option<Timestamp>,
    ) -> Result<Option<(InlineStep, Layer)>> {
        let import = || async move {
            let mut imported = Imported::new();
            // The first image takes precedence.
            for name in self.request.cache_from.iter().rev() {
                let step = format!("importing cache manifest from {name}");
                match self.internal_step(step, Box::pin(self.import(name, epoch))).await? {
                    Ok(steps) => imported.extend(steps),
                    Err(why) => {
                        let message = format!("the cache of {name} is not used: {why}");
                        self.report(Event::Warning { message, location: None }).await;
                    }
                }
            }
            Result::<_>::Ok(imported)
        };
        Ok(self.imported.get_or_try_init(import).await?.get(key).cloned())
    }

    /// Returns the steps of the local image with this name, or else of the registry's. The inner error does not stop the
    /// build: the first run of a pipeline has no cache.
    async fn import(self: &Arc<Self>, name: &str, epoch: Option<Timestamp>) -> Result<Result<Imported, String>> {
        let Ok(image) = name.parse() else { return Ok(Err("it is not a valid image name".to_owned())) };
        let local = self.find_present(name).await?.map(|image| steps_of(&image, epoch));
        if let Some(Ok(steps)) = local {
            return Ok(Ok(steps));
        }
        let platform = platform::parse(self.request.platform.as_deref().unwrap_or_default())?;
        let pulled =
            match self.or_cancel(self.client.pull(PullRequest { image, platform, by_digest_only: true })).await? {
                Ok(id) => self.find_image(&id).await?.ok_or_else(|| "it was removed after the pull".to_owned()),
                Err(why) => return Ok(local.unwrap_or(Err(why))),
            };
        Ok(pulled.and_then(|image| steps_of(&image, epoch)))
    }
}

fn steps_of(image: &ImageDetails, epoch: Option<Timestamp>) -> Result<Imported, String> {
    let Some(field) = image.config.get(FIELD) else {
        return Err(format!("it was not built by Corten with --cache-to type=inline or {BUILD_ARG}=1"));
    };
    let cache = InlineCache::deserialize(field).map_err(|error| format!("its {FIELD} is invalid: {error}"))?;
    if cache.epoch.is_some() && cache.epoch != epoch {
        return Err("it was built with another SOURCE_DATE_EPOCH".to_owned());
    }
    let with_layer = |step: InlineStep| {
        let layer = image.layers.get(step.layer).ok_or_else(|| format!("its {FIELD} names a missing layer"))?;
        Ok((step.key.clone(), (step, layer.clone())))
    };
    cache.steps.into_iter().map(with_layer).collect()
}
