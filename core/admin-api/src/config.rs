//! The documents of [`crate::routes::CONFIG`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::files::Files;

/// The scope of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Scope {
    /// The whole cluster. Its value is in the store.
    Cluster,
    /// One machine.
    Node,
    /// One command.
    Invocation,
}

/// How a new value takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Change {
    /// Without a restart.
    Live,
    /// When the process restarts. Containers keep running.
    Restart,
    /// Never: the value is chosen when the cluster is created. A list can gain an item, at a restart.
    Fixed,
}

impl Scope {
    /// Returns its name in tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Node => "node",
            Self::Invocation => "invocation",
        }
    }
}

impl Change {
    /// Returns its name in tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Restart => "restart",
            Self::Fixed => "fixed",
        }
    }
}

/// The response to GET and to POST.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The node that responded. The options with node scope are its own.
    pub node: String,
    /// The lowest version of the servers; `None` on a worker.
    pub cluster_version: Option<u32>,
    /// The revision at which the cluster options last changed.
    pub revision: u64,
    /// Sorted by key.
    pub options: Vec<OptionValue>,
    /// The progress of the last change; empty on a worker.
    pub servers: Vec<ServerProgress>,
}

/// An option and its value.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OptionValue {
    /// The name of its flag.
    pub key: String,
    /// In the syntax of the flag. For a file in the store, the name of its Secret.
    pub value: Option<String>,
    /// The cluster, one node or one invocation.
    pub scope: Scope,
    /// How a new value takes effect.
    pub change: Change,
    /// Where the value came from.
    pub source: String,
    /// A description of the default, if that applies and is not a fixed value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_rule: Option<String>,
    /// Whether a new value is the content of a file.
    pub takes_file: bool,
    /// Whether it takes several values.
    pub is_list: bool,
}

/// Whether a server runs with the cluster options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerProgress {
    /// Name of its node.
    pub name: String,
    /// Its state.
    pub state: ServerState,
    /// The cause of [`ServerState::Failed`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// See [`ServerProgress`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ServerState {
    /// It runs with them.
    Current,
    /// It restarts, or waits for its turn.
    Updating,
    /// It cannot use them, and keeps its previous options.
    Failed,
    /// It takes them when it returns.
    Unreachable,
    /// Its release has no cluster options.
    NotUpgraded,
}

/// The value of a cluster option.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Value {
    /// In the syntax of the flag. A line break also separates the items of a list.
    Text(String),
    /// The content of a file.
    File(Files),
}

/// The body of a POST: new values by key, and `null` for the default. All of them apply, or none.
pub type Changes = BTreeMap<String, Option<Value>>;

/// An admission plugin that is off by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionalPlugin {
    /// Rejects new `externalIPs` of Services.
    DenyServiceExternalIps,
}

impl std::str::FromStr for OptionalPlugin {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        match name {
            "DenyServiceExternalIPs" => Ok(Self::DenyServiceExternalIps),
            _ => Err("expected DenyServiceExternalIPs; NodeRestriction and the default plugins are always enabled"),
        }
    }
}
