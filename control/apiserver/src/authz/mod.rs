//! RBAC and Node authorization.
//!
//! `attributes` parses a request, `policy` indexes roles and bindings, `rules` matches rules, `node` is the Node
//! authorizer, `escalation` prevents privilege escalation, and `impersonate` handles impersonation.
//!
//! Invariant: a decision reflects everything that was committed before it was requested.

mod attributes;
pub(crate) mod default_policy;
pub(crate) mod escalation;
pub(crate) mod impersonate;
mod node;
mod policy;
pub(crate) mod rules;

use std::sync::{Arc, LazyLock};

use corten_api::status::Status;
use corten_store::Store;
use serde_json::{Map, Value, json};

use crate::http::route::Target;
use crate::identity::Identity;

pub(crate) use attributes::{Attributes, AuthzTarget, NODE_FIELD, Resource, VOLUME_NODE_LABEL, volume_node};
pub(crate) use node::{MIRROR_ANNOTATION, Node, References};
pub(crate) use policy::{Decision, Policy, RoleRef};

use crate::storage::pods_by_node::PodsByNode;
use crate::storage::synced_index::SyncedIndex;
use node::NodeAuthorizer;

/// The superuser group, whose members bypass authorization.
pub(crate) const MASTERS: &str = "system:masters";

/// Authorizes requests with RBAC, and those of nodes also by the pods bound to them.
pub(crate) struct Authorizer {
    store: Store,
    policy: SyncedIndex<Policy>,
    pods: Arc<SyncedIndex<PodsByNode>>,
}

impl Authorizer {
    pub(crate) fn new(store: Store, pods: Arc<SyncedIndex<PodsByNode>>) -> Self {
        Self { policy: SyncedIndex::new(store.clone()), pods, store }
    }

    /// Calls `read` with the current policy.
    pub(crate) fn policy<R>(&self, read: impl FnOnce(&Policy) -> R) -> R {
        self.policy.read(read)
    }

    /// Returns the decision with its reason.
    pub(crate) fn explain(&self, user: &Identity, attributes: &Attributes<'_>) -> Decision {
        self.decide(user, attributes, true)
    }

    /// Returns whether the request is allowed.
    pub(crate) fn allows(&self, user: &Identity, attributes: &Attributes<'_>) -> bool {
        self.decide(user, attributes, false).allowed
    }

    /// Returns a 403 unless the request is allowed.
    pub(crate) fn check(&self, user: &Identity, attributes: &Attributes<'_>) -> Result<(), Status> {
        let decision = self.decide(user, attributes, false);
        if decision.allowed { Ok(()) } else { Err(denial_status(user, attributes, &decision.reason)) }
    }

    /// For a node, the Node authorizer runs first; if it does not allow the request, RBAC still may.
    fn decide(&self, user: &Identity, attributes: &Attributes<'_>, explain: bool) -> Decision {
        if user.is_in(MASTERS) {
            return Decision { allowed: true, reason: String::new() };
        }
        let node_reason = match Node::from_user(user) {
            None => String::new(),
            Some(node) => {
                let authorizer = NodeAuthorizer { node: &node, pods: &self.pods, store: &self.store };
                let Err(why) = authorizer.decide(attributes, &NODE_RULES) else {
                    return Decision { allowed: true, reason: String::new() };
                };
                why
            }
        };
        let mut decision = self.policy(|policy| policy.decide(user, attributes, explain));
        if !decision.allowed && !node_reason.is_empty() {
            decision.reason = [node_reason, decision.reason]
                .into_iter()
                .filter(|reason| !reason.is_empty())
                .collect::<Vec<_>>()
                .join("\n");
        }
        decision
    }
}

/// Static rules that apply to every node, regardless of its pods.
static NODE_RULES: LazyLock<Vec<rules::Rule>> = LazyLock::new(default_policy::node_rules);

/// Authorizes a request, regardless of whether its path is served.
pub(crate) fn authorize_request(
    authorizer: &Authorizer,
    user: &Identity,
    attributes: &Attributes<'_>,
) -> Result<(), Status> {
    authorizer.check(user, attributes)?;
    match &attributes.target {
        // Exec, attach and port forwarding also require `create` when opened with GET.
        AuthzTarget::Resource(resource) if attributes.verb == "get" && opens_stream(resource) => {
            authorizer.check(user, &Attributes::for_resource("create", resource.clone()))
        }
        _ => Ok(()),
    }
}

/// Authorizes a verb on the target object in addition to the one implied by the HTTP method.
pub(crate) fn authorize_verb(
    authorizer: &Authorizer,
    user: &Identity,
    verb: &'static str,
    target: &Target,
) -> Result<(), Status> {
    let names = target.kind.names();
    let resource = Resource::new(names.group, names.plural, target.namespace(), target.name());
    authorizer.check(user, &Attributes::for_resource(verb, resource))
}

fn opens_stream(resource: &Resource<'_>) -> bool {
    resource.group.is_empty()
        && resource.resource == "pods"
        && ["attach", "exec", "portforward"].contains(&resource.subresource)
}

/// Builds the 403 with upstream's wording.
fn denial_status(user: &Identity, attributes: &Attributes<'_>, reason: &str) -> Status {
    let (verb, user) = (&attributes.verb, &user.name);
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    let resource = match &attributes.target {
        AuthzTarget::Path(path) => {
            let message = format!("forbidden: User {user:?} cannot {verb} path {path:?}{reason}");
            let mut status = Status::failure(403, "Forbidden", message);
            status.details = Some(json!({}));
            return status;
        }
        AuthzTarget::Resource(resource) => resource,
    };
    let Resource { group, resource, subresource, namespace, name, .. } = resource;
    let scope = match *namespace {
        "" => "at the cluster scope".to_owned(),
        namespace => format!("in the namespace {namespace:?}"),
    };
    let full = if subresource.is_empty() { (*resource).to_owned() } else { format!("{resource}/{subresource}") };
    let why = format!("User {user:?} cannot {verb} resource {full:?} in API group {group:?} {scope}{reason}");
    forbidden(group, resource, name, &why)
}

/// Builds a 403 for a resource, which need not be served.
pub(crate) fn forbidden(group: &str, resource: &str, name: &str, why: &str) -> Status {
    let qualified = if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") };
    let object = if name.is_empty() { qualified } else { format!("{qualified} {name:?}") };
    let mut status = Status::failure(403, "Forbidden", format!("{object} is forbidden: {why}"));
    let given = [("name", name), ("group", group), ("kind", resource)];
    let given = given.into_iter().filter(|(_, value)| !value.is_empty());
    status.details =
        Some(Value::Object(given.map(|(key, value)| (key.to_owned(), value.into())).collect::<Map<_, _>>()));
    status
}
