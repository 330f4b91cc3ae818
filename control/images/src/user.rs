//! The permissions of the cluster's users in the registry.

use corten_admin_api::repositories::image_owners;
use corten_apiserver::Caller;
use corten_registry::{User, Verb};
use corten_store::{Snapshot, Store};

use crate::names::Names;

/// The resource that RBAC rules name. The API does not serve it.
pub(crate) const GROUP: &str = "registry.corten.dev";
pub(crate) const RESOURCE: &str = "repositories";

/// An authenticated user, whom RBAC authorizes.
pub struct ClusterUser {
    pub(crate) caller: Caller,
    store: Store,
}

impl ClusterUser {
    /// Creates the user of a request.
    #[must_use]
    pub fn new(caller: Caller, names: &Names) -> Self {
        Self { caller, store: names.store.clone() }
    }
}

impl User for ClusterUser {
    fn name(&self) -> &str {
        self.caller.name()
    }

    /// An editor can create any number of service accounts, so those of a namespace count as one.
    fn tenant(&self) -> &str {
        match self.name().rsplit_once(':') {
            Some((namespace, _)) if namespace.starts_with("system:serviceaccount:") => namespace,
            _ => self.name(),
        }
    }

    fn authorize(&self, verb: Verb, repository: &str) -> Result<(), String> {
        let (namespace, name) = split(repository);
        let verb = match verb {
            Verb::Pull => "get",
            Verb::List => "list",
            Verb::Push => "create",
            Verb::Delete => "delete",
        };
        self.caller.authorize(verb, GROUP, RESOURCE, namespace, name)
    }

    fn owners(&self, repository: &str) -> Option<Vec<String>> {
        Some(owners(&self.store.snapshot(), split(repository).0))
    }

    /// A cluster-wide permission also applied to the deleted namespace.
    fn sees_orphans(&self, repository: &str) -> bool {
        self.caller.authorize("get", GROUP, RESOURCE, "", split(repository).1).is_ok()
    }

    fn is_server(&self) -> bool {
        self.caller.authorize("impersonate", "", "users", "", "").is_ok()
    }
}

/// Returns a repository's namespace, and its name there.
pub(crate) fn split(repository: &str) -> (&str, &str) {
    repository.split_once('/').unwrap_or((repository, ""))
}

/// Returns the UIDs of the Namespaces whose images belong to the one with this name.
pub(crate) fn owners(snapshot: &Snapshot, namespace: &str) -> Vec<String> {
    let entry = snapshot.get(format!("/registry/namespaces/{namespace}").as_bytes());
    image_owners(&entry.and_then(|entry| serde_json::from_slice(&entry.value).ok()).unwrap_or_default())
}
