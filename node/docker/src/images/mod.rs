//! Image endpoints.

use std::sync::Arc;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::http::{Request, Response};

pub(crate) async fn handle(_daemon: &Arc<Daemon>, _request: Request) -> Result<Response> {
    Err(Error::no_route())
}

/// Returns the ID of the image with this name, ID or ID prefix, or the 404 error `No such image: NAME`.
pub(crate) async fn resolve(daemon: &Daemon, name: &str) -> Result<String> {
    let (store, wanted) = (daemon.config.store.clone(), name.to_owned());
    let image = corten_base::blocking(move || store.find(&wanted)).await??;
    image.map(|image| image.id).ok_or_else(|| Error::not_found(format!("No such image: {name}")))
}

/// Pulls an image without reporting progress, and returns its ID. `login` is a username and password.
pub(crate) async fn pull(
    daemon: &Daemon,
    reference: &corten_image::ImageRef,
    login: Option<(String, String)>,
) -> Result<String> {
    let registries = (daemon.config.load_registries)()?;
    let options = corten_image::PullOptions { registries, login, ..corten_image::PullOptions::default() };
    Ok(daemon.config.store.pull(reference, options).await?.id)
}

/// Returns the total size of the layers, and the entries for `GET /system/df`.
pub(crate) async fn disk_usage(_daemon: &Arc<Daemon>) -> Result<(u64, Vec<Value>)> {
    Ok((0, Vec::new()))
}
