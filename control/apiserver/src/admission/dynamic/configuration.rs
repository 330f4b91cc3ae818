//! Compiled webhooks, policies and bindings, derived from the store.
//!
//! There is no background task. Each read compares the revisions in a snapshot with those of the cache, and compiles
//! only the objects that changed.

use std::sync::Arc;

use bytes::Bytes;
use corten_store::{Revision, Snapshot};
use parking_lot::{Mutex, RwLock};

use super::policy::{Binding, Policy};
use super::webhooks::{Webhook, WebhookConfiguration};
use crate::storage::{self, Storage};

/// The configuration of one phase. Everything is ordered by name.
pub(super) struct Configuration {
    webhooks: Compiled<WebhookConfiguration>,
    policies: Compiled<Policy>,
    bindings: Compiled<Binding>,
}

impl Configuration {
    /// Returns the webhooks in call order, each with the name of its configuration.
    pub(super) fn webhooks(&self) -> Vec<(&str, &Webhook)> {
        let configurations = self.webhooks.iter().map(|cached| &*cached.value);
        configurations.flat_map(|all| all.webhooks.iter().map(|webhook| (all.name.as_str(), webhook))).collect()
    }

    pub(super) fn policies(&self) -> Vec<&Policy> {
        self.policies.iter().map(|cached| &*cached.value).collect()
    }

    pub(super) fn bindings(&self, policy: &Policy) -> Vec<&Binding> {
        let bindings = self.bindings.iter().map(|cached| &*cached.value);
        bindings.filter(|binding| binding.spec.policy_name == policy.name).collect()
    }
}

/// The caches of one phase.
pub(super) struct Source {
    webhooks: Cache<WebhookConfiguration>,
    policies: Cache<Policy>,
    bindings: Cache<Binding>,
}

impl Source {
    /// Creates the source of a phase, which is `mutating` or `validating`.
    pub(super) fn new(phase: &str) -> Self {
        Self {
            webhooks: Cache::new(&format!("{phase}webhookconfigurations"), WebhookConfiguration::compile),
            policies: Cache::new(&format!("{phase}admissionpolicies"), Policy::compile),
            bindings: Cache::new(&format!("{phase}admissionpolicybindings"), Binding::parse),
        }
    }

    /// Returns the current configuration; `None` if it has no effect.
    pub(super) fn load(&self, storage: &Storage) -> Option<Configuration> {
        let snapshot = storage.snapshot();
        let (webhooks, policies, bindings) =
            (self.webhooks.load(&snapshot), self.policies.load(&snapshot), self.bindings.load(&snapshot));
        (!webhooks.is_empty() || !bindings.is_empty()).then_some(Configuration { webhooks, policies, bindings })
    }
}

type Compiled<T> = Arc<[Cached<T>]>;

struct Cached<T> {
    key: Bytes,
    revision: Revision,
    value: Arc<T>,
}

/// The compiled objects of one kind.
struct Cache<T> {
    prefix: Bytes,
    compile: fn(&[u8]) -> serde_json::Result<T>,
    /// The revisions of all stored objects, and those objects that could be decoded.
    state: RwLock<(Vec<Revision>, Compiled<T>)>,
    /// Held while compiling, so that concurrent requests compile an object once.
    compiling: Mutex<()>,
}

impl<T> Cache<T> {
    fn new(storage: &str, compile: fn(&[u8]) -> serde_json::Result<T>) -> Self {
        let state = RwLock::new((Vec::new(), Arc::from([])));
        Self { prefix: storage::prefix(storage, None), compile, state, compiling: Mutex::default() }
    }

    fn load(&self, snapshot: &Snapshot) -> Compiled<T> {
        let revisions = || snapshot.prefix(&self.prefix).map(|(_, entry)| entry.mod_revision);
        let state = self.state.read();
        if revisions().eq(state.0.iter().copied()) {
            return Arc::clone(&state.1);
        }
        drop(state);
        let _compiling = self.compiling.lock();
        let previous = Arc::clone(&self.state.read().1);
        let mut compiled = Vec::new();
        for (key, entry) in snapshot.prefix(&self.prefix) {
            let known = previous.binary_search_by(|cached| cached.key.cmp(key)).ok().map(|at| &previous[at]);
            let value = match known.filter(|cached| cached.revision == entry.mod_revision) {
                Some(cached) => Ok(Arc::clone(&cached.value)),
                None => (self.compile)(&entry.value).map(Arc::new),
            };
            match value {
                Ok(value) => compiled.push(Cached { key: key.clone(), revision: entry.mod_revision, value }),
                Err(error) => tracing::warn!(?key, %error, "cannot decode an admission configuration; ignoring it"),
            }
        }
        let compiled: Compiled<T> = compiled.into();
        *self.state.write() = (revisions().collect(), Arc::clone(&compiled));
        compiled
    }
}

/// The name and the remaining fields of a stored object.
#[derive(serde::Deserialize)]
pub(super) struct Named<T> {
    pub(super) metadata: Metadata,
    #[serde(flatten)]
    pub(super) fields: T,
}

#[derive(serde::Deserialize)]
pub(super) struct Metadata {
    pub(super) name: String,
}
