//! `POST /images/NAME/push`.

use std::sync::Arc;

use corten_image::{ImageRef, LayerState, Platform, PushOptions, Refusal, Registries};
use futures::FutureExt;
use serde_json::json;

use super::progress::{self, Lines};
use super::{Images, inspect, names, registry};
use crate::error::{Error, Result};
use crate::http::{Request, Response};

pub(super) async fn push(images: &Arc<Images>, request: &Request, text: &str) -> Result<Response> {
    let name = names::with_version(text, request.param("tag"))?;
    if name.digest().is_some() {
        return Err(Error::bad_request("cannot push a digest reference"));
    }
    let all_tags = request.param("tag").is_none() && !names::has_version(text);
    let (registries, platform) = (registry::registries(images, request, &name).await?, inspect::platform(request)?);
    let images = Arc::clone(images);
    progress::stream(|lines| Push { images, registries, platform, lines }.run(name, all_tags).boxed()).await
}

struct Push {
    images: Arc<Images>,
    registries: Registries,
    platform: Option<Platform>,
    lines: Lines,
}

impl Push {
    async fn run(self, name: ImageRef, all_tags: bool) -> Result<()> {
        let repository = name.familiar_repository();
        self.lines.status(&format!("The push refers to repository [{}/{}]", name.registry(), name.repository()));
        let mut tags = Vec::new();
        for image in self.images.with_store(|store| Ok(store.catalog().named_images()?)).await? {
            let matching = image.tags.into_iter().filter(|tag| tag.is_same_repository(&name));
            tags.extend(matching.map(|tag| (tag, image.manifest.clone())));
        }
        if tags.is_empty() {
            return Err(Error::not_found(format!("An image does not exist locally with the tag: {repository}")));
        }
        tags.retain(|(tag, _)| all_tags || *tag == name);
        tags.sort_by(|(a, _), (b, _)| a.version().cmp(b.version()));
        let mut labels = None;
        for (tag, manifest) in tags {
            let config = self.images.with_store(move |store| Ok(store.catalog().details_of(&manifest)?.config)).await?;
            inspect::check_platform(&tag.familiar(), &config, self.platform.as_ref())?;
            labels = Some(inspect::labels(&config));
            self.push_tag(&tag).await?;
        }
        let labels = labels.ok_or_else(|| Error::not_found(format!("tag does not exist: {}", name.familiar())))?;
        self.images.emit("push", &if all_tags { repository.clone() } else { name.familiar() }, &repository, labels);
        Ok(())
    }

    async fn push_tag(&self, name: &ImageRef) -> Result<()> {
        let progress = |diff_id: &str, state: LayerState<'_>| match state {
            LayerState::Preparing => self.lines.layer(diff_id, "Preparing"),
            LayerState::Uploading { sent, size } => self.lines.bar(diff_id, "Pushing", sent, size),
            LayerState::Pushed => self.lines.layer(diff_id, "Pushed"),
            LayerState::Exists => self.lines.layer(diff_id, "Layer already exists"),
            LayerState::Mounted(from) => self.lines.layer(diff_id, &format!("Mounted from {from}")),
        };
        let options = PushOptions { registries: self.registries.clone(), progress: &progress };
        let manifest = self.images.config.store.push(name, options).await.map_err(|error| {
            let reason = match error.refusal() {
                Some(Refusal::Unauthorized) if !self.registries.has_credentials(name) => {
                    "unauthorized: authentication required: no basic auth credentials; run `docker login`"
                }
                Some(Refusal::Unauthorized) => "unauthorized: authentication required",
                Some(Refusal::Forbidden) => "denied: requested access to the resource is denied",
                _ => return error.into(),
            };
            Error::internal(format!("{reason}: {error}"))
        })?;
        let tag = name.version();
        self.lines.status(&format!("{tag}: digest: {} size: {}", manifest.digest, manifest.size));
        let result = json!({"Tag": tag, "Digest": manifest.digest, "Size": manifest.size});
        self.lines.send(json!({"progressDetail": {}, "aux": result}));
        Ok(())
    }
}
