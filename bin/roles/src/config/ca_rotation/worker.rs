//! A worker's part in a rotation.

use anyhow::Context;
use corten_admin_api::ca_rotation::Stage;
use corten_api::api::core::v1::Node;
use corten_base::blocking;
use corten_client::Api;
use corten_config::Configuration;
use corten_join::Worker;
use corten_pki::{ClusterCa, NodePki, Rotation};
use corten_store::StoreError;
use kube::api::{Patch, PatchParams};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::record::Record;
use crate::config::servers::Servers;

/// The annotation in which a worker reports the stage that it runs with.
pub(super) const STAGE_ANNOTATION: &str = "corten.dev/ca-rotation";

/// The state that a stage requires of the workers.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::config) struct NodeTrust {
    /// The CAs to trust. Their order changes in [`Stage::Renew`], so that a restart replaces the pods' tokens.
    authorities: String,
    /// Whether the worker needs certificates of the first one.
    must_renew: bool,
    /// The value of [`STAGE_ANNOTATION`].
    pub(super) report: String,
}

impl NodeTrust {
    /// Returns `None` if the CA was never rotated. A stale record would make a worker trust a retired CA again.
    pub(in crate::config) async fn read(servers: &Servers) -> Result<Option<Self>, StoreError> {
        if Record::read(&servers.store.snapshot()).0.is_none() {
            return Ok(None);
        }
        let (record, _) = Record::read(&servers.store.read().await?);
        let own = servers.pki.rotation().map(Rotation::position);
        Ok(record.filter(|record| Some(record.server_keys()) >= own).as_ref().map(Self::of))
    }

    pub(super) fn of(record: &Record) -> Self {
        let stage = match record.position.stage {
            Stage::Trust | Stage::Issue => Stage::Trust,
            Stage::Renew => Stage::Renew,
            Stage::Retire | Stage::Done => Stage::Retire,
        };
        let mut authorities = [record.new_ca.as_str(), record.old_ca.as_deref().unwrap_or_default()];
        if stage == Stage::Trust {
            authorities.reverse();
        }
        Self {
            authorities: authorities.concat(),
            must_renew: stage != Stage::Trust,
            report: format!("{}/{stage}", record.position.rotation),
        }
    }

    /// Saves what the worker lacks, or reports that it lacks nothing. Returns whether the process must restart.
    pub(in crate::config) async fn follow(&self, worker: &Worker, config: &Configuration) -> anyhow::Result<bool> {
        let trusted = ClusterCa::parse_bundle(self.authorities.clone())?;
        let dir = config.paths().pki_dir();
        let is_renewed =
            self.must_renew && worker.renew_under(&trusted, &dir, config.node().ip, config.node().second_ip).await?;
        if is_renewed || trusted != *worker.pki().ca() {
            blocking(move || NodePki::save_trust(&dir, &trusted)).await??;
            return Ok(true);
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": {STAGE_ANNOTATION: self.report}}}));
        let nodes = Api::<Node>::all(worker.client());
        nodes.patch(&config.node().name, &PatchParams::default(), &patch).await.context("cannot update the Node")?;
        Ok(false)
    }
}
