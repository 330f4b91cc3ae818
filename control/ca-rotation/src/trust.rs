//! The trust that a rotation requires of the workers.

use corten_admin_api::ca_rotation::{NodeTrust, Stage};
use corten_pki::Rotation;
use corten_server::ServerContext;
use corten_store::StoreError;

use crate::record::{ROTATION, Record};

/// Returns `None` if the CA was never rotated. A stale record would make a worker trust a retired CA again.
pub async fn node_trust(cx: &ServerContext) -> Result<Option<NodeTrust>, StoreError> {
    if !ROTATION.exists(&cx.store.snapshot()) {
        return Ok(None);
    }
    let (record, own) = (ROTATION.read(&cx.store.read().await?)?, cx.pki.rotation().map(Rotation::position));
    Ok(record.filter(|record| Some(record.server_keys()) >= own).as_ref().map(required))
}

pub(crate) fn required(record: &Record) -> NodeTrust {
    let stage = match record.position.stage {
        Stage::Trust | Stage::Issue => Stage::Trust,
        Stage::Renew => Stage::Renew,
        Stage::Retire | Stage::Done => Stage::Retire,
    };
    let mut authorities = [record.new_ca.as_str(), record.old_ca.as_deref().unwrap_or_default()];
    if stage == Stage::Trust {
        authorities.reverse();
    }
    NodeTrust {
        authorities: authorities.concat(),
        must_renew: stage != Stage::Trust,
        report: format!("{}/{stage}", record.position.rotation),
    }
}
