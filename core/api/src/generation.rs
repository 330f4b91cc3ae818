//! The generation of a built-in volume's data, which tells the current data of a claim from older copies.
//!
//! A volume has its generation in an annotation, and its node keeps a copy of that object beside the data. After a restore
//! of the store, the nodes' copies show which volumes are outdated.

use std::collections::BTreeMap;

use corten_base::Timestamp;
use serde::{Deserialize, Serialize};

use crate::api::core::v1::{Node, PersistentVolume};
use crate::local_volume::annotation;

/// Annotation of a volume: when a restore or a move put its data in place. The default is its creation.
pub const ANNOTATION: &str = "corten.dev/data-generation";
/// Annotation of a volume that must not be mounted: its [`Hold`].
pub const HOLD_ANNOTATION: &str = "corten.dev/data-hold";
/// Annotation of a node that has data: its [`Inventory`], or [`REQUESTED`].
pub const INVENTORY_ANNOTATION: &str = "corten.dev/data-generations";
/// The value with which a restore replaces each node's inventory.
pub const REQUESTED: &str = "requested";

/// The newest generation that a node has of each claim, by `NAMESPACE/NAME`.
pub type Inventory = BTreeMap<String, Timestamp>;

/// Why a volume is not mounted after a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Hold {
    /// Some nodes have yet to say which data they have.
    Unconfirmed,
    /// This node has newer data of its claim.
    NewerOn(String),
}

impl Hold {
    /// Reads a volume's annotation.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        Self::parse(annotation(&volume.metadata, HOLD_ANNOTATION)?)
    }

    /// Parses the value of that annotation.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// Returns the value of that annotation.
    #[must_use]
    pub fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Describes it, with the remedy.
    #[must_use]
    pub fn describe(&self, claim: &str) -> String {
        match self {
            Self::Unconfirmed => String::from(
                "after the restore, it waits up to five minutes for all nodes, which may have newer data: start or \
                 join them, or delete the Nodes that are gone",
            ),
            Self::NewerOn(node) => {
                format!(
                    "{node} has newer data of the claim: run `corten volume accept {claim} --node {node}` to use that"
                )
            }
        }
    }
}

/// Returns a volume's generation.
#[must_use]
pub fn of(volume: &PersistentVolume) -> Timestamp {
    let annotated = annotation(&volume.metadata, ANNOTATION).and_then(|time| time.parse().ok());
    annotated.or(volume.metadata.creation_timestamp.as_ref().map(|time| time.0)).unwrap_or_default()
}

/// Returns the `NAMESPACE/NAME` of a volume's claim.
#[must_use]
pub fn claim(volume: &PersistentVolume) -> Option<String> {
    let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(format!("{}/{}", reference.namespace.as_ref()?, reference.name.as_ref()?))
}

/// Returns `None` if the node has not reported since a restore.
#[must_use]
pub fn inventory(node: &Node) -> Option<Inventory> {
    match annotation(&node.metadata, INVENTORY_ANNOTATION) {
        Some(REQUESTED) => None,
        text => Some(text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()),
    }
}
