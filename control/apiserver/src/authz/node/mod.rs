//! Node authorizer: limits a node to the objects that its pods need.
//!
//! `references` lists the objects that a pod uses. This module decides what RBAC rules cannot express (a node's own
//! object, pods bound to it); `admission::node_restriction` restricts the contents of writes.
//!
//! Behaviour and wording: plugin/pkg/auth/authorizer/node of Kubernetes v1.36.

mod references;

use corten_api::networks;
use corten_store::{Snapshot, Store};
use serde_json::Value;

use super::attributes::{Attributes, AuthzTarget, Resource, VOLUME_NODE_LABEL};
use super::rules::Rule;
use crate::identity::Identity;
use crate::storage;
use crate::storage::pods_by_node::PodsByNode;
use crate::storage::synced_index::SyncedIndex;

pub(crate) use references::{MIRROR_ANNOTATION, References};

/// The group of all nodes.
const NODES: &str = "system:nodes";
/// Prefix of node user names.
const PREFIX: &str = "system:node:";
/// The namespace of node leases.
const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";

/// The identity of a node. The Node authorizer allows nothing if the node name is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Node<'a> {
    /// The node's name.
    pub(crate) name: &'a str,
    /// The user name.
    pub(crate) user: &'a str,
}

impl<'a> Node<'a> {
    /// Returns the node identity of a user, if it is a node.
    pub(crate) fn from_user(user: &'a Identity) -> Option<Self> {
        let name = user.name.strip_prefix(PREFIX)?;
        user.is_in(NODES).then_some(Self { name, user: &user.name })
    }
}

/// The Node authorizer for one node.
pub(super) struct NodeAuthorizer<'a> {
    pub(super) node: &'a Node<'a>,
    pub(super) pods: &'a SyncedIndex<PodsByNode>,
    pub(super) store: &'a Store,
}

/// `Ok` if allowed; otherwise the reason, which may be empty.
type Verdict = Result<(), String>;

fn deny(why: &str) -> Verdict {
    Err(why.to_owned())
}

fn allow_if(condition: bool, why: &str) -> Verdict {
    if condition { Ok(()) } else { deny(why) }
}

