//! Converts between the entries of a listing and the nodes of restic's trees.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use corten_base::Timestamp;
use corten_transfer::{Entry, Kind, Time};
use rustic_core::repofile::{Metadata, Node, NodeType};
use serde_json::json;

/// The set-user-ID, set-group-ID and sticky bits, each with its bit in Go's `FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
const DEVICE_BIT: u32 = 1 << 26;

pub(super) fn to_node(name: &OsStr, entry: &Entry) -> Node {
    let (node_type, type_bits) = match &entry.kind {
        Kind::File => (NodeType::File, 0),
        Kind::Directory => (NodeType::Dir, 1 << 31),
        Kind::Symlink(target) => (NodeType::from_link(Path::new(OsStr::from_bytes(target))), 1 << 27),
        Kind::Fifo => (NodeType::Fifo, 1 << 25),
        Kind::BlockDevice(device) => (NodeType::Dev { device: *device }, DEVICE_BIT),
        Kind::CharacterDevice(device) => (NodeType::Chardev { device: *device }, DEVICE_BIT | 1 << 21),
    };
    let special: u32 = SPECIAL_BITS.iter().filter(|(unix, _)| entry.mode & unix != 0).map(|(_, go)| go).sum();
    // The library does not export the type of an attribute.
    let xattrs = entry.xattrs.iter().map(|(name, value)| json!({"name": name, "value": BASE64_STANDARD.encode(value)}));
    let metadata = Metadata {
        mode: Some(entry.mode & 0o777 | special | type_bits),
        mtime: Some(timestamp(entry.modified)),
        atime: Some(timestamp(entry.modified)),
        ctime: Some(timestamp(entry.changed)),
        uid: Some(entry.uid),
        gid: Some(entry.gid),
        inode: entry.inode,
        // It can change at a reboot, and only hard links need it.
        device_id: if entry.links > 1 { entry.device } else { 0 },
        size: entry.size,
        links: entry.links,
        extended_attributes: xattrs.filter_map(|xattr| serde_json::from_value(xattr).ok()).collect(),
        ..Metadata::default()
    };
    Node::new_node(name, node_type, metadata)
}

/// Returns `None` for a socket.
pub(super) fn to_entry(path: Bytes, node: &Node) -> Option<Entry> {
    let kind = match &node.node_type {
        NodeType::File => Kind::File,
        NodeType::Dir => Kind::Directory,
        link @ NodeType::Symlink { .. } => Kind::Symlink(Bytes::copy_from_slice(link.to_link().as_os_str().as_bytes())),
        NodeType::Fifo => Kind::Fifo,
        NodeType::Dev { device } => Kind::BlockDevice(*device),
        NodeType::Chardev { device } => Kind::CharacterDevice(*device),
        NodeType::Socket => return None,
    };
    let meta = &node.meta;
    let mode = meta.mode.unwrap_or_default();
    let special: u32 = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0).map(|(unix, _)| unix).sum();
    let nanos = meta.mtime.unwrap_or_default().as_nanosecond();
    let xattrs = meta.extended_attributes.iter();
    Some(Entry {
        path,
        kind,
        mode: mode & 0o777 | special,
        uid: meta.uid.unwrap_or_default(),
        gid: meta.gid.unwrap_or_default(),
        size: meta.size,
        modified: (nanos.div_euclid(1_000_000_000) as i64, nanos.rem_euclid(1_000_000_000) as u32),
        changed: (0, 0),
        device: meta.device_id,
        inode: meta.inode,
        links: meta.links,
        xattrs: xattrs.map(|xattr| (xattr.name.clone(), xattr.value.clone().unwrap_or_default().into())).collect(),
    })
}

/// restic cannot read a tree with a year outside 0 to 9999.
fn timestamp((seconds, nanos): Time) -> Timestamp {
    const RANGE: (i64, i64) = (-62_135_596_800, 253_402_000_000);
    Timestamp::new(seconds.clamp(RANGE.0, RANGE.1), nanos.cast_signed()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_survives_a_tree() {
        let target = Kind::Symlink(Bytes::from_static(b"../\xff"));
        for kind in [Kind::File, Kind::Directory, target, Kind::Fifo, Kind::BlockDevice(7), Kind::CharacterDevice(8)] {
            let xattrs =
                vec![("user.a".to_owned(), Bytes::from_static(b"\0\xff")), ("user.b".to_owned(), Bytes::new())];
            let entry = Entry {
                kind,
                mode: 0o7654,
                uid: 1,
                gid: 2,
                modified: (-5, 9),
                device: 3,
                links: 2,
                xattrs,
                ..Entry::default()
            };
            let name = OsStr::from_bytes(b"a\\\n\xff");
            let node: Node = serde_json::from_str(&json!(to_node(name, &entry)).to_string()).unwrap();
            assert_eq!((to_entry(Bytes::new(), &node), &*node.name()), (Some(entry), name));
        }
    }
}
