//! Stores the holes of sparse files without reading them.
//!
//! The library hashes every byte that it gets. So it gets one marker block for each hole, and the stored trees are then
//! rewritten with as many blocks of zeros as the hole has. That needs a repository whose blocks have a fixed size.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use bytes::Bytes;
use corten_base::Random;
use corten_transfer::{CHUNK_BYTES, is_selected};
use rustic_core::repofile::{Node, Tree};
use rustic_core::{DataId, TreeId};
use sha2::{Digest, Sha256};

use super::Explain;
use super::join::Trees;

/// The holes of one backup.
pub(super) struct Holes {
    /// No file can have the content of a marker.
    secret: [u8; 16],
    /// The number of blocks that each marker stands for.
    markers: HashMap<DataId, usize>,
    /// The files that have markers.
    files: BTreeSet<PathBuf>,
}

impl Holes {
    pub(super) fn new() -> Self {
        Self { secret: Random::system().bytes16(), markers: HashMap::new(), files: BTreeSet::new() }
    }

    /// Returns the block that stands for a hole. It follows a block of zeros, which the repository therefore has.
    pub(super) fn marker(&mut self, file: PathBuf, bytes: u64) -> anyhow::Result<Bytes> {
        let mut block = [&self.secret[..], &bytes.to_le_bytes()].concat();
        block.resize(CHUNK_BYTES, 0);
        self.markers.insert(blob_id(&block)?, usize::try_from(bytes)? / CHUNK_BYTES);
        self.files.insert(file);
        Ok(block.into())
    }

    /// Replaces the markers in and below the node at `path`, and adds the trees that change to `trees`.
    pub(super) fn expand(
        &self,
        node: &mut Node,
        path: &Path,
        read: &impl Fn(&TreeId) -> anyhow::Result<Tree>,
        trees: &mut Trees,
    ) -> anyhow::Result<()> {
        if !is_selected(&self.files, path) {
            return Ok(());
        }
        if let Some(content) = &mut node.content {
            let zeros = blob_id(&vec![0; CHUNK_BYTES])?;
            let blocks = |id: &DataId| self.markers.get(id).map_or((*id, 1), |count| (zeros, *count));
            *content = content.iter().map(blocks).flat_map(|(id, count)| std::iter::repeat_n(id, count)).collect();
        }
        if let Some(id) = &mut node.subtree {
            let mut tree = read(id)?;
            tree.nodes.iter_mut().try_for_each(|child| self.expand(child, &path.join(child.name()), read, trees))?;
            let (bytes, new) = tree.serialize().map_err(|error| anyhow!("{error}"))?;
            trees.insert(new, bytes);
            *id = new;
        }
        Ok(())
    }
}

pub(super) fn blob_id(content: &[u8]) -> anyhow::Result<DataId> {
    hex::encode(Sha256::digest(content)).parse().explain()
}
