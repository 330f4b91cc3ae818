//! The document of [`crate::routes::JOBS`], which is a list of [`JobStatus`].

use corten_base::Timestamp;
use serde::{Deserialize, Serialize};

/// A background job of one Corten process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JobStatus {
    /// Its name, which is also in its log lines.
    pub name: String,
    /// Its current state.
    pub state: JobState,
    /// The end of its last successful pass.
    pub last_success: Option<Timestamp>,
    /// Its last failed pass, even if later ones have succeeded.
    pub last_failure: Option<JobFailure>,
}

/// The current state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    /// It runs on the leader, and this server is not the leader.
    Standby,
    /// A pass is in progress. Some jobs have one that never ends.
    Running,
    /// It waits for a change or for its next time.
    Waiting,
    /// Its last pass has failed.
    Retrying,
    /// A state of a later release.
    #[serde(other)]
    Unknown,
}

/// A failed pass.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobFailure {
    /// Its end.
    pub time: Timestamp,
    /// Its error, with the causes.
    pub error: String,
}
