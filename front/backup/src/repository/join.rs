//! Writes the directories above the places of a backup. The library can only merge trees by reading all of them, which
//! would double the time of an unchanged backup.
//!
//! Format: <https://restic.readthedocs.io/en/stable/100_references.html#pack-format>

use std::collections::BTreeMap;
use std::ffi::OsStr;

use anyhow::{anyhow, bail};
use rustic_core::repofile::{Metadata, Node, NodeType, Tree};
use rustic_core::{FileType, Id, TreeId, WriteBackend};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::Explain;
use super::backend::Backend;
use super::keys::Cipher;

/// In a pack's header, the type of an uncompressed tree.
const TREE_BLOB: u8 = 1;
/// Go's `ModeDir`, and access for the owner.
const DIRECTORY_MODE: u32 = 1 << 31 | 0o700;

/// Serialized trees.
pub(super) type Trees = BTreeMap<TreeId, Vec<u8>>;

/// A directory that leads to places.
#[derive(Default)]
pub(super) struct Directory(BTreeMap<String, Child>);

enum Child {
    Directory(Directory),
    Place(Box<Node>),
}

impl Directory {
    /// Adds a stored node at a relative path.
    pub(super) fn insert(&mut self, path: &str, node: Node) -> anyhow::Result<()> {
        match path.split_once('/') {
            None if !self.0.contains_key(path) => drop(self.0.insert(path.to_owned(), Child::Place(Box::new(node)))),
            Some((name, rest)) => {
                match self.0.entry(name.to_owned()).or_insert_with(|| Child::Directory(Self::default())) {
                    Child::Directory(directory) => directory.insert(rest, node)?,
                    Child::Place(_) => bail!("{name} is both a place and the parent of one"),
                }
            }
            None => bail!("{path} is in the backup twice"),
        }
        Ok(())
    }

    /// Stores those of its own trees and of `trees` for which `is_stored` does not hold, in one pack with its index. Returns the top one.
    pub(super) fn store(
        self,
        mut trees: Trees,
        backend: &Backend,
        cipher: &Cipher,
        is_stored: impl Fn(&TreeId) -> bool,
    ) -> anyhow::Result<TreeId> {
        let top = self.serialize(&mut trees)?;
        let (mut pack, mut header, mut blobs) = (Vec::new(), Vec::new(), Vec::new());
        for (id, tree) in trees.iter().filter(|(id, _)| !is_stored(id)) {
            let encrypted = cipher.encrypt(tree)?;
            let length = u32::try_from(encrypted.len())?;
            blobs.push(json!({"id": id, "type": "tree", "offset": pack.len(), "length": length}));
            header.extend([&[TREE_BLOB][..], &length.to_le_bytes(), &Sha256::digest(tree)].concat());
            pack.extend(encrypted);
        }
        if !blobs.is_empty() {
            let header = cipher.encrypt(&header)?;
            pack.extend([&header[..], &u32::try_from(header.len())?.to_le_bytes()].concat());
            let index = json!({"packs": [{"id": write(backend, FileType::Pack, pack)?, "blobs": blobs}]});
            write(backend, FileType::Index, cipher.encrypt(index.to_string().as_bytes())?)?;
        }
        Ok(top)
    }

    fn serialize(self, trees: &mut Trees) -> anyhow::Result<TreeId> {
        let mut nodes = Vec::new();
        for (name, child) in self.0 {
            nodes.push(match child {
                Child::Place(node) => *node,
                Child::Directory(directory) => {
                    let metadata = Metadata { mode: Some(DIRECTORY_MODE), ..Metadata::default() };
                    Node {
                        subtree: Some(directory.serialize(trees)?),
                        ..Node::new_node(OsStr::new(&name), NodeType::Dir, metadata)
                    }
                }
            });
        }
        let (bytes, id) = Tree { nodes }.serialize().map_err(|error| anyhow!("{error}"))?;
        trees.insert(id, bytes);
        Ok(id)
    }
}

fn write(backend: &Backend, kind: FileType, bytes: Vec<u8>) -> anyhow::Result<Id> {
    let id = hex::encode(Sha256::digest(&bytes)).parse().explain()?;
    backend.write_bytes(kind, &id, false, bytes.into()).explain().map(|()| id)
}
