//! How an option behaves: its scope, how it changes, and who remembers it.

use corten_admin_api::config::{Change, Scope};
use corten_store::cluster_version;

/// The behaviour of an option.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// The cluster, one node or one invocation.
    pub scope: Scope,
    /// How a new value takes effect.
    pub change: Change,
    /// Whether its flag still applies at the next start.
    pub retention: Retention,
    /// Its effect on a worker.
    pub workers: Workers,
    /// Whether a server that joins or is restored starts with the value of the server that it came from. For a cluster
    /// option, that matters only until the servers have agreed on a value.
    pub is_inherited: bool,
    /// Whether the configuration file has a key for it.
    pub has_key: bool,
    /// Whether a copy of its file stays out of the data directory, where it would defeat encryption at rest.
    pub is_volatile: bool,
    /// Whether its text is a credential, which the cluster keeps in a Secret and never shows.
    pub is_secret: bool,
    /// The cluster version from which every server knows it.
    pub cluster_version: u32,
}

/// The handling of a flag that the next start omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// It still applies.
    Saved,
    /// It is dropped, with a warning.
    Dropped,
    /// It is dropped without a warning.
    DroppedSilently,
    /// It was never recorded.
    Unrecorded,
}

/// The effect of an option on a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workers {
    /// Each has its own value.
    Own,
    /// It is an error.
    Refused,
    /// They use the cluster's value.
    Follow,
    /// They use the cluster's value unless they have their own.
    Default,
}

/// An option of each node.
pub(super) const NODE: Policy = Policy {
    scope: Scope::Node,
    change: Change::Restart,
    retention: Retention::Saved,
    workers: Workers::Own,
    is_inherited: false,
    has_key: true,
    is_volatile: false,
    is_secret: false,
    cluster_version: cluster_version::FIRST,
};
/// An option of each server.
pub(super) const SERVER: Policy = Policy { workers: Workers::Refused, ..NODE };
/// A cluster option that only servers use.
pub(super) const CLUSTER: Policy = Policy { scope: Scope::Cluster, ..SERVER };
/// A cluster option of the pod network, which every node uses.
pub(super) const NETWORK: Policy = Policy { workers: Workers::Follow, ..CLUSTER };
/// An option of the command itself.
pub(super) const INVOCATION: Policy = Policy { scope: Scope::Invocation, ..NODE.unrecorded() };

impl Policy {
    /// Whether its flag applies to later starts too.
    #[must_use]
    pub fn is_saved(self) -> bool {
        self.retention == Retention::Saved
    }

    /// Whether its value is in the store.
    #[must_use]
    pub fn is_cluster(self) -> bool {
        self.scope == Scope::Cluster
    }

    /// Whether only a server can set it.
    #[must_use]
    pub fn is_for_servers(self) -> bool {
        matches!(self.workers, Workers::Refused | Workers::Follow)
    }

    pub(super) const fn live(self) -> Self {
        Self { change: Change::Live, ..self }
    }

    pub(super) const fn fixed(self) -> Self {
        Self { change: Change::Fixed, ..self.dropped_silently() }
    }

    pub(super) const fn for_one_start(self) -> Self {
        Self { retention: Retention::Dropped, ..self }
    }

    pub(super) const fn dropped_silently(self) -> Self {
        Self { retention: Retention::DroppedSilently, ..self }
    }

    pub(super) const fn unrecorded(self) -> Self {
        Self { retention: Retention::Unrecorded, ..self }
    }

    pub(super) const fn default_of_workers(self) -> Self {
        Self { workers: Workers::Default, ..self }
    }

    pub(super) const fn inherited(self) -> Self {
        Self { is_inherited: true, ..self }
    }

    pub(super) const fn command_line_only(self) -> Self {
        Self { has_key: false, ..self }
    }

    pub(super) const fn secret(self) -> Self {
        Self { is_secret: true, ..self }
    }

    pub(super) const fn since(self, cluster_version: u32) -> Self {
        Self { cluster_version, ..self }
    }

    pub(super) const fn volatile(self) -> Self {
        Self { is_volatile: true, ..self }
    }
}
