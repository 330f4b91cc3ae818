//! `/corten/v1/image-users?key=…`: which objects name these images. A node asks before it removes one. Also the client
//! of `/corten/v1/image-holders`, which takes the same keys.
//!
//! The caller lists the images, so the response is small whatever the cluster contains.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::Route;
use corten_admin_api::images::Holders;
use corten_admin_api::routes::{IMAGE_HOLDERS, IMAGE_USERS};
use corten_api::status::Status;
use corten_apiserver::Server;
use corten_image::{ImageKeys, ImageUsers, image_keys_in};
use corten_store::{Snapshot, Store};
use futures::FutureExt;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use url::form_urlencoded;

use crate::registry::Names;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps a request within the limit on headers.
const MAX_QUERY_BYTES: usize = 8 << 10;
pub(crate) const PREFIX: &str = "/registry/";
/// Resources that run nothing, and take much of the store.
const SKIPPED: [&str; 6] = ["apiextensions.k8s.io/", "configmaps/", "corten-images/", "events/", "leases/", "secrets/"];

/// Asks the API server for the objects that name these images.
pub async fn find(client: &kube::Client, images: &[ImageKeys]) -> io::Result<ImageUsers> {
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

pub(crate) fn serve(server: &Server, store: Store, registry: Arc<Names>) {
    server.add_route(IMAGE_USERS, move |request| {
        let store = store.clone();
        let registry = Arc::clone(&registry);
        async move {
            let keys = form_urlencoded::parse(request.query.as_bytes()).map(|(_, key)| key.into_owned()).collect();
            let snapshot = store.read().await.map_err(Status::internal)?;
            // Workers keep their copies of pushed images under the digest alone.
            let find =
                move || scan(&snapshot, &keys, |tag| registry.find(&snapshot, tag).map(|(_, pushed)| pushed.digest));
            let users = corten_base::blocking(find).await.map_err(Status::internal)?;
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
        Ok(scan(&runtime.block_on(read)?.map_err(failed)?, digests, |_| None).into_keys().collect())
    }
}

/// An object that names a tag also names the digest that `resolve` returns for it.
fn scan(snapshot: &Snapshot, keys: &BTreeSet<String>, resolve: impl Fn(&str) -> Option<String>) -> ImageUsers {
    let mut users = ImageUsers::new();
    let mut seen = BTreeSet::new();
    for (path, entry) in snapshot.prefix(PREFIX.as_bytes()) {
        for named in keys_of(path, &entry.value).filter(|key| seen.insert(key.clone())) {
            for key in resolve(&named).into_iter().chain([named]).filter(|key| keys.contains(key)) {
                users.entry(key).or_insert_with(|| String::from_utf8_lossy(&path[PREFIX.len()..]).into_owned());
            }
        }
    }
    users
}

/// Returns the keys of the images that the object at this path of the store names.
pub(crate) fn keys_of(path: &[u8], object: &[u8]) -> impl Iterator<Item = String> {
    let resource = path.strip_prefix(PREFIX.as_bytes());
    let may_run = resource.is_some_and(|resource| !SKIPPED.iter().any(|name| resource.starts_with(name.as_bytes())));
    image_keys_in(if may_run { object } else { &[] })
}
