//! Reads backups. The library's own restore writes only to this machine, panics on a write error and does not sync.

use std::collections::BTreeSet;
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

use super::{Explain, Repository, Stored, nodes};
use crate::manifest::{self, Manifest};
use crate::progress::Progress;

const BATCH_ITEMS: usize = 512;
/// Batches that are fetched and decrypted at a time. A bucket is slow to respond.
const THREADS: usize = 4;

/// The repository with its index.
pub(crate) struct Reader(rustic_core::Repository<IndexedFullStatus>);

enum Piece {
    Entry(Entry),
    Blob(DataId),
}

impl Reader {
    pub(crate) fn new(repository: &Repository) -> anyhow::Result<Self> {
        Ok(Self(repository.reopen()?.to_indexed().explain()?))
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
                Piece::Blob(id) => self.blob(id).inspect(|bytes| progress.add(bytes.len() as u64)).map(Item::Content),
            };
            batch?.into_iter().map(item).collect()
        };
        std::thread::scope(|scope| {
            let mut loaded = batches.parallel_map_scoped_custom(scope, |options| options.threads(THREADS), load);
            loaded.try_for_each(|items| client.write(items?))
        })
    }

    pub(crate) fn find(&self, backup: &Stored, path: &str) -> anyhow::Result<Node> {
        self.0.node_from_path(backup.tree, Path::new(path)).explain()
    }

    /// Returns the entries of a directory.
    pub(crate) fn children(&self, directory: &Node) -> anyhow::Result<Vec<Node>> {
        directory.subtree.map_or(Ok(Vec::new()), |tree| Ok(self.0.get_tree(&tree).explain()?.nodes))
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

    fn file(&self, backup: &Stored, name: &str) -> anyhow::Result<Vec<u8>> {
        self.content(&self.find(backup, &format!("{}/{name}", manifest::DIRECTORY))?)
    }

    fn blob(&self, id: DataId) -> anyhow::Result<Bytes> {
        let hex = id.to_hex();
        let read = || {
            let bytes = self.0.cat_blob(BlobType::Data, &hex).explain()?;
            ensure!(hex::encode(Sha256::digest(&bytes)) == *hex, "it has another checksum");
            Ok(bytes)
        };
        read().with_context(|| match self.0.get_index_entry(&id) {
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
                let location = self.reader.0.get_index_entry(&id).explain()?.location;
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
