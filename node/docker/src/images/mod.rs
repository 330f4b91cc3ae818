//! Image endpoints, with the behaviour of dockerd's classic image store: an image's ID is the digest of its config.

mod archive;
mod draft;
mod import;
mod inspect;
mod list;
mod names;
mod progress;
mod pull;
mod push;
pub(crate) mod registry;
mod remove;

use std::io::{self, Read};
use std::sync::Arc;

use corten_base::Timestamp;
use corten_build::PullRequest;
use corten_image::{ImageStore, NamedImage};
use http::StatusCode;

use crate::config::Config;
use crate::error::{Error, Result};
use crate::events::Events;
use crate::filters::Labels;
use crate::http::{Request, Response};
pub(crate) use draft::Draft;
pub(crate) use inspect::RUN_CONFIG_FIELDS;
pub(crate) use list::disk_usage;

const MAX_DISCARDED_BYTES: u64 = 1 << 30;

/// The image store as Docker presents it: with its names, errors and events.
pub(crate) struct Images {
    config: Arc<Config>,
    events: Arc<Events>,
}

/// A container's reference to its image.
pub(crate) struct ImageUse {
    pub(crate) container_id: String,
    pub(crate) image_id: String,
    pub(crate) is_running: bool,
}

/// Returns the image of every container at the time of the call.
pub(crate) type ListImageUses<'a> = &'a (dyn Fn() -> Vec<ImageUse> + Sync);

impl Images {
    pub(crate) fn new(config: Arc<Config>, events: Arc<Events>) -> Self {
        Self { config, events }
    }

    /// Returns the ID of the image with this name, ID or ID prefix, or the 404 error `No such image: NAME`.
    pub(crate) async fn resolve(&self, name: &str) -> Result<String> {
        let name = name.to_owned();
        self.with_store(move |store| {
            store.catalog().resolve(&name).map_err(names::error)?.ok_or_else(|| names::not_found(&name))
        })
        .await
    }

    /// Pulls an image without reporting progress, and returns its ID. An empty `login` keeps the configured credentials.
    pub(crate) async fn pull(&self, request: &PullRequest, login: &corten_image::Login) -> Result<String> {
        let PullRequest { image: reference, platform, by_digest_only } = request.clone();
        let reference = &reference;
        let registries =
            registry::configured(&self.config, reference.registry()).await?.with_login(reference.registry(), login);
        let options =
            corten_image::PullOptions { registries, platform, by_digest_only, ..corten_image::PullOptions::default() };
        let image = self.config.store.pull(reference, options).await.map_err(|error| pull::error(reference, &error))?;
        self.emit("pull", &reference.familiar(), &reference.familiar_repository(), Labels::new());
        Ok(image.id)
    }

    /// Records an image event. Its attributes are the image's labels and `name`.
    pub(crate) fn emit(&self, action: &str, id: &str, name: &str, mut labels: Labels) {
        labels.insert("name".to_owned(), name.to_owned());
        self.events.emit("image", action, id, labels);
    }

    /// Runs blocking work on the image store.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ImageStore) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let store = self.config.store.clone();
        corten_base::blocking(move || work(&store)).await?
    }

    /// Like [`Self::with_store`], with the request's body. After an error the rest of the body is discarded, because a client that
    /// is still sending would report a broken pipe instead of the error.
    async fn with_upload<T: Send + 'static>(
        &self,
        request: Request,
        work: impl FnOnce(&ImageStore, &mut dyn Read) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let mut input = request.into_reader();
        self.with_store(move |store| {
            work(store, &mut input).inspect_err(|_| _ = io::copy(&mut input.take(MAX_DISCARDED_BYTES), &mut io::sink()))
        })
        .await
    }

    fn now(&self) -> Timestamp {
        self.config.clock.now()
    }
}

pub(crate) async fn handle(images: &Arc<Images>, uses: ListImageUses<'_>, request: Request) -> Result<Response> {
    let (method, path) = (request.method.clone(), request.path.clone());
    // Names contain slashes, so the action is the last segment.
    let (resource, rest) = path.split_once('/').unwrap_or((&path, ""));
    let (name, action) = rest.rsplit_once('/').unwrap_or(("", rest));
    match (method.as_str(), resource, name, action) {
        ("POST", "auth", "", "") => registry::login(images, request).await,
        ("GET", "distribution", name, "json") => registry::inspect(images, &request, name).await,
        ("DELETE", "images", ..) => remove::remove(images, uses, &request, rest).await,
        ("GET", "images", "", "json") => list::list(images, uses, &request).await,
        ("GET", "images", "", "get") => {
            archive::save(images, &request, request.params("names").map(str::to_owned).collect()).await
        }
        ("GET", "images", "", "search") => Err(Error::new(
            StatusCode::NOT_IMPLEMENTED,
            "image search is not supported by Corten: use the registry's web site",
        )),
        ("POST", "images", "", "create")
            if request.param("fromImage").is_none() && request.param("fromSrc").is_some() =>
        {
            import::import(images, request).await
        }
        ("POST", "images", "", "create") => pull::pull(images, &request).await,
        ("POST", "images", "", "load") => archive::load(images, request).await,
        ("POST", "images", "", "prune") => remove::prune(images, uses, &request).await,
        (_, _, "", _) => Err(Error::no_route()),
        ("GET", "images", name, "json") => inspect::inspect(images, &request, name).await,
        ("GET", "images", name, "history") => inspect::history(images, &request, name).await,
        ("GET", "images", name, "get") => archive::save(images, &request, vec![name.to_owned()]).await,
        ("POST", "images", name, "push") => push::push(images, &request, name).await,
        ("POST", "images", name, "tag") => names::tag(images, &request, name).await,
        _ => Err(Error::no_route()),
    }
}

/// Like [`Images::resolve`], with the image's names. It blocks.
fn find(store: &ImageStore, name: &str) -> Result<NamedImage> {
    store.catalog().named_image(name).map_err(names::error)?.ok_or_else(|| names::not_found(name))
}
