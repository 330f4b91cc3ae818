//! Writes a backup: one tree for each place, and then a snapshot that joins them.
//!
//! rustic_core skips a file that it cannot read, and only logs that. So the source counts the failures, and the number
//! of stored files is checked.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, anyhow, ensure};
use bytes::{Buf, Bytes};
use corten_admin_api::backups::Summary;
use corten_base::Timestamp;
use corten_transfer::{Batch, CHUNK_BYTES, Chunk, Client, Entry, Kind, Listed, Pass, Remote};
use parking_lot::Mutex;
use rustic_core::repofile::{Chunker, SnapshotFile, SnapshotSummary};
use rustic_core::{BackupOptions, IndexedIdsStatus, ReadSource, ReadSourceEntry, RusticResult, TreeId};

use super::backend::Backend;
use super::holes::Holes;
use super::join::{Directory, Trees};
use super::keys::Cipher;
use super::{CLUSTER_TAG, EPOCH_TAG, Explain, ORDER_TAG, PARTIAL_TAG, Repository, Stored, TAG, nodes};
use crate::manifest::{self, Manifest, push_bounded};
use crate::progress::Progress;

/// A tree lists every block of a hole, and must fit into memory.
const MAX_HOLE_BYTES: u64 = 4 << 40;

/// A backup that is being written. The caller holds a lock.
pub(crate) struct Writer<'a> {
    repository: &'a Repository,
    /// `None` if blobs have been added since it was read.
    indexed: Option<rustic_core::Repository<IndexedIdsStatus>>,
    added_bytes: u64,
    holes: Arc<Mutex<Holes>>,
}

/// One listing of a place in the repository.
#[derive(Clone)]
pub(crate) struct Archived {
    /// A draft snapshot, which can be the parent of another listing.
    pub(crate) id: String,
    tree: TreeId,
    path: PathBuf,
    files: u64,
    pub(crate) bytes: u64,
    pub(crate) errors: Vec<String>,
    pub(crate) mounts: Vec<String>,
    /// Whether the place itself was listed.
    pub(crate) exists: bool,
}

