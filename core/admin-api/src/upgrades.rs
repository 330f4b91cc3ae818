//! The documents of [`crate::routes::UPGRADE`] and [`crate::routes::NODE_MAINTENANCE`].

use std::fmt;

use corten_base::Timestamp;
use corten_release::{Artifact, Signed};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::reboots::Order;

/// The subpath of both routes for the files of a release, followed by a file's SHA-256. PUT with `?offset=` uploads a
/// part, and nodes use GET.
pub const FILES: &str = "files";
/// The size of an uploaded part.
pub const PART_BYTES: usize = 2 << 20;

/// The body of a POST. The response is the [`Progress`] afterwards.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "camelCase")]
pub enum Request {
    /// Asks every node to check a release. It replaces the last proposal.
    Propose {
        /// The release.
        release: Signed,
    },
    /// Drops a proposal and its uploaded files.
    Withdraw {
        /// [`Proposal::id`].
        proposal: u64,
    },
    /// Saves a snapshot, and starts the upgrade or repeats a stopped one.
    Start {
        /// [`Proposal::id`].
        proposal: u64,
        /// Whether to ignore [`Proposal::faults`].
        force: bool,
    },
    /// Returns the nodes to their installed binaries.
    Rollback,
    /// Makes the release the installed one.
    Finalize,
}

/// The state of the cluster's upgrade.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The cluster version.
    pub cluster_version: u32,
    /// The release that the nodes are checking.
    pub proposal: Option<Proposal>,
    /// The latest upgrade.
    pub upgrade: Option<Upgrade>,
}

/// The result of the checks of a release.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Proposal {
    /// Its number.
    pub id: u64,
    /// The nodes that have accepted it, in the order of their restarts, with their versions.
    pub accepted: Vec<(String, String)>,
    /// The nodes that have not responded yet.
    pub waiting: Vec<String>,
    /// The nodes that are offline, and would catch up.
    pub offline: Vec<String>,
    /// The failed checks, which `force` does not override.
    pub refusals: Vec<String>,
    /// The health problems of the cluster.
    pub faults: Vec<String>,
    /// The files that the nodes need.
    pub files: Vec<Artifact>,
}

/// An upgrade.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    /// The version and the commit of its release.
    pub release: String,
    /// Its state. Offline nodes do not count.
    pub state: State,
    /// Why it has stopped, or what it waits for.
    pub cause: Option<String>,
    /// Its start.
    pub started: Timestamp,
    /// The user who started it.
    pub user: String,
    /// The location of the snapshot from before it.
    pub snapshot: String,
    /// The nodes, in the order of their restarts.
    pub nodes: Vec<NodeProgress>,
}

/// The state of an [`Upgrade`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// The nodes get the release, and restart with it.
    Upgrading,
    /// They run it, and can still return.
    Upgraded,
    /// They install it.
    Finalizing,
    /// They have installed it.
    Finalized,
    /// They return to their installed binaries.
    RollingBack,
    /// They have returned.
    RolledBack,
    /// A node has failed.
    Stopped,
}

/// A node in an [`Upgrade`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeProgress {
    /// Its name.
    pub name: String,
    /// Whether it is a server.
    pub is_server: bool,
    /// Whether the upgrade continues without it for now.
    pub is_offline: bool,
    /// Its last report.
    #[serde(flatten)]
    pub report: NodeReport,
}

/// A node's status report in an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeReport {
    /// Its state.
    pub state: NodeState,
    /// The version that it runs; empty before its first report.
    pub version: String,
    /// Why it has failed, or is still pending.
    pub cause: Option<String>,
}

/// The state of a node in an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum NodeState {
    /// It has not reported yet, or is downloading the release.
    #[default]
    Pending,
    /// It has verified and unpacked the release.
    Staged,
    /// It is the one node that may restart. A server refuses this report unless it is the node's turn.
    Restarting,
    /// It runs the release, and can still return.
    Running,
    /// The release is its installed binary.
    Installed,
    /// It runs its previous binary after a rollback.
    Reverted,
    /// It has given up until the request is repeated.
    Failed,
}

/// A line of the stream that a node follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Instruction {
    /// A proposal that the node has yet to check, with its number.
    pub check: Option<(u64, Signed)>,
    /// The upgrade in progress.
    pub upgrade: Option<Task>,
    /// The node's part in its reboot.
    pub reboot: Option<Order>,
}

/// A node's part in an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Task {
    /// Changes with every request of the user.
    pub attempt: u64,
    /// The release. The node verifies it with its own keys.
    pub release: Signed,
    /// The requested goal.
    pub goal: Goal,
    /// The cluster version when the upgrade started.
    pub cluster_version: u32,
    /// Whether it is the node's turn.
    pub may_restart: bool,
    /// The node's last report in this attempt.
    pub recorded: NodeReport,
}

/// The end that the nodes work towards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Goal {
    /// [`NodeState::Running`].
    Run,
    /// [`NodeState::Installed`].
    Finalize,
    /// [`NodeState::Reverted`].
    Rollback,
}

/// The body of a node's POST.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NodeMessage {
    /// The result of [`Instruction::check`].
    Checked(u64, Check),
    /// The node's state in a [`Task::attempt`].
    Progress(u64, NodeReport),
    /// The node's boot ID, or why it cannot follow [`Instruction::reboot`].
    Reboot(Result<String, String>),
}

/// A node's check of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Check {
    /// The version that it runs.
    pub version: String,
    /// The names of the files that it needs.
    pub files: Vec<String>,
    /// Why it cannot use the release.
    pub refusal: Option<String>,
    /// Its problems that break pods.
    pub fault: Option<String>,
}

impl Task {
    /// Whether the node can only proceed in its turn.
    #[must_use]
    pub fn needs_turn(&self) -> bool {
        self.goal.needs_restart(self.recorded.state)
    }
}

impl Goal {
    /// Whether the next step from this state is a restart.
    #[must_use]
    pub fn needs_restart(self, state: NodeState) -> bool {
        state == NodeState::Restarting
            || state == if self == Self::Rollback { NodeState::Running } else { NodeState::Staged }
    }
}

impl State {
    /// Whether nothing more happens without a request, except on offline nodes.
    #[must_use]
    pub fn is_settled(self) -> bool {
        !matches!(self, Self::Upgrading | Self::Finalizing | Self::RollingBack)
    }
}

impl fmt::Display for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Upgrading => "in progress",
            Self::Upgraded => "not finalized",
            Self::Finalizing => "being finalized",
            Self::Finalized => "finalized",
            Self::RollingBack => "being rolled back",
            Self::RolledBack => "rolled back",
            Self::Stopped => "stopped",
        })
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&format!("{self:?}").to_lowercase())
    }
}
