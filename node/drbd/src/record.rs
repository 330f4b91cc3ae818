//! Converts between the stored record and the arbiter's. Pure.

use corten_api::replication::{Endpoint, Replication};
use corten_replication::{AttachmentId, Record, Replica, Side};
use sha2::{Digest, Sha256};

const SIDES: [Side; 2] = [Side::A, Side::B];

/// Returns the arbiter's view of a record, and the side of a node.
#[must_use]
pub fn to_record(stored: &Replication, node: &str) -> Option<(Side, Record)> {
    let replicas = stored.replicas.each_ref().map(|replica| Replica {
        attachment: replica.as_ref().and_then(|replica| replica.endpoint.as_ref()).map(attachment_id),
        is_trusted: replica.as_ref().is_some_and(|replica| replica.current),
    });
    let side = |index: Option<usize>| SIDES.get(index?).copied();
    let record = Record { holder: side(stored.holder), source: side(stored.source), replicas };
    Some((side(stored.position(node))?, record))
}

/// Applies a step of the node with the attachment `own`. `overwritten` is a copy that is about to connect as the target.
#[must_use]
pub fn from_record(stored: &Replication, record: &Record, own: &Endpoint, overwritten: Option<Side>) -> Replication {
    let mut new = stored.clone();
    (new.holder, new.source) = (record.holder.map(|side| side as usize), record.source.map(|side| side as usize));
    for (side, replica) in SIDES.into_iter().zip(&mut new.replicas) {
        let Some(replica) = replica else { continue };
        let mut known = replica.endpoint.take().into_iter().chain([own.clone()]);
        replica.endpoint = known.find(|it| Some(attachment_id(it)) == record[side].attachment);
        replica.current = record[side].is_trusted;
        // The first copy is current before its node has made it from the image, which it does only for an incomplete one.
        let is_proven = replica.current && replica.endpoint.is_some();
        replica.complete = is_proven || (replica.complete && overwritten != Some(side));
    }
    new
}

pub(crate) fn attachment_id(endpoint: &Endpoint) -> AttachmentId {
    let digest = Sha256::digest(format!("{} {}", endpoint.address, endpoint.certificate));
    AttachmentId(u64::from_be_bytes(std::array::from_fn(|index| digest[index])))
}

#[cfg(test)]
mod tests {
    use corten_api::replication::Replica as Stored;

    use super::*;

    fn endpoint(name: &str) -> Endpoint {
        Endpoint { address: "10.0.0.1:7700".parse().unwrap(), certificate: name.into() }
    }

    #[test]
    fn a_step_changes_only_what_the_arbiter_has_changed() {
        let replica = |node: &str| Stored {
            endpoint: Some(endpoint(node)),
            current: true,
            complete: true,
            ..Stored::new(node, 1)
        };
        let stored = Replication { replicas: ["a", "b"].map(|node| Some(replica(node))), ..Replication::default() };
        let (side, mut record) = to_record(&stored, "b").unwrap();
        assert_eq!((side, from_record(&stored, &record, &endpoint("b"), None)), (Side::B, stored.clone()));
        assert!(to_record(&stored, "c").is_none());

        record[side] = Replica { attachment: Some(attachment_id(&endpoint("new"))), is_trusted: false };
        for (overwritten, complete) in [(None, true), (Some(side), false)] {
            let new = from_record(&stored, &record, &endpoint("new"), overwritten);
            let expected = Stored { endpoint: Some(endpoint("new")), current: false, complete, ..replica("b") };
            assert_eq!(new.replicas, [Some(replica("a")), Some(expected)]);
            assert_eq!(to_record(&new, "b"), Some((side, record)));
        }
    }

    #[test]
    fn the_first_copy_is_complete_only_once_its_own_node_has_registered_it() {
        let replicas = [Stored { current: true, ..Stored::new("a", 1) }, Stored::new("b", 2)].map(Some);
        let new = Replication { replicas, holder: Some(0), source: Some(0), ..Replication::default() };
        let mut accepted_after_restore = new.clone();
        accepted_after_restore.doubt();
        accepted_after_restore.accept(0);
        for mut stored in [new, accepted_after_restore] {
            for (node, expected) in [("b", [false, false]), ("a", [true, false])] {
                let (side, mut record) = to_record(&stored, node).unwrap();
                record[side].attachment = Some(attachment_id(&endpoint(node)));
                stored = from_record(&stored, &record, &endpoint(node), None);
                assert_eq!(Vec::from_iter(stored.copies().map(|copy| copy.complete)), expected, "after node {node}");
            }
        }
    }
}
