//! Read-your-writes for controllers.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kube::Resource;

use crate::informer::Informer;
use crate::key::Kind;

/// Maximum wait for a write to appear in the cache. Equal to upstream's `ExpectationsTimeout`; giving up sooner risks
/// repeating the write.
const EXPECTATIONS_TIMEOUT: Duration = Duration::from_secs(300);

/// The writes of one reconcile. `wait_for_caches` returns once the caches reflect all of them, so that the next
/// reconcile does not plan them again.
#[derive(Default)]
pub struct Writes(Vec<BoxFuture<'static, ()>>);

impl Writes {
    /// Records an object as the API server returned it.
    pub fn record<K: Kind>(&mut self, informer: &Informer<K>, written: &K) {
        let version = Resource::meta(written).resource_version.as_deref().and_then(|version| version.parse().ok());
        if let Some(version) = version {
            let informer = informer.clone();
            self.0.push(async move { informer.wait_for_version(version).await }.boxed());
        }
    }

    /// Waits until the caches reflect all recorded writes.
    pub async fn wait_for_caches(self) {
        let _ = tokio::time::timeout(EXPECTATIONS_TIMEOUT, futures::future::join_all(self.0)).await;
    }
}
