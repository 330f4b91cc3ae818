//! NodeRestriction: limits a node to modifying its own objects, and only the fields that a kubelet manages.
//!
//! `authz::node` decides which objects a node may access at all.
//!
//! Behaviour and wording: plugin/pkg/admission/noderestriction of Kubernetes v1.36.

mod nodes;
mod pods;
mod tokens;

use corten_api::status::Status;
use corten_kinds::Subresource;
use serde_json::Value;

use super::{AdmissionOperation, Attempt, is, list};
use crate::authz::{KEEPER_LABEL, Node};

/// Finalizer that holds a local-path volume until its node has removed the directory.
const FOLDER: &str = "corten.dev/local-path";
const LEASES: &str = "kube-node-lease";

/// Rejects writes that a node may not make. Requests from other users pass.
pub(super) fn check(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let Some(node) = Node::of(write.user) else { return Ok(()) };
    let own = Own { write, node: node.name, new: new.unwrap_or(&Value::Null) };
    if node.name.is_empty() {
        return own.refuse(format!("could not determine node from user {:?}", node.user));
    }
    let of = |group: &str, kind: &str| is(write.names(), group, kind);
    match (write.operation, write.subresource) {
        (AdmissionOperation::Connect, _) => Ok(()),
        _ if of("", "Pod") => pods::check(&own),
        _ if of("", "Node") => nodes::check(&own),
        _ if of("", "PersistentVolumeClaim") => own.claim(),
        _ if of("", "PersistentVolume") => own.volume(),
        (AdmissionOperation::Create, Some(_)) if of("", "ServiceAccount") => tokens::check(&own),
        _ if of("coordination.k8s.io", "Lease") => own.lease(),
        _ if of("storage.k8s.io", "CSINode") => {
            own.named("can only access CSINode with the same name as the requesting node")
        }
        (AdmissionOperation::Create, None) if of("resource.k8s.io", "ResourceSlice") => own.slice(),
        _ => Ok(()),
    }
}

/// An admission request made by a node.
struct Own<'a> {
    write: &'a Attempt<'a>,
    node: &'a str,
    /// The new or posted object; null for deletions and connections.
    new: &'a Value,
}

impl Own<'_> {
    fn old(&self) -> &Value {
        self.write.old.unwrap_or(&Value::Null)
    }

    fn refuse(&self, why: impl AsRef<str>) -> Result<(), Status> {
        Err(Status::forbidden(self.write.kind.names(), self.write.name, why.as_ref()))
    }

    fn demand(&self, good: bool, why: impl AsRef<str>) -> Result<(), Status> {
        if good { Ok(()) } else { self.refuse(why) }
    }

    fn named(&self, why: &str) -> Result<(), Status> {
        self.demand(self.write.name == self.node, why)
    }

    fn lease(&self) -> Result<(), Status> {
        let why = format!("can only access leases in the {LEASES:?} system namespace");
        self.demand(self.write.namespace == Some(LEASES), why)?;
        self.named("can only access node lease with the same name as the requesting node")
    }

    fn slice(&self) -> Result<(), Status> {
        let why = "can only create ResourceSlice with the same NodeName as the requesting node";
        self.demand(self.new["spec"]["nodeName"] == *self.node, why)
    }

    /// A node may only remove the local-path finalizer, and only from a volume that it hosts.
    fn volume(&self) -> Result<(), Status> {
        let (old, new) = (self.old(), self.new);
        let node = self.node;
        let is_kept = old["metadata"]["labels"][KEEPER_LABEL] == *node;
        self.demand(is_kept, format!("node {node:?} does not host this volume"))?;
        let rest = |volume: &Value| {
            let mut volume = volume.clone();
            let finalizers = volume["metadata"].as_object_mut().and_then(|own| own.shift_remove("finalizers"));
            let mut finalizers = finalizers.unwrap_or_default().as_array().cloned().unwrap_or_default();
            finalizers.retain(|finalizer| finalizer != FOLDER);
            (volume, finalizers)
        };
        let held = list(&new["metadata"], "finalizers").iter().any(|finalizer| finalizer == FOLDER);
        let why = format!("node {node:?} may only remove the volume's finalizer {FOLDER:?}");
        self.demand(!held && rest(old) == rest(new), why)
    }

    /// A node may update only the capacity, conditions and allocated resources in a PVC's status.
    fn claim(&self) -> Result<(), Status> {
        self.demand(self.write.subresource == Some(Subresource::Status), "may only update PVC status")?;
        let rest = |claim: &Value| {
            let mut claim = claim.clone();
            if let Some(status) = claim["status"].as_object_mut() {
                for field in ["capacity", "conditions", "allocatedResources", "allocatedResourceStatuses"] {
                    status.shift_remove(field);
                }
            }
            claim
        };
        let why = format!(
            "node {:?} is not allowed to update fields other than status.capacity and status.conditions",
            self.node
        );
        self.demand(rest(self.old()) == rest(self.new), why)
    }
}
