//! Reads backups. The library's own restore writes only to this machine, panics on a write error and does not sync.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use bytes::Bytes;
use corten_store::Backup;
use corten_transfer::{CHUNK_BYTES, Client, Entry, Item, is_selected};
use pariter::IteratorExt;
use rustic_core::repofile::{BlobType, Node};
use rustic_core::{DataId, IndexedFullStatus};
use sha2::{Digest, Sha256};

use super::holes::blob_id;
use super::{Explain, Repository, Stored, nodes};
use crate::manifest::{self, Manifest};
use crate::progress::Progress;

const BATCH_ITEMS: usize = 512;
/// Batches that are fetched and decrypted at a time. A bucket is slow to respond.
const THREADS: usize = 4;
/// The blobs into which a run of zeros is split: by size in our repositories, and by content in restic's.
const ZERO_BLOB_BYTES: [usize; 2] = [1 << 20, 512 << 10];
const BLOCK_BYTES: u64 = 4 << 10;
/// The metadata of one file in Btrfs, with room for half-empty nodes.
const ENTRY_BYTES: u64 = 1 << 10;

/// The repository with its index.
pub(crate) struct Reader {
    indexed: rustic_core::Repository<IndexedFullStatus>,
    /// The IDs of [`ZERO_BLOB_BYTES`].
    zeros: [DataId; 2],
}

enum Piece {
    Entry(Entry),
    Blob(DataId),
    Hole(u64),
}

impl Reader {
    pub(crate) fn new(repository: &Repository) -> anyhow::Result<Self> {
        let [fixed, by_content] = ZERO_BLOB_BYTES.map(|length| blob_id(&vec![0; length]));
        Ok(Self { indexed: repository.reopen()?.to_indexed().explain()?, zeros: [fixed?, by_content?] })
    }

    pub(crate) fn manifest(&self, backup: &Stored) -> anyhow::Result<Manifest> {
        let read = || {
            let document: serde_json::Value = serde_json::from_slice(&self.file(backup, manifest::FILE)?)?;
            let version = &document["version"];
            ensure!(*version == manifest::VERSION, "it has format version {version}: use the release that wrote it");
            Ok(serde_json::from_value(document)?)
        };
        read().with_context(|| format!("cannot read the backup {}", backup.short_id()))
    }

    /// Reads the snapshot of the store.
    pub(crate) fn store(&self, backup: &Stored) -> anyhow::Result<Backup> {
        Ok(Backup::read(&mut &self.file(backup, manifest::SNAPSHOT_FILE)?[..], None)?)
    }

    /// Sends the tree at `path` to the place that the client is receiving; with `only`, just these relative paths.
    pub(crate) fn extract(
        &self,
        backup: &Stored,
        path: &str,
        only: Option<&BTreeSet<PathBuf>>,
        client: &Client,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let root = self.find(backup, path)?;
        let mut pieces =
            Pieces { reader: self, only, pending: vec![(Bytes::new(), root)], blobs: Vec::new().into_iter() };
        let batches = std::iter::from_fn(|| pieces.next_batch().transpose());
        let load = |batch: anyhow::Result<Vec<Piece>>| -> anyhow::Result<Vec<Item>> {
            let item = |piece| match piece {
                Piece::Entry(entry) => Ok(Item::Entry(entry)),
                Piece::Hole(bytes) => {
                    progress.add(bytes);
                    Ok(Item::Hole(bytes))
                }
                Piece::Blob(id) => self.blob(id).inspect(|bytes| progress.add(bytes.len() as u64)).map(Item::Content),
            };
            batch?.into_iter().map(item).collect()
        };
        std::thread::scope(|scope| {
            let mut loaded = batches.parallel_map_scoped_custom(scope, |options| options.threads(THREADS), load);
            loaded.try_for_each(|items| client.write(items?))
        })
    }

    /// Returns the disk space that the tree at `path` takes when it is restored. Reads no file.
    pub(crate) fn disk_bytes(&self, backup: &Stored, path: &str) -> anyhow::Result<u64> {
        let (mut pending, mut linked, mut total) = (vec![self.find(backup, path)?], HashSet::new(), 0);
        while let Some(node) = pending.pop() {
            pending.extend(self.children(&node)?);
            total += ENTRY_BYTES;
            if node.meta.links > 1 && !linked.insert((node.meta.device_id, node.meta.inode)) {
                continue;
            }
            let holes: u64 = node.content.iter().flatten().filter_map(|id| self.hole(id)).sum();
            total += node.meta.size.saturating_sub(holes).next_multiple_of(BLOCK_BYTES);
        }
        Ok(total)
    }