/// The parameters of a listing.
pub(crate) struct Listing<'a> {
    pub(crate) client: &'a Client,
    pub(crate) index: usize,
    pub(crate) pass: Pass,
    /// The files that have not changed since this second are likely to be in a parent.
    pub(crate) since: i64,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(repository: &'a Repository) -> Self {
        schedule_as_batch();
        Self { repository, indexed: None, added_bytes: 0, holes: Arc::new(Mutex::new(Holes::new())) }
    }

    /// Fails if the repository cannot be written. Any other error concerns only one place.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        self.repository.backend.check()
    }

    /// Stores a listing at `path`. Files that are unchanged in one of the `parents` are not read.
    pub(crate) fn archive(
        &mut self,
        listing: &Listing<'_>,
        path: &str,
        parents: Vec<String>,
        progress: &Progress,
    ) -> anyhow::Result<Archived> {
        listing.client.list(listing.index, listing.pass, listing.since)?;
        let source = self.source(path, Some(listing.client.clone()), Batch::default(), Arc::clone(&progress.done))?;
        self.store(&source, parents)
    }

    /// Adds the store's snapshot and the manifest to the places, and stores the backup as the successor of `previous`.
    pub(crate) fn finish(
        mut self,
        mut places: Vec<Archived>,
        (store, epoch): (Bytes, u64),
        manifest: &Manifest,
        summary: Summary,
        previous: Option<&Stored>,
    ) -> anyhow::Result<Summary> {
        let time = (summary.time.as_second(), 0);
        let entry = |name: &'static str, kind, mode, content: Option<Bytes>| {
            let size = content.as_ref().map_or(0, |content| content.len() as u64);
            Listed::Entry(Entry { path: name.into(), kind, mode, size, modified: time, ..Entry::default() }, content)
        };
        let items = vec![
            entry("", Kind::Directory, 0o700, None),
            entry(manifest::FILE, Kind::File, 0o600, Some(serde_json::to_vec_pretty(manifest)?.into())),
            entry(manifest::SNAPSHOT_FILE, Kind::File, 0o600, Some(store)),
        ];
        let source = self.source(manifest::DIRECTORY, None, Batch { items, is_last: true }, Arc::default())?;
        places.push(self.store(&source, Vec::new())?);

        let mut snapshot = SnapshotFile { hostname: format!("{TAG}-{}", summary.cluster), ..SnapshotFile::default() };
        let mut totals = SnapshotSummary::default();
        totals.data_added_packed = self.added_bytes;
        let (repository, holes) = (self.repository, Arc::clone(&self.holes));
        let indexed = self.indexed()?;
        let (mut top, mut trees) = (Directory::default(), Trees::new());
        for Archived { tree, path, files, bytes, .. } in places.iter().filter(|place| place.exists) {
            let mut node = indexed.node_from_path(*tree, path).explain()?;
            holes.lock().expand(&mut node, path, &|id| indexed.get_tree(id).explain(), &mut trees)?;
            top.insert(path.to_string_lossy().trim_start_matches('/'), node)?;
            totals.total_files_processed += files;
            totals.total_bytes_processed += bytes;
        }
        snapshot.tree =
            top.store(trees, &repository.backend, &Cipher::new(&repository.key), |id| indexed.get_tree(id).is_ok())?;
        snapshot.time = summary.time.to_zoned(jiff::tz::TimeZone::UTC);
        snapshot.program_version = format!("corten {}", env!("CARGO_PKG_VERSION"));
        snapshot.paths.add("/".to_owned());
        let tags = [TAG.to_owned(), format!("{CLUSTER_TAG}{}", summary.cluster)];
        let order = previous.map(|backup| backup.order + 1).filter(|order| *order > summary.time.as_microsecond());
        tags.into_iter()
            .chain(order.map(|order| format!("{ORDER_TAG}{order}")))
            .chain((epoch > 0).then(|| format!("{EPOCH_TAG}{epoch}")))
            .chain((!summary.complete).then(|| PARTIAL_TAG.to_owned()))
            .for_each(|tag| snapshot.tags.add(tag));
        totals.backup_start = snapshot.time.clone();
        totals.backup_end = Timestamp::now().to_zoned(jiff::tz::TimeZone::UTC);
        let (bytes, added_bytes) = (totals.total_bytes_processed, totals.data_added_packed);
        snapshot.summary = Some(totals);
        indexed.save_snapshots(vec![snapshot]).explain()?;
        Ok(Summary { id: repository.backend.publish()?.to_hex().to_string(), bytes, added_bytes, ..summary })
    }

    fn source(
        &mut self,
        path: &str,
        client: Option<Client>,
        first: Batch,
        done: Arc<AtomicU64>,
    ) -> anyhow::Result<Source> {
        let backend = Arc::clone(&self.repository.backend);
        let state = Mutex::new(State { first: Some(first), ..State::default() });
        let config = self.indexed()?.config();
        let has_fixed_blocks = matches!(config.chunker(), Chunker::FixedSize) && config.chunk_size() == CHUNK_BYTES;
        let holes = has_fixed_blocks.then(|| Arc::clone(&self.holes));
        Ok(Source(Arc::new(Shared { root: path.into(), client, backend, done, holes, state })))
    }

    fn store(&mut self, source: &Source, parents: Vec<String>) -> anyhow::Result<Archived> {
        let mut options = BackupOptions::default();
        options.no_scan = true;
        options.parent_opts.force = parents.is_empty();
        options.parent_opts.parents = parents;
        let paths = std::slice::from_ref(&source.0.root);
        let stored = self.indexed()?.archive(&options, source, SnapshotFile::default(), paths).explain();
        let snapshot = self.check().and(stored)?;
        let summary = snapshot.summary.context("the snapshot has no summary")?;
        if summary.data_blobs + summary.tree_blobs > 0 {
            self.indexed = None;
            self.added_bytes += summary.data_added_packed;
        }
        let State { files, bytes, errors, mounts, exists, lost, .. } = std::mem::take(&mut *source.0.state.lock());
        lost.map_or(Ok(()), |why| Err(anyhow!(why)))?;
        let stored = summary.total_files_processed;
        ensure!(stored == files, "{stored} of {files} files were stored");
        let id = snapshot.id.to_hex().to_string();
        Ok(Archived { id, tree: snapshot.tree, path: source.0.root.clone(), files, bytes, errors, mounts, exists })
    }

    fn indexed(&mut self) -> anyhow::Result<&rustic_core::Repository<IndexedIdsStatus>> {
        Ok(match &mut self.indexed {
            Some(indexed) => indexed,
            none => none.insert(self.repository.reopen()?.to_indexed_ids().explain()?),
        })
    }
}

