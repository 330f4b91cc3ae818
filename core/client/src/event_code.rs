//! The codes that Corten's components add to events, so that a program need not read their messages.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// What an event's reason leaves open. The reasons are those of Kubernetes, which other software matches.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "code", rename_all_fields = "camelCase")]
pub enum EventCode {
    /// A volume's directory or image is no longer on its node.
    VolumeDataMissing {
        /// Where it should be.
        path: PathBuf,
    },
    /// A volume holds more than its claim is for.
    VolumeOverClaim {
        /// The size of its data.
        used_bytes: u64,
    },
    /// A node cannot create or expand a volume.
    VolumeFailedOnNode,
    /// The snapshot or claim from which a volume is to be created cannot be used.
    DataSourceUnavailable,
}

impl EventCode {
    /// The annotation of an event that has its code in JSON.
    pub const ANNOTATION: &str = "corten.dev/code";

    /// Returns the annotations of an event with this code.
    #[must_use]
    pub fn annotations(&self) -> Option<std::collections::BTreeMap<String, String>> {
        Some([(Self::ANNOTATION.to_owned(), serde_json::to_string(self).ok()?)].into())
    }
}
