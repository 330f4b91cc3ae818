//! NodeRestriction: limits a node to modifying its own objects, and only the fields that a kubelet manages.
//!
//! `authz::node` decides which objects a node may access at all.
//!
//! Behaviour and wording: plugin/pkg/admission/noderestriction of Kubernetes v1.36.

mod nodes;
mod pods;
mod tokens;

use corten_api::local_volume::REPORT_ANNOTATION;
use corten_api::status::Status;
use corten_api::well_known;
use corten_kinds::Subresource;
use serde_json::Value;

use super::{AdmissionOperation, Attempt, list, replicated_volumes};
use crate::authz::{Node, VOLUME_NODE_LABEL};

/// Finalizer that holds a local-path volume until its node has removed the directory.
const LOCAL_PATH_FINALIZER: &str = well_known::LOCAL_PATH;
/// Annotation in which a node records that it has created the directory of a local-path volume.
const LOCAL_PATH_STATE: &str = well_known::LOCAL_PATH_STATE_ANNOTATION;
const NODE_LEASE_NAMESPACE: &str = "kube-node-lease";

/// Rejects writes that a node may not make. Requests from other users pass.
pub(super) fn check(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let Some(node) = Node::from_user(write.user) else { return Ok(()) };
    let request = NodeRequest { write, node: node.name, new: new.unwrap_or(&Value::Null) };
    if node.name.is_empty() {
        return request.deny(format!("could not determine node from user {:?}", node.user));
    }

    match (write.operation, write.subresource) {
        (AdmissionOperation::Connect, _) => Ok(()),
        _ if write.is("", "Pod") => pods::check(&request),
        _ if write.is("", "Node") => nodes::check(&request),
        _ if write.is("", "PersistentVolumeClaim") => request.check_claim(),
        _ if write.is("", "PersistentVolume") => request.check_volume(),
        (AdmissionOperation::Create, Some(_)) if write.is("", "ServiceAccount") => tokens::check(&request),
        _ if write.is("coordination.k8s.io", "Lease") => request.check_lease(),
        _ if write.is("storage.k8s.io", "CSINode") => {
            request.require_node_name("can only access CSINode with the same name as the requesting node")
        }
        (AdmissionOperation::Create, None) if write.is("resource.k8s.io", "ResourceSlice") => {
            request.check_resource_slice()
        }
        _ => Ok(()),
    }
}

/// An admission request made by a node.
struct NodeRequest<'a> {
    write: &'a Attempt<'a>,
    node: &'a str,
    /// The new or posted object; null for deletions.
    new: &'a Value,
}

impl NodeRequest<'_> {
    fn old(&self) -> &Value {
        self.write.old.unwrap_or(&Value::Null)
    }

    fn deny(&self, why: impl AsRef<str>) -> Result<(), Status> {
        Err(Status::forbidden(self.write.kind.names(), self.write.name, why.as_ref()))
    }

    fn require(&self, condition: bool, why: impl AsRef<str>) -> Result<(), Status> {
        if condition { Ok(()) } else { self.deny(why) }
    }

    fn require_node_name(&self, why: &str) -> Result<(), Status> {
        self.require(self.write.name == self.node, why)
    }

    fn check_lease(&self) -> Result<(), Status> {
        let why = format!("can only access leases in the {NODE_LEASE_NAMESPACE:?} system namespace");
        self.require(self.write.namespace == Some(NODE_LEASE_NAMESPACE), why)?;
        self.require_node_name("can only access node lease with the same name as the requesting node")
    }

    fn check_resource_slice(&self) -> Result<(), Status> {
        let why = "can only create ResourceSlice with the same NodeName as the requesting node";
        self.require(self.new["spec"]["nodeName"] == *self.node, why)
    }

    /// A node may only mark the data as created, report on it or remove its finalizer, and only on a volume that it hosts.
    /// One that has a copy of a volume may change the record of its copies.
    fn check_volume(&self) -> Result<(), Status> {
        let (old, new) = (self.old(), self.new);
        let node = self.node;
        let is_hosted = old["metadata"]["labels"][VOLUME_NODE_LABEL] == *node;
        if let Some(record) = replicated_volumes::record(new) {
            let mut recorded = old.clone();
            replicated_volumes::set_record(&mut recorded, Some(&record));
            let before = replicated_volumes::record(old).unwrap_or_default();
            let is_member = |name: &str| before.nodes().any(|other| other == name) || (is_hosted && name == node);
            if *new == recorded && is_member(node) {
                return self.require(record.nodes().all(is_member), format!("node {node:?} may not place a copy"));
            }
        }
        self.require(is_hosted, format!("node {node:?} does not host this volume"))?;
        let mut created = old.clone();
        created["metadata"]["annotations"][LOCAL_PATH_STATE] = "created".into();
        if let Some(report) = new["metadata"]["annotations"].get(REPORT_ANNOTATION) {
            created["metadata"]["annotations"][REPORT_ANNOTATION] = report.clone();
            let mut reported = old.clone();
            reported["metadata"]["annotations"][REPORT_ANNOTATION] = report.clone();
            if *new == reported {
                return Ok(());
            }
        }
        if *new == created {
            return Ok(());
        }
        let protected_fields = |volume: &Value| {
            let mut volume = volume.clone();
            let finalizers =
                volume["metadata"].as_object_mut().and_then(|metadata| metadata.shift_remove("finalizers"));
            let mut finalizers = finalizers.unwrap_or_default().as_array().cloned().unwrap_or_default();
            finalizers.retain(|finalizer| finalizer != LOCAL_PATH_FINALIZER);
            (volume, finalizers)
        };
        let has_finalizer =
            list(&new["metadata"], "finalizers").iter().any(|finalizer| finalizer == LOCAL_PATH_FINALIZER);
        let why = format!("node {node:?} may only remove the volume's finalizer {LOCAL_PATH_FINALIZER:?}");
        self.require(!has_finalizer && protected_fields(old) == protected_fields(new), why)
    }

    /// A node may update only the capacity, conditions and allocated resources in a PVC's status.
    fn check_claim(&self) -> Result<(), Status> {
        self.require(self.write.subresource == Some(Subresource::Status), "may only update PVC status")?;
        let protected_fields = |claim: &Value| {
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
        self.require(protected_fields(self.old()) == protected_fields(self.new), why)
    }
}
