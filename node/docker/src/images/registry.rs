//! Registry credentials in requests, `POST /auth` and `GET /distribution/NAME/json`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corten_image::{ImageRef, Login, Refusal, Registries};
use http::StatusCode;
use serde_json::{Value, json};

use super::{Images, names};
use crate::config::Config;
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

/// Loads the configuration for requests to one registry.
pub(super) async fn configured(config: &Config, registry: &str) -> Result<Registries> {
    let registries = (config.load_registries)()?;
    Ok(match (config.find_cluster_registry)(registry.to_owned()).await {
        Some(cluster) => registries.with_cluster(registry, cluster),
        None => registries,
    })
}

/// Like [`configured`] for the registry of `name`, with the request's credentials.
pub(super) async fn registries(images: &Images, request: &Request, name: &ImageRef) -> Result<Registries> {
    let login = request.header("x-registry-auth").and_then(decode).map(login_of).unwrap_or_default();
    Ok(configured(&images.config, name.registry()).await?.with_login(name.registry(), &login))
}

pub(super) async fn login(images: &Images, mut request: Request) -> Result<Response> {
    let body = lowercase_keys(request.json().await?);
    let address = body["serveraddress"].as_str().filter(|address| !address.is_empty()).unwrap_or("docker.io");
    let host = address.split_once("://").map_or(address, |(_, rest)| rest).split('/').next().unwrap_or_default();
    let login = login_of(body.clone());
    if login.is_empty() {
        return Err(Error::bad_request("a login needs a username and a password, or an identity token"));
    }
    match configured(&images.config, host).await?.check_login(host, &login).await {
        Ok(()) => Ok(response::json(&json!({"IdentityToken": "", "Status": "Login Succeeded"}))),
        Err(error) if matches!(error.refusal(), Some(Refusal::Unauthorized | Refusal::Forbidden)) => {
            let status = if error.refusal() == Some(Refusal::Forbidden) { "403 Forbidden" } else { "401 Unauthorized" };
            let message = format!("unauthorized: login attempt to {host} failed with status: {status}");
            Err(Error::new(StatusCode::UNAUTHORIZED, message))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn inspect(images: &Images, request: &Request, name: &str) -> Result<Response> {
    let name = names::parse(name)?;
    let registries = registries(images, request, &name).await?;
    let found = registries.describe(&name).await.map_err(|error| match error.refusal() {
        Some(Refusal::NotFound) => Error::not_found(format!("manifest unknown: {error}")),
        Some(Refusal::Unauthorized) => Error::new(StatusCode::UNAUTHORIZED, format!("unauthorized: {error}")),
        Some(Refusal::Forbidden) => Error::forbidden(format!("denied: {error}")),
        None => error.into(),
    })?;
    let descriptor = json!({"mediaType": found.media_type, "digest": found.digest, "size": found.size});
    Ok(response::json(&json!({"Descriptor": descriptor, "Platforms": found.platforms})))
}

/// Decodes `X-Registry-Auth`. Clients send any base64 alphabet, and placeholders if they have no credentials.
pub(crate) fn decode(header: &str) -> Option<Value> {
    let text = header.trim_end_matches('=').replace('+', "-").replace('/', "_");
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

pub(crate) fn login_of(object: Value) -> Login {
    serde_json::from_value(lowercase_keys(object)).unwrap_or_default()
}

fn lowercase_keys(object: Value) -> Value {
    let Value::Object(entries) = object else { return Value::Null };
    entries.into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value)).collect()
}
