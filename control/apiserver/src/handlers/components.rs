//! Health of control plane components, for componentstatuses and readiness checks.

use std::time::Duration;

use corten_store::Store;
use parking_lot::Mutex;

/// Timeout of the store health check.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A health check; returns the reason on failure.
type Check = Box<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Registered health checks of components that run alongside the API server.
#[derive(Default)]
pub(crate) struct Components(Mutex<Vec<(&'static str, Check)>>);

/// The result of a health check.
pub(crate) struct CheckResult {
    pub(crate) name: &'static str,
    pub(crate) failure: Option<String>,
}

impl Components {
    /// Registers a component, replacing one of the same name.
    pub(crate) fn add(&self, name: &'static str, check: Check) {
        let mut all = self.0.lock();
        all.retain(|(existing, _)| *existing != name);
        all.push((name, check));
    }

    /// Checks all components and the store.
    pub(crate) async fn check(&self, datastore: &Store) -> Vec<CheckResult> {
        let etcd = CheckResult { name: "etcd-0", failure: check_store(datastore).await.err() };
        let all = self.0.lock();
        let mut checked: Vec<CheckResult> =
            all.iter().map(|(name, check)| CheckResult { name, failure: check().err() }).collect();
        checked.push(etcd);
        checked.sort_by_key(|checked| checked.name);
        checked
    }
}

/// Checks that the store serves a linearizable read.
pub(crate) async fn check_store(store: &Store) -> Result<(), String> {
    match tokio::time::timeout(TIMEOUT, store.read_barrier()).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(corten_base::chain(&error)),
        Err(_) => Err("store health check timed out".to_owned()),
    }
}
