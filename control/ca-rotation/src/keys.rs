//! Keeps a server's keys and the store's record in line.

use anyhow::{Context, ensure};
use corten_admin_api::ca_rotation::Stage;
use corten_api::bootstrap_token;
use corten_base::blocking;
use corten_pki::{Pki, Rotation};
use corten_server::{SECRETS_PREFIX, ServerContext};
use corten_store::{Op, Snapshot, Store, StoreError, Txn};

use crate::clients::CLIENTS;
use crate::record::{ROTATION, Record};

/// Below etcd's limit of operations in a transaction.
const MAX_DELETES: usize = 50;

/// Fails if the cluster has retired this server's keys. With an external etcd, it would go on accepting them.
pub fn check_keys(store: &Store, pki: &Pki) -> anyhow::Result<()> {
    ensure!(
        ROTATION.read(&store.snapshot())?.is_none_or(|record| required_keys(&record, pki).is_some()),
        "the cluster's CA was rotated without this server: run `corten join URL --server --token TOKEN` with a new token, \
         which keeps the volumes and images"
    );
    Ok(())
}

/// Saves the keys that the stage requires. Returns whether the process must restart.
pub async fn save_keys(cx: &ServerContext) -> anyhow::Result<bool> {
    let Some(record) = ROTATION.read(&cx.store.snapshot())? else { return Ok(false) };
    // The next start fails in `check_keys`.
    let Some(keys) = required_keys(&record, &cx.pki) else { return Ok(true) };
    if Some(&keys) == cx.pki.rotation() {
        return Ok(false);
    }
    let dir = cx.started().paths().pki_dir();
    blocking(move || keys.save(&dir)).await?.context("cannot save the cluster's new keys")?;
    Ok(true)
}

/// Returns `None` if the server neither has the keys nor can get them.
fn required_keys(record: &Record, pki: &Pki) -> Option<Rotation> {
    let (_, phase) = record.server_keys();
    match pki.rotation() {
        Some(own) if own.position() > record.server_keys() => Some(own.clone()),
        Some(own) if own.new_ca_pem() == record.new_ca => Some(own.clone().advanced_to(phase)),
        _ => Some(Rotation::unseal(record.sealed_keys.as_ref()?, pki)?.advanced_to(phase)),
    }
}

/// False while a restored store may still have the join tokens from before a rotation.
pub fn is_repaired(cx: &ServerContext) -> Result<bool, StoreError> {
    let recorded = ROTATION.read(&cx.store.snapshot())?.map(|record| record.server_keys());
    Ok(recorded >= cx.pki.rotation().map(Rotation::position))
}

/// Brings a restored store up to this server's keys. The caller has passed the read barrier.
pub async fn repair_record(cx: &ServerContext) -> Result<(), StoreError> {
    let Some(own) = cx.pki.rotation() else { return Ok(()) };
    let snapshot = cx.store.snapshot();
    let (record, revision) = (ROTATION.read(&snapshot)?, ROTATION.revision(&snapshot));
    drop(snapshot);
    if record.is_some_and(|record| record.server_keys() >= own.position()) {
        return Ok(());
    }
    enter(&cx.store, &Record::of(own, cx.clock.now()), revision).await
}

/// Deletes the credentials that a stage ends, and writes its record, unless that has changed since `revision`.
pub(crate) async fn enter(store: &Store, record: &Record, revision: u64) -> Result<(), StoreError> {
    let obsolete = deletions(&store.snapshot(), record.position.stage);
    for then in obsolete.chunks(MAX_DELETES) {
        store.transact(Txn { compare: vec![ROTATION.is_at(revision)], then: then.to_vec() }).await?;
    }
    ROTATION.write(store, record, revision).await.map(drop)
}

/// A lost server has the join tokens, and its keys can create further ones until the end.
fn deletions(snapshot: &Snapshot, stage: Stage) -> Vec<Op> {
    let prefix = format!("{SECRETS_PREFIX}kube-system/{}", bootstrap_token::secret_name(""));
    let tokens = snapshot.prefix(prefix.as_bytes()).map(|(key, _)| Op::Delete { key: key.clone() });
    match stage {
        Stage::Trust => tokens.chain([CLIENTS.delete()]).collect(),
        Stage::Done => tokens.collect(),
        Stage::Issue | Stage::Renew | Stage::Retire => Vec::new(),
    }
}
