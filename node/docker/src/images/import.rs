//! `POST /images/create?fromSrc=SOURCE`: a new image from a tar in the request or at a URL.

use std::io::{self, Read};

use corten_image::{ImageRef, ImageStore, Platform, Refusal};
use futures::StreamExt;
use http::StatusCode;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use url::Url;

use super::draft::Draft;
use super::{Images, inspect};
use crate::error::{Error, Result};
use crate::filters::Labels;
use crate::http::{Request, Response, response};

/// The ID, labels and tag of a new image.
type Imported = (String, Labels, Option<ImageRef>);

pub(super) async fn import(images: &Images, request: Request) -> Result<Response> {
    let (id, labels, tag) = if let Some(source) = request.param("fromSrc").filter(|source| *source != "-") {
        from_url(images, &request, source).await?
    } else {
        let prepared = prepare(images, &request, "-");
        images.with_upload(request, move |store, input| store_image(store, prepared?, input)).await?
    };
    if let Some(tag) = tag {
        images.emit("tag", &id, &tag.familiar(), labels.clone());
    }
    images.emit("import", &id, &id, labels);
    Ok(response::bytes(StatusCode::OK, response::JSON, format!("{}\r\n", json!({"status": id}))))
}

async fn from_url(images: &Images, request: &Request, source: &str) -> Result<Imported> {
    let url = Url::parse(&if source.contains("://") { source.to_owned() } else { format!("http://{source}") });
    let url = url.ok().filter(|url| ["http", "https"].contains(&url.scheme()));
    let url = url.ok_or_else(|| Error::bad_request("fromSrc must be - or an HTTP or HTTPS URL"))?;
    // The comment is published with the image, so it has neither credentials nor the query.
    let prepared = prepare(images, request, &format!("{}{}", url.origin().ascii_serialization(), url.path()))?;
    let mut chunks = corten_image::download(&url).await.map_err(|error| match error.refusal() {
        Some(Refusal::NotFound) => Error::not_found(error.to_string()),
        _ => error.into(),
    })?;
    let (sender, mut receiver) = mpsc::channel(1);
    let forward = async move {
        while sender.send(chunks.next().await.transpose()).await.is_ok() {}
        std::future::pending().await
    };
    // The read fails if the client disconnects, which drops the sender.
    let next = move || receiver.blocking_recv().unwrap_or(Err(io::ErrorKind::ConnectionAborted.into())).transpose();
    let mut input = corten_image::ChunkReader::new(std::iter::from_fn(next));
    tokio::select! {
        result = images.with_store(move |store| store_image(store, prepared, &mut input)) => result,
        result = forward => result,
    }
}

/// Returns the parameters and the initial config of an imported image.
fn prepare(images: &Images, request: &Request, source: &str) -> Result<(Draft, Value)> {
    let draft =
        Draft::new(images.now(), request, request.param("message").unwrap_or(&format!("Imported from {source}")))?;
    let mut config = inspect::platform(request)?.unwrap_or_else(Platform::native).to_config();
    if config["os"] != "linux" {
        return Err(Error::bad_request(format!("operating system is not supported: {}", config["os"])));
    }
    config["config"] = json!({});
    Ok((draft, config))
}

fn store_image(store: &ImageStore, (draft, config): (Draft, Value), tar: &mut dyn Read) -> Result<Imported> {
    let lease = store.leases().temporary()?;
    let layer = lease.write_layer(&[], tar).map_err(|error| match error {
        corten_image::Error::Invalid { .. } => Error::bad_request(error.to_string()),
        other => other.into(),
    })?;
    let (id, labels) = draft.store(store, config, json!({}), &[layer])?;
    Ok((id, labels, draft.tag))
}
