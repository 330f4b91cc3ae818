//! Authorizes a log search as `get` on `pods/log`.

use std::collections::BTreeMap;

use corten_api::status::Status;
use corten_base::Timestamp;
use corten_log_query::{Origin, Query, Scope};
use corten_store::Entry;

use crate::authz::{Attributes, Authorizer, Resource};
use crate::identity::Identity;
use crate::storage::{self, Storage};

/// The key prefixes of everything that a scope depends on.
pub(super) const INPUTS: [&str; 5] = [
    "/registry/namespaces/",
    "/registry/roles/",
    "/registry/rolebindings/",
    "/registry/clusterroles/",
    "/registry/clusterrolebindings/",
];
/// A scope must fit in the URL of the request to a node.
const MAX_NAMESPACES: usize = 500;

/// Returns what the user may read of what the query selects, or a 403 if that is nothing.
pub(super) fn scope(
    storage: &Storage,
    authorizer: &Authorizer,
    user: &Identity,
    query: &Query,
) -> Result<Scope, Status> {
    if authorizer.allows(user, &get_log("", &query.pod)) {
        return Ok(Scope::Cluster);
    }
    let (snapshot, prefix) = (storage.snapshot(), storage::prefix("namespaces", None));
    let mut namespaces = BTreeMap::new();
    for (key, entry) in snapshot.prefix(&storage::key("namespaces", None, &query.namespace)) {
        let name = String::from_utf8_lossy(&key[prefix.len()..]);
        if (query.namespace.is_empty() || query.namespace == name)
            && authorizer.allows(user, &get_log(&name, &query.pod))
        {
            namespaces.insert(name.into_owned(), origin(entry)?);
        }
    }
    if namespaces.is_empty() {
        authorizer.check(user, &get_log(&query.namespace, &query.pod))?;
    }
    if namespaces.len() > MAX_NAMESPACES {
        let count = namespaces.len();
        let message =
            format!("you may read {count} namespaces, and one search covers up to {MAX_NAMESPACES}: name one");
        return Err(Status::bad_request(message));
    }
    Ok(Scope::Namespaces(namespaces))
}

fn get_log<'a>(namespace: &'a str, pod: &'a str) -> Attributes<'a> {
    let resource =
        Resource { resource: "pods", subresource: "log", namespace, name: pod.into(), ..Resource::default() };
    Attributes::for_resource("get", resource)
}

fn origin(namespace: &Entry) -> Result<Origin, Status> {
    let object = storage::decode(namespace)?;
    let created = object["metadata"]["creationTimestamp"].as_str().unwrap_or_default();
    let created: Timestamp = created.parse().map_err(Status::internal)?;
    Ok(Origin { created: created.as_second(), revision: namespace.create_revision })
}
