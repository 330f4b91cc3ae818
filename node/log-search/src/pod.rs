//! The pods whose logs are searched.

use std::collections::BTreeMap;
use std::path::PathBuf;

use corten_log_query::Origin;
use serde::{Deserialize, Serialize};

/// The pod metadata that a search needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodInfo {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// UID. A static pod has the same one each time that it is created.
    pub uid: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// When it was created.
    pub origin: Origin,
}

impl PodInfo {
    pub(crate) fn memory(&self) -> usize {
        1024 + self.labels.iter().map(|(key, value)| 48 + key.len() + value.len()).sum::<usize>()
    }
}

/// A pod at one moment.
#[derive(Clone)]
pub(crate) struct Pod {
    /// Unique in the catalog.
    pub(crate) id: u64,
    pub(crate) info: PodInfo,
    /// Has a subdirectory per container; `None` once the pod is deleted.
    pub(crate) live_dir: Option<PathBuf>,
    pub(crate) archive_dir: PathBuf,
    /// The number of attempts that have exited, by container.
    pub(crate) exited: BTreeMap<String, u32>,
}

impl Pod {
    /// Whether nothing more will be written to a log.
    pub(crate) fn has_exited(&self, container: &str, attempt: u32) -> bool {
        self.live_dir.is_none() || self.exited.get(container).is_some_and(|count| attempt < *count)
    }
}
