//! The documents of [`USERS`](crate::routes::USERS) and [`REMOVE_NODE`](crate::routes::REMOVE_NODE).

use corten_base::Timestamp;
use serde::{Deserialize, Serialize};

/// A change to a user.
#[derive(Debug, Serialize, Deserialize)]
pub struct Change {
    /// The user's name.
    pub name: String,
    /// The operation.
    pub action: Action,
}

/// An operation on a user.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Action {
    /// Creates it.
    Add {
        /// Its roles. The first namespace is that of the kubeconfig's context.
        grants: Vec<Grant>,
        /// Its credential.
        kubeconfig: KubeconfigRequest,
    },
    /// Issues another credential.
    Renew {
        /// That credential.
        kubeconfig: KubeconfigRequest,
        /// Whether the earlier ones end.
        revoke_old: bool,
    },
    /// Ends all its credentials.
    Revoke {
        /// Accepts a name that the cluster does not know.
        force: bool,
    },
    /// Accepts its ID tokens again.
    Unblock,
}

/// A role of a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    /// `None` for the whole cluster.
    pub namespace: Option<String>,
    /// The role's name.
    pub role: String,
}

/// The settings of a new kubeconfig.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KubeconfigRequest {
    /// The URL of the API server.
    pub server: String,
    /// The lifetime of its token.
    pub ttl_seconds: u64,
}

/// The removal of a worker.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeRemoval {
    /// The node's name.
    pub name: String,
    /// Accepts a name without a Node.
    pub force: bool,
    /// Leaves the join tokens valid.
    pub keep_tokens: bool,
}

/// The result of a [`Change`] or a [`NodeRemoval`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// The new credential.
    pub kubeconfig: Option<String>,
    /// The effects, as sentences.
    pub notes: Vec<String>,
    /// The remaining risks.
    pub warnings: Vec<String>,
    /// The steps that did not complete.
    pub errors: Vec<String>,
}

/// An entry of the list of users.
#[derive(Debug, Serialize, Deserialize)]
pub struct User {
    /// Its name.
    pub name: String,
    /// `active`, `expiring`, `expired`, `revoked`, or `unblocked`.
    pub status: String,
    /// The end of its last token that is not revoked.
    pub expires: Option<Timestamp>,
    /// The time of its latest revocation.
    pub revoked: Option<Timestamp>,
    /// The roles that are bound to its name.
    pub grants: Vec<Grant>,
}
