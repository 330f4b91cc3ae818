//! The documents of [`crate::routes::REBOOTS`].

use corten_base::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of a POST. The response is the [`Reboots`] afterwards.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    /// The nodes to reboot; all of them if empty.
    pub nodes: Vec<String>,
    /// The time that each node gets to drain, and again to return.
    pub timeout_seconds: u64,
    /// Whether to reboot a node that is not drained at the timeout.
    pub force: bool,
}

/// The latest series of reboots. DELETE cancels it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Reboots {
    /// The nodes that have returned.
    pub done: Vec<String>,
    /// The node whose turn it is.
    pub current: Option<Turn>,
    /// The nodes that wait.
    pub remaining: Vec<String>,
    /// Why the series has ended early.
    pub failure: Option<String>,
}

/// The reboot of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Turn {
    /// The node.
    pub node: String,
    /// Its step.
    pub step: Step,
    /// The start of the step.
    pub since: Timestamp,
    /// The condition that blocks the step.
    pub waiting_for: Option<String>,
}

/// A step of a [`Turn`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Step {
    /// The cluster must be able to do without the node.
    Waiting,
    /// The node is cordoned, and its pods are evicted.
    Draining,
    /// The node must report another boot ID, and be Ready.
    Rebooting,
}

/// An instruction for the node whose turn it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Order {
    /// Confirm that a reboot is possible.
    Check,
    /// Reboot, if this is still the boot ID.
    End(String),
}

impl Reboots {
    /// Whether a node has its turn or waits for it.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.current.is_some() || !self.remaining.is_empty()
    }
}
