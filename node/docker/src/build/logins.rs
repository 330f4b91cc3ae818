//! Asks `corten build` for the credentials of a registry, when a build has to pull from it.
//!
//! The request is a message in the build's response, and the client responds with `POST /corten/build/login`. So no
//! credential helper runs, and no credentials are sent, for other registries.

use corten_build_api::Message;
use corten_image::Login;
use http::StatusCode;
use serde_json::json;
use tokio::sync::mpsc;

use super::Builds;
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};
use crate::ids;

/// Waits without a timeout, because a helper may prompt the user. A client that disconnects cancels its build.
pub(super) async fn ask(builds: &Builds, client: &response::Sender, registry: &str) -> Result<Login> {
    let id = ids::generate(&builds.config.random);
    let (sender, mut receiver) = mpsc::channel(1);
    let _registration = builds.logins.insert(&id, sender)?;
    client.send_json(&json!(Message::Login { id: id.clone(), registry: registry.to_owned() })).await;
    Ok(receiver.recv().await.unwrap_or_default())
}

/// `POST /corten/build/login?id=ID`. The body is an entry of `auths` in Docker's `config.json`, or an empty object.
pub(super) async fn receive(builds: &Builds, mut request: Request) -> Result<Response> {
    let login: serde_json::Value = request.json().await?;
    let login = serde_json::from_value(login).map_err(|_| Error::bad_request("invalid registry credentials"))?;
    // Another step may have failed the build meanwhile, which the client learns from the build's response.
    if let Some(sender) = builds.logins.get(request.param("id").unwrap_or_default()) {
        let _ = sender.try_send(login);
    }
    Ok(response::empty(StatusCode::NO_CONTENT))
}
