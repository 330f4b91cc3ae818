//! `/corten/v1/image-users?key=…`: which objects name these images. A node asks before it removes one.
//!
//! The caller lists the images, so the response is small whatever the cluster contains.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use corten_admin_api::routes::IMAGE_USERS;
use corten_api::status::Status;
use corten_apiserver::Server;
use corten_image::{ImageKeys, ImageUsers, image_keys_in};
use corten_store::{Snapshot, Store};
use futures::FutureExt;
use tokio::runtime::Handle;
use url::form_urlencoded;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps a request within the limit on headers.
const MAX_QUERY_BYTES: usize = 8 << 10;
const PREFIX: &str = "/registry/";
/// Resources that run nothing, and take much of the store.
const SKIPPED: [&str; 4] = ["apiextensions.k8s.io/", "configmaps/", "events/", "secrets/"];

/// Asks the API server for the objects that name these images.
pub async fn find(client: &kube::Client, images: &[ImageKeys]) -> io::Result<ImageUsers> {
    let mut keys: Vec<&String> = images.iter().flat_map(|image| &image.keys).collect();
    let mut users = ImageUsers::new();
    while !keys.is_empty() {
        let mut query = String::new();
        while let Some(key) = keys.pop_if(|_| query.len() < MAX_QUERY_BYTES) {
            form_urlencoded::Serializer::new(&mut query).append_pair("key", key);
        }
        let request = http::Request::get(format!("{IMAGE_USERS}?{query}")).body(Vec::new());
        let response = Box::pin(client.request_text(request.map_err(io::Error::other)?));
        let text = tokio::time::timeout(TIMEOUT, response).await?.map_err(io::Error::other)?;
        users.append(&mut serde_json::from_str(&text)?);
    }
    Ok(users)
}

pub(crate) fn serve(server: &Server, store: Store) {
    server.add_route(IMAGE_USERS, move |request| {
        let store = store.clone();
        async move {
            let keys = form_urlencoded::parse(request.query.as_bytes()).map(|(_, key)| key.into_owned()).collect();
            let snapshot = store.read().await.map_err(Status::internal)?;
            let users = corten_base::blocking(move || scan(&snapshot, &keys)).await.map_err(Status::internal)?;
            Ok(request.respond(&serde_json::json!(users)))
        }
        .boxed()
    });
}

/// The same lookup for this server's registry.
pub(crate) struct StoredWorkloads(pub(crate) Store);

impl corten_registry::Workloads for StoredWorkloads {
    fn named(&self, digests: &BTreeSet<String>) -> io::Result<BTreeSet<String>> {
        // A server without a quorum may have missed new workloads, so this passes the read barrier.
        let store = self.0.clone();
        let runtime = Handle::current();
        let read =
            runtime.spawn(async move { tokio::time::timeout(TIMEOUT, store.read()).await?.map_err(io::Error::other) });
        let failed = |error| io::Error::other(format!("cannot read the cluster's workloads: {error}"));
        Ok(scan(&runtime.block_on(read)?.map_err(failed)?, digests).into_keys().collect())
    }
}

fn scan(snapshot: &Snapshot, keys: &BTreeSet<String>) -> ImageUsers {
    let mut users = ImageUsers::new();
    for (path, entry) in snapshot.prefix(PREFIX.as_bytes()) {
        let object = String::from_utf8_lossy(&path[PREFIX.len()..]);
        if !SKIPPED.iter().any(|resource| object.starts_with(resource)) {
            for key in image_keys_in(&entry.value).filter(|key| keys.contains(key)) {
                users.entry(key).or_insert_with(|| object.to_string());
            }
        }
    }
    users
}