impl NodeAuthorizer<'_> {
    /// Authorizes a request. The static `rules` apply to resources that have no per-node restriction.
    pub(super) fn decide(&self, attributes: &Attributes<'_>, rules: &[Rule]) -> Verdict {
        if self.node.name.is_empty() {
            return Err(format!("unknown node for user {:?}", self.node.user));
        }
        if let AuthzTarget::Resource(resource) = &attributes.target
            && let Some(verdict) = self.authorize_restricted(&attributes.verb, resource)
        {
            return verdict;
        }
        allow_if(rules.iter().any(|rule| rule.allows(attributes)), "")
    }

    /// Returns the verdict for resources with per-node restrictions; `None` for other resources.
    fn authorize_restricted(&self, verb: &str, resource: &Resource<'_>) -> Option<Verdict> {
        Some(match (resource.group, resource.resource) {
            ("", "secrets") => {
                self.authorize_read(verb, resource, || self.uses_secret(resource.namespace, &resource.name))
            }
            ("", "configmaps") => self.authorize_read(verb, resource, || {
                self.any_pod_uses(resource.namespace, &resource.name, |used| used.config_maps.contains(&*resource.name))
            }),
            ("", "persistentvolumeclaims") if resource.subresource == "status" => match verb {
                "update" | "patch" => {
                    self.authorize_related(resource, || self.uses_claim(resource.namespace, &resource.name))
                }
                _ => deny("can only get/update/patch this type"),
            },
            // Unlike upstream's kubelet, which polls, the agent watches the PVCs of its pods.
            ("", "persistentvolumeclaims") if ["list", "watch"].contains(&verb) && !resource.name.is_empty() => {
                self.authorize_read(verb, resource, || self.uses_claim(resource.namespace, &resource.name))
            }
            ("", "persistentvolumeclaims") => {
                self.authorize_get(verb, resource, || self.uses_claim(resource.namespace, &resource.name))
            }
            ("", "persistentvolumes") => self.authorize_volume(verb, resource),
            ("resource.k8s.io", "resourceclaims") => self.authorize_get(verb, resource, || {
                self.any_pod_uses(resource.namespace, &resource.name, |used| used.devices.contains(&*resource.name))
            }),
            ("storage.k8s.io", "volumeattachments") => {
                self.authorize_get(verb, resource, || self.is_of_this_node("volumeattachments", &resource.name))
            }
            // Image credential providers need the pod's service account.
            ("", "serviceaccounts") if verb == "get" && resource.subresource.is_empty() => {
                self.authorize_read(verb, resource, || self.runs_as(resource.namespace, &resource.name))
            }
            ("", "serviceaccounts") => self.authorize_token(verb, resource),
            ("coordination.k8s.io", "leases") => self.authorize_lease(verb, resource),
            ("storage.k8s.io", "csinodes") => self.authorize_csi_node(verb, resource),
            ("resource.k8s.io", "resourceslices") => self.authorize_resource_slice(verb, resource),
            ("", "nodes") => self.authorize_node(verb, resource),
            ("", "pods") => self.authorize_pod(verb, resource),
            _ => return None,
        })
    }

    /// Authorizes a get, list or watch of a single namespaced object.
    fn authorize_read(&self, verb: &str, resource: &Resource<'_>, is_related: impl FnOnce() -> bool) -> Verdict {
        if !["get", "list", "watch"].contains(&verb) {
            return deny("can only read resources of this type");
        }
        if !resource.subresource.is_empty() {
            return deny("cannot read subresource");
        }
        if resource.namespace.is_empty() {
            return deny("can only read namespaced object of this type");
        }
        self.authorize_related(resource, is_related)
    }

    fn authorize_get(&self, verb: &str, resource: &Resource<'_>, is_related: impl FnOnce() -> bool) -> Verdict {
        if verb != "get" {
            return deny("can only get individual resources of this type");
        }
        if !resource.subresource.is_empty() {
            return deny("cannot get subresource");
        }
        self.authorize_related(resource, is_related)
    }

    fn authorize_related(&self, resource: &Resource<'_>, is_related: impl FnOnce() -> bool) -> Verdict {
        if resource.name.is_empty() {
            return deny("No Object name found");
        }
        is_related().ok_or_else(|| format!("no relationship found between node '{}' and this object", self.node.name))
    }

    fn authorize_token(&self, verb: &str, resource: &Resource<'_>) -> Verdict {
        if verb != "create" || resource.name.is_empty() {
            return deny("can only create tokens for individual service accounts");
        }
        if resource.subresource != "token" {
            return deny("can only create token subresource of serviceaccount");
        }
        self.authorize_related(resource, || self.runs_as(resource.namespace, &resource.name))
    }

    fn runs_as(&self, namespace: &str, account: &str) -> bool {
        self.any_pod_uses(namespace, account, |used| used.account == Some(account))
    }

    fn authorize_lease(&self, verb: &str, resource: &Resource<'_>) -> Verdict {
        if !["get", "create", "update", "patch", "delete"].contains(&verb) {
            return deny("can only get, create, update, patch, or delete a node lease");
        }
        if resource.namespace != NODE_LEASE_NAMESPACE {
            return Err(format!("can only access leases in the {NODE_LEASE_NAMESPACE:?} system namespace"));
        }
        // NodeRestriction admission checks the name on create.
        let why = "can only access node lease with the same name as the requesting node";
        allow_if(verb == "create" || resource.name == self.node.name, why)
    }

    fn authorize_csi_node(&self, verb: &str, resource: &Resource<'_>) -> Verdict {
        if !["get", "create", "update", "patch", "delete"].contains(&verb) {
            return deny("can only get, create, update, patch, or delete a CSINode");
        }
        if !resource.subresource.is_empty() {
            return deny("cannot authorize CSINode subresources");
        }
        let why = "can only access CSINode with the same name as the requesting node";
        allow_if(verb == "create" || resource.name == self.node.name, why)
    }

    fn authorize_resource_slice(&self, verb: &str, resource: &Resource<'_>) -> Verdict {
        if !resource.subresource.is_empty() {
            return deny("cannot authorize ResourceSlice subresources");
        }
        match verb {
            // NodeRestriction admission checks `spec.nodeName`.
            "create" => Ok(()),
            "get" | "update" | "patch" | "delete" => {
                self.authorize_related(resource, || self.is_of_this_node("resourceslices", &resource.name))
            }
            "watch" | "list" | "deletecollection" => {
                let why = "can only list/watch/deletecollection resourceslices with nodeName field selector";
                allow_if(resource.node.as_deref() == Some(self.node.name), why)
            }
            _ => deny(
                "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, delete, deletecollection",
            ),
        }
    }

    /// Besides reading the volumes that its pods use, a node may read the local-path volumes that it hosts, and patch
    /// them to record their state and remove their finalizer.
    fn authorize_volume(&self, verb: &str, resource: &Resource<'_>) -> Verdict {
        match verb {
            "list" | "watch" if resource.node.as_deref() == Some(self.node.name) => Ok(()),
            "patch" if resource.subresource.is_empty() => {
                self.authorize_related(resource, || self.hosts_volume(&resource.name))
            }
            _ => self.authorize_get(verb, resource, || {
                self.uses_volume(&resource.name) || self.hosts_volume(&resource.name)
            }),
        }
    }

    fn hosts_volume(&self, volume: &str) -> bool {
        let volume = self.find("persistentvolumes", None, volume);
        let with_copy = format!("{}{}", corten_api::replication::LABEL_PREFIX, self.node.name);
        volume.is_some_and(|volume| {
            let labels = &volume["metadata"]["labels"];
            labels[VOLUME_NODE_LABEL] == *self.node.name || labels[&with_copy].is_string()
        })
    }

    fn authorize_node(&self, verb: &str, resource: &Resource<'_>) -> Verdict {
        let node_name = self.node.name;
        match (resource.subresource, verb) {
            // NodeRestriction admission limits these to the node's own object.
            ("", "create" | "update" | "patch") | ("status", "update" | "patch") => Ok(()),
            ("", "get" | "list" | "watch") => match &*resource.name {
                name if name == node_name => Ok(()),
                "" => Err(format!("node '{node_name}' cannot read all nodes, only its own Node object")),
                other => Err(format!("node '{node_name}' cannot read '{other}', only its own Node object")),
            },
            _ => deny(""),
        }
    }

    fn authorize_pod(&self, verb: &str, resource: &Resource<'_>) -> Verdict {
        let is_on_node = || self.has_pod(resource.namespace, &resource.name);
        match (resource.subresource, verb) {
            // NodeRestriction admission limits which pods these apply to.
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => Ok(()),
            ("", "get") => self.authorize_related(resource, is_on_node),
            ("", "list" | "watch") if resource.node.as_deref() == Some(self.node.name) => Ok(()),
            ("", "list" | "watch") if !resource.name.is_empty() => self.authorize_related(resource, is_on_node),
            ("", "list" | "watch") | ("log", "get") if self.has_docker_view_of(resource.namespace) => Ok(()),
            ("", "list" | "watch") => deny("can only list/watch pods with spec.nodeName field selector"),
            _ => deny(""),
        }
    }

    /// Returns whether the node runs a pod whose Docker socket shows the services of this namespace.
    fn has_docker_view_of(&self, namespace: &str) -> bool {
        let labels = |name: &str| {
            let mut namespace = self.find("namespaces", None, name).unwrap_or_default();
            serde_json::from_value(namespace["metadata"]["labels"].take()).unwrap_or_default()
        };
        let snapshot = self.store.snapshot();
        let mut pods = self.candidate_pods(&snapshot, None, |text| text.contains("dockerView"));
        !namespace.is_empty()
            && pods.any(|pod| {
                let home = pod["metadata"]["namespace"].as_str().unwrap_or_default();
                References::authorized_by(&pod).docker_view
                    && (home == namespace || networks::is_any_shared(&labels(home), &labels(namespace)))
            })
    }

    /// Returns whether the named pod is bound to the node.
    fn has_pod(&self, namespace: &str, name: &str) -> bool {
        let key = storage::key("pods", Some(namespace), name);
        self.pods.read(|pods| pods.node_of(&key) == Some(self.node.name))
    }

    /// Returns whether any pod on the node satisfies `uses`. Only pods whose raw JSON contains `name` are decoded.
    fn any_pod_uses(&self, namespace: &str, name: &str, uses: impl Fn(&References<'_>) -> bool) -> bool {
        let snapshot = self.store.snapshot();
        self.candidate_pods(&snapshot, Some(namespace), |text| text.contains(name))
            .any(|pod| uses(&References::authorized_by(&pod)))
    }

    /// Decodes the node's pods whose raw JSON passes `prefilter`.
    fn candidate_pods(
        &self,
        snapshot: &Snapshot,
        namespace: Option<&str>,
        prefilter: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = Value> {
        let prefix = storage::prefix("pods", namespace);
        let keys = self.pods.read(|pods| pods.keys_on_node(self.node.name, &prefix));
        keys.into_iter().filter_map(move |key| {
            let text = std::str::from_utf8(&snapshot.get(&key)?.value).ok()?;
            if prefilter(text) { serde_json::from_str(text).ok() } else { None }
        })
    }

    fn uses_secret(&self, namespace: &str, name: &str) -> bool {
        self.any_pod_uses(namespace, name, |used| used.secrets.contains(name))
            || self.volumes().any(|volume| references::volume_uses_secret(&volume, namespace, name))
    }

    fn uses_claim(&self, namespace: &str, name: &str) -> bool {
        let snapshot = self.store.snapshot();
        // An ephemeral volume's PVC is named `<pod>-<volume>`, which does not appear in the pod's JSON.
        let mut pods =
            self.candidate_pods(&snapshot, Some(namespace), |text| text.contains(name) || has_ephemeral_volumes(text));
        pods.any(|pod| References::authorized_by(&pod).claims.contains(name))
    }

    fn uses_volume(&self, name: &str) -> bool {
        let Some(volume) = self.find("persistentvolumes", None, name) else { return false };
        let claim = &volume["spec"]["claimRef"];
        let claim_field = |field: &str| claim[field].as_str().filter(|text| !text.is_empty());
        claim_field("namespace")
            .zip(claim_field("name"))
            .is_some_and(|(namespace, name)| self.uses_claim(namespace, name))
    }

    /// Returns the PersistentVolumes that the node's pods use through PVCs. A PVC can name any volume, so only volumes
    /// whose `claimRef` points back to it count.
    fn volumes(&self) -> impl Iterator<Item = Value> {
        let snapshot = self.store.snapshot();
        let pods: Vec<Value> = self
            .candidate_pods(&snapshot, None, |text| {
                text.contains("\"persistentVolumeClaim\":{") || has_ephemeral_volumes(text)
            })
            .collect();
        let mut volumes = Vec::new();
        for pod in &pods {
            let namespace = pod["metadata"]["namespace"].as_str();
            for name in References::authorized_by(pod).claims {
                let claim = self.find("persistentvolumeclaims", namespace, &name);
                let volume = claim.as_ref().and_then(|claim| claim["spec"]["volumeName"].as_str());
                let volume = volume.and_then(|volume| self.find("persistentvolumes", None, volume));
                volumes.extend(volume.filter(|volume| {
                    let bound = &volume["spec"]["claimRef"];
                    bound["namespace"].as_str() == namespace && bound["name"] == *name
                }));
            }
        }
        volumes.into_iter()
    }

    /// Returns whether a cluster-scoped object's `spec.nodeName` is this node.
    fn is_of_this_node(&self, storage: &str, name: &str) -> bool {
        self.find(storage, None, name).is_some_and(|object| object["spec"]["nodeName"] == *self.node.name)
    }

    /// Looks up a stored object. An undecodable one is treated as absent and grants no access.
    fn find(&self, storage: &str, namespace: Option<&str>, name: &str) -> Option<Value> {
        let snapshot = self.store.snapshot();
        storage::find(&snapshot, storage, namespace, name).ok().flatten()
    }
}

fn has_ephemeral_volumes(pod: &str) -> bool {
    pod.contains("\"ephemeral\":{")
}