    pub(crate) fn find(&self, backup: &Stored, path: &str) -> anyhow::Result<Node> {
        self.indexed.node_from_path(backup.tree, Path::new(path)).explain()
    }

    /// Returns the entries of a directory.
    pub(crate) fn children(&self, directory: &Node) -> anyhow::Result<Vec<Node>> {
        directory.subtree.map_or(Ok(Vec::new()), |tree| Ok(self.indexed.get_tree(&tree).explain()?.nodes))
    }

    /// Follows a relative path; `None` if it does not exist.
    pub(crate) fn descend(&self, mut node: Node, path: &Path) -> anyhow::Result<Option<Node>> {
        for name in path {
            let Some(child) = self.children(&node)?.into_iter().find(|child| *child.name() == *name) else {
                return Ok(None);
            };
            node = child;
        }
        Ok(Some(node))
    }

    pub(crate) fn chunks(&self, file: &Node) -> impl Iterator<Item = anyhow::Result<Bytes>> {
        file.content.iter().flatten().map(|id| self.blob(*id))
    }

    pub(crate) fn content(&self, file: &Node) -> anyhow::Result<Vec<u8>> {
        Ok(self.chunks(file).collect::<anyhow::Result<Vec<_>>>()?.concat())
    }

    /// Returns the length of a blob that has only zeros.
    fn hole(&self, id: &DataId) -> Option<u64> {
        Some(ZERO_BLOB_BYTES[self.zeros.iter().position(|zeros| zeros == id)?] as u64)
    }

    fn file(&self, backup: &Stored, name: &str) -> anyhow::Result<Vec<u8>> {
        self.content(&self.find(backup, &format!("{}/{name}", manifest::DIRECTORY))?)
    }

    fn blob(&self, id: DataId) -> anyhow::Result<Bytes> {
        let hex = id.to_hex();
        let read = || {
            let bytes = self.indexed.cat_blob(BlobType::Data, &hex).explain()?;
            ensure!(hex::encode(Sha256::digest(&bytes)) == *hex, "it has another checksum");
            Ok(bytes)
        };
        read().with_context(|| match self.indexed.get_index_entry(&id) {
            Ok(entry) => format!("cannot read the pack {}", entry.pack.to_hex().as_str()),
            Err(_) => "the index lacks a part of a file".to_owned(),
        })
    }
}

/// A tree in depth-first order, with each file followed by its blobs.
struct Pieces<'a> {
    reader: &'a Reader,
    only: Option<&'a BTreeSet<PathBuf>>,
    /// The next node is last.
    pending: Vec<(Bytes, Node)>,
    blobs: std::vec::IntoIter<DataId>,
}

impl Pieces<'_> {
    fn next_batch(&mut self) -> anyhow::Result<Option<Vec<Piece>>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_ITEMS && bytes < CHUNK_BYTES {
            if let Some(id) = self.blobs.next() {
                if let Some(length) = self.reader.hole(&id) {
                    batch.push(Piece::Hole(length));
                    continue;
                }
                let location = self.reader.indexed.get_index_entry(&id).explain()?.location;
                bytes += location.uncompressed_length.map_or(location.length, Into::into) as usize;
                batch.push(Piece::Blob(id));
                continue;
            }
            let Some((path, node)) = self.pending.pop() else { break };
            if self.only.is_some_and(|only| !is_selected(only, Path::new(OsStr::from_bytes(&path)))) {
                continue;
            }
            let separator: &[u8] = if path.is_empty() { b"" } else { b"/" };
            let children = self.reader.children(&node)?.into_iter().rev();
            self.pending
                .extend(children.map(|child| ([&path, separator, child.name().as_bytes()].concat().into(), child)));
            let Some(entry) = nodes::to_entry(path, &node) else { continue };
            bytes += entry.path.len() + entry.xattrs.iter().map(|(_, value)| value.len()).sum::<usize>();
            batch.push(Piece::Entry(entry));
            self.blobs = node.content.unwrap_or_default().into_iter();
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }
}
