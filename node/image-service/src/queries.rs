//! Asks the servers which objects name an image, and which machines have it.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use corten_admin_api::Route;
use corten_admin_api::images::Holders;
use corten_admin_api::routes::{IMAGE_HOLDERS, IMAGE_USERS};
use corten_image::{ImageKeys, ImageUsers};
use serde::de::DeserializeOwned;
use url::form_urlencoded;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps a request within the limit on headers.
const MAX_QUERY_BYTES: usize = 8 << 10;

/// Asks the API server for the objects that name these images.
pub async fn users(client: &kube::Client, images: &[ImageKeys]) -> io::Result<ImageUsers> {
    query(client, IMAGE_USERS, images.iter().flat_map(|image| &image.keys).collect()).await
}

/// Asks the API server for the machines that have these images. The result lacks those that the cluster does not track.
pub async fn holders(client: &kube::Client, keys: &[String]) -> io::Result<BTreeMap<String, Holders>> {
    let is_unknown_route = |error: &io::Error| {
        let source = error.get_ref().and_then(|source| source.downcast_ref());
        matches!(source, Some(kube::Error::Api(status)) if matches!(status.code, 403 | 404))
    };
    match query(client, IMAGE_HOLDERS, keys.iter().collect()).await {
        // The server is of an earlier release.
        Err(error) if is_unknown_route(&error) => Ok(BTreeMap::new()),
        result => result,
    }
}

async fn query<T: DeserializeOwned>(
    client: &kube::Client,
    route: Route,
    mut keys: Vec<&String>,
) -> io::Result<BTreeMap<String, T>> {
    let mut found = BTreeMap::new();
    while !keys.is_empty() {
        let mut query = String::new();
        while let Some(key) = keys.pop_if(|_| query.len() < MAX_QUERY_BYTES) {
            form_urlencoded::Serializer::new(&mut query).append_pair("key", key);
        }
        let request = http::Request::get(format!("{route}?{query}")).body(Vec::new());
        let response = Box::pin(client.request_text(request.map_err(io::Error::other)?));
        let text = tokio::time::timeout(TIMEOUT, response).await?.map_err(io::Error::other)?;
        found.append(&mut serde_json::from_str(&text)?);
    }
    Ok(found)
}
