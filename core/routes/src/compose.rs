//! The settings of a compose service that let a proxy hide the service's updates from clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The pods behind one port of a compose project's Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ComposeService {
    /// The pods that the last stop-first update replaces. The list stays after that update, so only a change of it
    /// means that one begins.
    pub replaced_pods: Vec<String>,
    /// Whether any other pod is ready.
    pub has_successor: bool,
    /// The pods that serve, including terminating ones, grouped by the ReplicaSet of their release.
    pub releases: BTreeMap<String, Vec<SocketAddr>>,
}

impl ComposeService {
    /// Returns the release that an endpoint belongs to.
    #[must_use]
    pub fn release_of(&self, endpoint: SocketAddr) -> Option<&str> {
        self.releases.iter().find(|(_, endpoints)| endpoints.contains(&endpoint)).map(|(name, _)| name.as_str())
    }
}
