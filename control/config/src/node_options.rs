//! The part of the cluster's configuration that servers send to workers.

use corten_admin_api::ca_rotation::NodeTrust;
use serde::{Deserialize, Serialize};

use crate::cluster::Document;
use crate::configuration::Configuration;
use crate::network::NetworkDocument;
use crate::options::Workers;

/// A document of [`corten_admin_api::routes::NODE_CONFIG`].
#[derive(Serialize, Deserialize)]
pub struct NodeOptions {
    /// The options of the pod network.
    pub network: NetworkDocument,
    /// The other options. It has none that only servers use.
    pub document: Option<Document>,
    /// Absent if the CA was never rotated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust: Option<NodeTrust>,
}

impl NodeOptions {
    /// Selects them from a server's configuration.
    #[must_use]
    pub fn of(server: &Configuration, trust: Option<NodeTrust>) -> Self {
        let document = server.cache.document.as_ref().map(|all| {
            let mut part = all.select(|policy| policy.workers == Workers::Default);
            part.unsettled.clear();
            part
        });
        Self { network: (*server.network()).into(), document: document.filter(|part| !part.entries.is_empty()), trust }
    }
}
