//! The documents of [`crate::routes::CA_ROTATION`].

use std::fmt;

use corten_base::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A stage of a rotation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// All nodes accept both CAs.
    Trust,
    /// The servers sign with the new keys.
    Issue,
    /// Workers, pods and clients get new credentials.
    Renew,
    /// All nodes drop the old keys.
    Retire,
    /// No rotation is in progress.
    #[default]
    Done,
}

impl fmt::Display for Stage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Trust => "trust",
            Self::Issue => "issue",
            Self::Renew => "renew",
            Self::Retire => "retire",
            Self::Done => "done",
        })
    }
}

/// A point in the sequence of a cluster's rotations. Later ones compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Position {
    /// The number of rotations that were started.
    pub rotation: usize,
    /// The stage of the latest.
    pub stage: Stage,
}

/// The state of the latest rotation.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// Its number and stage.
    #[serde(flatten)]
    pub position: Position,
    /// Its start.
    pub started: Option<Timestamp>,
    /// The SHA-256 fingerprint of the newest CA.
    pub fingerprint: String,
    /// The servers, which all receive the new keys.
    pub servers: Vec<String>,
    /// Everything that holds up the next stage.
    pub dependents: Vec<Dependent>,
    /// The options whose credentials would let a former server read the new keys.
    pub exposing_options: Vec<String>,
    /// The pods that used the API during the rotation, and may have the old CA certificate in memory.
    pub pods_to_restart: Vec<String>,
    /// The nodes that have not confirmed the end of a finished rotation.
    pub left_behind: Vec<String>,
    /// The nodes that joined and the certificates that were requested during the rotation.
    pub admitted: Vec<String>,
}

/// Something that is not ready for the next stage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dependent {
    /// Its kind and name, such as `pod shop/web-0`.
    pub name: String,
    /// The evidence.
    pub reason: String,
    /// The action that resolves it.
    pub remedy: String,
    /// Its effect on the rotation.
    pub hold: Hold,
}

/// The way in which a [`Dependent`] holds up a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Hold {
    /// It cannot be left behind.
    Required,
    /// It follows by itself within moments, so a forced rotation waits for it until its timeout.
    Following,
    /// A forced rotation leaves it behind at once.
    Optional,
}

/// The request to enter the next stage. It has no effect while something holds that up.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Advance {
    /// The position that the client saw. From any other, the request has no effect, so it can be repeated.
    pub from: Position,
    /// Whether only [`Hold::Required`] counts.
    pub force: bool,
}

/// The annotation in which a worker reports the stage that it runs with.
pub const STAGE_ANNOTATION: &str = "corten.dev/ca-rotation";

/// The state that a stage requires of the workers.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeTrust {
    /// The CAs to trust. Their order changes in [`Stage::Renew`], so that a restart replaces the pods' tokens.
    pub authorities: String,
    /// Whether the worker needs certificates of the first one.
    pub must_renew: bool,
    /// The value of [`STAGE_ANNOTATION`].
    pub report: String,
}
