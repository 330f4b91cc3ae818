//! `/corten/v1/image-users?key=…`: which objects name these images. A node asks before it removes one.
//!
//! The caller lists the images, so the response is small whatever the cluster contains.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_image::{ImageUsers, image_keys_in};
use corten_store::{Snapshot, Store};
use tokio::runtime::Handle;
use url::form_urlencoded;

use crate::names::Names;

const TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const PREFIX: &str = "/registry/";
/// Resources that run nothing, and take much of the store.
const SKIPPED: [&str; 6] = ["apiextensions.k8s.io/", "configmaps/", "corten-images/", "events/", "leases/", "secrets/"];

pub(crate) async fn handle(registry: Arc<Names>, request: RouteRequest) -> Result<Response, Status> {
    let keys = form_urlencoded::parse(request.query.as_bytes()).map(|(_, key)| key.into_owned()).collect();
    let snapshot = registry.store.read().await.map_err(Status::internal)?;
    // Workers keep their copies of pushed images under the digest alone.
    let find = move || scan(&snapshot, &keys, |tag| registry.find(&snapshot, tag).map(|(_, pushed)| pushed.digest));
    Ok(request.respond(&serde_json::json!(corten_base::blocking(find).await.map_err(Status::internal)?)))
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