/// Keeps this thread and those that it starts from preempting others when they wake. The library passes each file through
/// seven threads, and the cluster's programs go first.
#[expect(unsafe_code, reason = "sched_setscheduler has no safe wrapper")]
fn schedule_as_batch() {
    // SAFETY: the call only reads its argument.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &libc::sched_param { sched_priority: 0 }) };
}

struct Source(Arc<Shared>);

struct Shared {
    root: PathBuf,
    /// `None` if the first batch has everything.
    client: Option<Client>,
    backend: Arc<Backend>,
    done: Arc<AtomicU64>,
    /// `None` if the library must get the zeros of holes.
    holes: Option<Arc<Mutex<Holes>>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    first: Option<Batch>,
    exists: bool,
    /// The listed entries other than directories, without those that could not be read.
    files: u64,
    /// Their length, and that of the holes that were found.
    bytes: u64,
    hole_bytes: u64,
    errors: Vec<String>,
    mounts: Vec<String>,
    /// Why the listing has no end.
    lost: Option<String>,
}

impl ReadSource for Source {
    type Open = Content;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        let Batch { items, is_last } = self.0.state.lock().first.take().unwrap_or_default();
        Entries { shared: Arc::clone(&self.0), items: items.into_iter(), is_last, previous: None }
    }
}

struct Entries {
    shared: Arc<Shared>,
    items: std::vec::IntoIter<Listed>,
    is_last: bool,
    previous: Option<Entry>,
}

impl Iterator for Entries {
    type Item = RusticResult<ReadSourceEntry<Content>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().inspect_err(|error| self.shared.state.lock().lost = Some(format!("{error:#}"))).ok()?.map(Ok)
    }
}

impl Entries {
    fn advance(&mut self) -> anyhow::Result<Option<ReadSourceEntry<Content>>> {
        loop {
            self.shared.backend.check()?;
            let mut state = self.shared.state.lock();
            match self.items.next() {
                _ if state.lost.is_some() => return Ok(None),
                Some(Listed::Entry(entry, content)) => {
                    // One node must not be able to write into the trees of another, or to make the backup unreadable.
                    ensure!(
                        follows(self.previous.as_ref(), &entry),
                        "the node listed {:?} out of order",
                        entry.relative_path()
                    );
                    state.exists = true;
                    state.files += u64::from(entry.kind != Kind::Directory);
                    state.bytes = state.bytes.saturating_add(entry.size);
                    drop(state);
                    return Ok(Some(self.convert(entry, content)));
                }
                Some(Listed::Unreadable(why)) => push_bounded(&mut state.errors, format!("cannot read {why}")),
                Some(Listed::Mount(path)) => push_bounded(&mut state.mounts, path),
                None if self.is_last => return Ok(None),
                None => {
                    drop(state);
                    let batch = self.shared.client.as_ref().context("there is no node")?.next()?;
                    (self.items, self.is_last) = (batch.items.into_iter(), batch.is_last);
                }
            }
        }
    }

    fn convert(&mut self, mut entry: Entry, content: Option<Bytes>) -> ReadSourceEntry<Content> {
        let root = &self.shared.root;
        let path = if entry.path.is_empty() { root.clone() } else { root.join(entry.relative_path()) };
        let node = nodes::to_node(path.file_name().unwrap_or_default(), &entry);
        entry.xattrs = Vec::new();
        self.previous = Some(entry.clone());
        let chunk = content.filter(|content| content.len() as u64 == entry.size).unwrap_or_default();
        let (shared, offset) = (Arc::clone(&self.shared), chunk.len() as u64);
        shared.done.fetch_add(offset, Ordering::Relaxed);
        let open =
            (entry.kind == Kind::File).then(|| Content { shared, entry, path: path.clone(), chunk, hole: 0, offset });
        ReadSourceEntry { path, node, open }
    }
}

