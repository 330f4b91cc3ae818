//! How values are stored in etcd.
//!
//! ```text
//! corten:plain:<offset>:<value>
//! corten:sealed:<offset>:<value, encrypted with a data key>
//! ```
//! The revision is not known before the write, so the value lacks its digits. The decimal offset says where they
//! belong, and is empty for a value without them. A value without a header is taken as it is.

use bytes::Bytes;
use corten_grpc::etcd::KeyValue;

use super::record::Cluster;
use crate::error::OpenError;
use crate::keyring::Keyring;
use crate::machine::stamped;
use crate::model::Entry;

const PLAIN: &[u8] = b"corten:plain:";
const SEALED: &[u8] = b"corten:sealed:";

/// Encodes a value, and encrypts it if there are keys.
pub(super) fn encode(value: &[u8], stamp: Option<u32>, keys: Option<&Keyring>) -> std::io::Result<Bytes> {
    let offset = stamp.map(|at| at.to_string()).unwrap_or_default();
    let encoded = match keys {
        Some(keys) => [SEALED, offset.as_bytes(), b":", &keys.seal(value)?].concat(),
        None => [PLAIN, offset.as_bytes(), b":", value].concat(),
    };
    Ok(encoded.into())
}

/// Converts a key of etcd. The result shares no memory with the response, which is much larger.
pub(super) fn decode(stored: &KeyValue, cluster: &Cluster) -> Result<Entry, OpenError> {
    let (value, stamp) = match (split(&stored.value, PLAIN), split(&stored.value, SEALED)) {
        (Some((stamp, value)), _) => (Bytes::copy_from_slice(value), stamp),
        (_, Some((stamp, sealed))) => {
            let plain = cluster.data_keys.open(&mut sealed.to_vec()).map(Bytes::copy_from_slice);
            (plain.ok_or_else(|| undecryptable(&stored.key))?, stamp)
        }
        (None, None) => (Bytes::copy_from_slice(&stored.value), None),
    };
    let mod_revision = cluster.store_revision(stored.mod_revision);
    Ok(Entry {
        value: stamp.map(|at| stamped(&value, at, mod_revision)).unwrap_or(value),
        create_revision: cluster.store_revision(stored.create_revision),
        mod_revision,
        version: stored.version.cast_unsigned(),
        lease: stored.lease,
        stamp,
    })
}

fn split<'a>(value: &'a [u8], header: &[u8]) -> Option<(Option<u32>, &'a [u8])> {
    let mut parts = value.strip_prefix(header)?.splitn(2, |byte| *byte == b':');
    let stamp = match parts.next()? {
        [] => None,
        digits => Some(str::from_utf8(digits).ok()?.parse().ok()?),
    };
    Some((stamp, parts.next()?))
}

fn undecryptable(key: &[u8]) -> OpenError {
    OpenError::Refused(format!(
        "cannot decrypt the value of {} in etcd, which another program wrote: restore or delete that key with etcdctl",
        key.escape_ascii()
    ))
}
