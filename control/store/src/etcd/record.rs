//! The cluster record: one key that marks the prefix as a Corten cluster's and holds its data keys.

use std::path::Path;

use bytes::Bytes;
use corten_grpc::etcd::compare::{CompareTarget, TargetUnion};
use corten_grpc::etcd::{self as pb, KeyValue};
use serde::{Deserialize, Serialize};

use crate::error::OpenError;
use crate::keyring::{self, Keyring};
use crate::model::Revision;

/// The record's key, which the store's users do not see.
pub(super) const KEY: &[u8] = b"/registry/corten/cluster";
/// Version of the record and of the values' encoding.
const VERSION: u32 = 1;

/// The record's value, as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    version: u32,
    /// Random ID of the cluster.
    pub(super) id: u64,
    /// The store's revision minus etcd's: the last revision of the imported store, or 0.
    pub(super) revision_offset: Revision,
    /// Whether the keys are still incomplete.
    pub(super) importing: bool,
    /// The data keys in the format of a key file, sealed with the key file; hexadecimal.
    data_keys: String,
}

/// A record and its decrypted data keys.
pub(super) struct Cluster {
    pub(super) record: Record,
    /// etcd's revision of the record; 0 if it has not been written.
    pub(super) written_at: i64,
    pub(super) data_keys: Keyring,
}

impl Cluster {
    /// Generates an ID and a data key.
    pub(super) fn generate(revision_offset: Revision, importing: bool) -> std::io::Result<Self> {
        let id = keyring::random_id();
        let record = Record { version: VERSION, id, revision_offset, importing, data_keys: String::new() };
        Ok(Self { record, written_at: 0, data_keys: Keyring::generate()? })
    }

    /// Parses a record and decrypts its keys.
    pub(super) fn decode(stored: &KeyValue, key_file: &Path, master: &Keyring) -> Result<Self, OpenError> {
        let invalid = || {
            OpenError::Refused(format!(
                "the key {} in etcd is not a valid cluster record: restore etcd from a backup, or use another etcd",
                KEY.escape_ascii()
            ))
        };
        let json: serde_json::Value = serde_json::from_slice(&stored.value).map_err(|_| invalid())?;
        if let Some(found) = json["version"].as_u64().filter(|found| *found > u64::from(VERSION)) {
            let what = "the data in etcd".to_owned();
            return Err(OpenError::Version { what, found: found.to_string(), known: VERSION });
        }
        let record: Record = serde_json::from_value(json).map_err(|_| invalid())?;
        let mut sealed = hex::decode(&record.data_keys).map_err(|_| invalid())?;
        let Some(plain) = master.open(&mut sealed) else {
            return Err(OpenError::Refused(format!(
                "etcd holds another cluster's data, which {} does not decrypt: add this machine to that cluster with \
                 `corten join --server`, put back that cluster's key file, or use another etcd",
                key_file.display()
            )));
        };
        let data_keys = Keyring::new([0; 32]);
        data_keys.import(plain)?;
        Ok(Self { record, written_at: stored.mod_revision, data_keys })
    }

    /// Returns the operation that writes the record.
    pub(super) fn put(&self, master: &Keyring) -> std::io::Result<pb::RequestOp> {
        let data_keys = hex::encode(master.seal(self.data_keys.export().as_bytes())?);
        let value = serde_json::to_vec(&Record { data_keys, ..self.record.clone() })?;
        Ok(super::translate::put(Bytes::from_static(KEY), value.into(), 0))
    }

    /// Returns the condition that nobody has changed the record.
    pub(super) fn is_unchanged(&self) -> pb::Compare {
        pb::Compare {
            key: Bytes::from_static(KEY),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(self.written_at)),
            ..pb::Compare::default()
        }
    }

    pub(super) fn store_revision(&self, etcd: i64) -> Revision {
        self.record.revision_offset.saturating_add_signed(etcd)
    }

    /// Returns `None` for a revision that etcd never had.
    pub(super) fn etcd_revision(&self, store: Revision) -> Option<i64> {
        i64::try_from(store.checked_sub(self.record.revision_offset)?).ok().filter(|revision| *revision > 0)
    }
}