/// Whether an entry has a plain path, and may come next in a sorted depth-first listing.
fn follows(previous: Option<&Entry>, entry: &Entry) -> bool {
    let Some(previous) = previous else { return entry.path.is_empty() };
    let (before, path) = (previous.relative_path(), entry.relative_path());
    let is_plain = entry.path.split(|byte| *byte == b'/').all(|name| !matches!(name, b"" | b"." | b".."));
    let parent = path.parent().unwrap_or(Path::new(""));
    is_plain && path > before && before.starts_with(parent) && (before != parent || previous.kind == Kind::Directory)
}

/// The content of a file, which is fetched as it is read.
struct Content {
    shared: Arc<Shared>,
    entry: Entry,
    /// In the backup.
    path: PathBuf,
    chunk: Bytes,
    /// The length of the hole that follows the chunk.
    hole: u64,
    /// Where that ends.
    offset: u64,
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && (self.hole > 0 || self.offset < self.entry.size) {
            self.chunk = self.next_chunk().map_err(|error| self.fail(&error))?;
        }
        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

impl Content {
    fn next_chunk(&mut self) -> anyhow::Result<Bytes> {
        match &self.shared.holes {
            _ if self.hole == 0 => {}
            Some(holes) => return holes.lock().marker(self.path.clone(), std::mem::take(&mut self.hole)),
            None => {
                self.hole -= CHUNK_BYTES as u64;
                return Ok(vec![0; CHUNK_BYTES].into());
            }
        }
        let Chunk { bytes, hole } =
            self.shared.client.as_ref().context("there is no node")?.read(&self.entry, self.offset)?;
        let mut state = self.shared.state.lock();
        if hole.0 > MAX_HOLE_BYTES - state.hole_bytes {
            return Err(Remote(format!("the files have more than {} TiB of holes", MAX_HOLE_BYTES >> 40)).into());
        }
        (state.hole_bytes, self.hole) = (state.hole_bytes + hole.0, hole.0);
        self.offset += bytes.len() as u64 + hole.0;
        self.shared.done.fetch_add(bytes.len() as u64 + hole.0, Ordering::Relaxed);
        Ok(bytes)
    }

    fn fail(&self, error: &anyhow::Error) -> io::Error {
        let mut state = self.shared.state.lock();
        state.files -= 1;
        state.bytes = state.bytes.saturating_sub(self.entry.size);
        if error.is::<Remote>() {
            push_bounded(&mut state.errors, format!("cannot read {}: {error}", self.entry.relative_path().display()));
        } else {
            state.lost = Some(format!("{error:#}"));
        }
        io::ErrorKind::Other.into()
    }
}

impl Drop for Content {
    /// An unchanged file is not read.
    fn drop(&mut self) {
        self.shared.done.fetch_add(self.entry.size.saturating_sub(self.offset), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_stays_below_its_place_and_in_order() {
        let entry = |path: &'static str| {
            let kind = if path.is_empty() || path.ends_with('d') { Kind::Directory } else { Kind::File };
            Entry { path: path.into(), kind, ..Entry::default() }
        };
        for (previous, next) in [("", "a"), ("d", "d/a"), ("d/z", "d.txt"), ("d/d/a", "d/e")] {
            assert!(follows(Some(&entry(previous)), &entry(next)), "{previous} {next}");
        }
        for (previous, next) in [("", "/a"), ("", "../a"), ("", ""), ("b", "a"), ("a", "a"), ("a", "a/b"), ("a", "d/a")]
        {
            assert!(!follows(Some(&entry(previous)), &entry(next)), "{previous} {next}");
        }
        assert!(!follows(None, &entry("a")));
    }
}
