//! Keeps a server's keys and the store's record in line.

use anyhow::{Context, ensure};
use bytes::Bytes;
use corten_admin_api::ca_rotation::Stage;
use corten_api::bootstrap_token;
use corten_base::blocking;
use corten_pki::{Pki, Rotation};
use corten_store::{Compare, Op, Snapshot, Store, StoreError, Txn};

use super::clients;
use super::record::{KEY, Record};
use crate::config::servers::{Servers, secret_key};

/// Below etcd's limit of operations in a transaction.
const MAX_DELETES: usize = 50;

/// Fails if the cluster has retired this server's keys. With an external etcd, it would go on accepting them.
pub(crate) fn check_keys(store: &Store, pki: &Pki) -> anyhow::Result<()> {
    ensure!(
        Record::read(&store.snapshot()).0.is_none_or(|record| required_keys(&record, pki).is_some()),
        "the cluster's CA was rotated without this server: run `corten join URL --server --token TOKEN` with a new token, \
         which keeps the volumes and images"
    );
    Ok(())
}

/// Saves the keys that the stage requires. Returns whether the process must restart.
pub(in crate::config) async fn save_keys(servers: &Servers) -> anyhow::Result<bool> {
    let (Some(record), _) = Record::read(&servers.store.snapshot()) else { return Ok(false) };
    // The next start fails in `check_keys`.
    let Some(keys) = required_keys(&record, &servers.pki) else { return Ok(true) };
    if Some(&keys) == servers.pki.rotation() {
        return Ok(false);
    }
    let dir = servers.live.started().paths().pki_dir();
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
pub(crate) fn is_repaired(store: &Store, pki: &Pki) -> bool {
    Record::read(&store.snapshot()).0.map(|record| record.server_keys()) >= pki.rotation().map(Rotation::position)
}

/// Brings a restored store up to this server's keys. The caller has passed the read barrier.
pub(in crate::config) async fn repair_record(servers: &Servers) -> Result<(), StoreError> {
    let Some(own) = servers.pki.rotation() else { return Ok(()) };
    let (record, revision) = Record::read(&servers.store.snapshot());
    if record.is_some_and(|record| record.server_keys() >= own.position()) {
        return Ok(());
    }
    enter(&servers.store, &Record::of(own, servers.clock.now()), revision).await
}

/// Deletes the credentials that a stage ends, and writes its record, unless that has changed since `revision`.
pub(super) async fn enter(store: &Store, record: &Record, revision: u64) -> Result<(), StoreError> {
    let obsolete = obsolete_keys(&store.snapshot(), record.position.stage);
    for keys in obsolete.chunks(MAX_DELETES) {
        let then = keys.iter().map(|key| Op::Delete { key: key.clone() }).collect();
        store.transact(Txn { compare: vec![Compare::ModRevision(KEY.into(), revision)], then }).await?;
    }
    crate::records::write(store, KEY, serde_json::json!(record).to_string(), revision).await.map(drop)
}

/// A lost server has the join tokens, and its keys can create further ones until the end.
fn obsolete_keys(snapshot: &Snapshot, stage: Stage) -> Vec<Bytes> {
    let prefix = secret_key(&bootstrap_token::secret_name(""));
    let tokens = snapshot.prefix(prefix.as_bytes()).map(|(key, _)| key.clone());
    match stage {
        Stage::Trust => tokens.chain([clients::KEY.into()]).collect(),
        Stage::Done => tokens.collect(),
        Stage::Issue | Stage::Renew | Stage::Retire => Vec::new(),
    }
}
