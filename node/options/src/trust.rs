//! A worker's part in a rotation of the CA.

use anyhow::Context;
use corten_admin_api::ca_rotation::{NodeTrust, STAGE_ANNOTATION};
use corten_api::api::core::v1::Node;
use corten_base::blocking;
use corten_client::Api;
use corten_config::Configuration;
use corten_join::Worker;
use corten_pki::{ClusterCa, NodePki};
use kube::api::{Patch, PatchParams};
use serde_json::json;

/// Saves what the worker lacks, or reports that it lacks nothing. Returns whether the process must restart.
pub(crate) async fn follow(trust: &NodeTrust, worker: &Worker, config: &Configuration) -> anyhow::Result<bool> {
    let trusted = ClusterCa::parse_bundle(trust.authorities.clone())?;
    let dir = config.paths().pki_dir();
    let is_renewed =
        trust.must_renew && worker.renew_under(&trusted, &dir, config.node().ip, config.node().second_ip).await?;
    if is_renewed || trusted != *worker.pki().ca() {
        blocking(move || NodePki::save_trust(&dir, &trusted)).await??;
        return Ok(true);
    }
    let patch = Patch::Merge(json!({"metadata": {"annotations": {STAGE_ANNOTATION: trust.report}}}));
    let nodes = Api::<Node>::all(worker.client());
    nodes.patch(&config.node().name, &PatchParams::default(), &patch).await.context("cannot update the Node")?;
    Ok(false)
}
