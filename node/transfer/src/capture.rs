//! Takes a state of some places that existed at one instant, while their containers run.
//!
//! The first pass lists the files that are *settled*, and the client copies them. Each later round walks the trees
//! again, and stages a copy of every file that is not known as settled. A round that finds nothing new, or that runs
//! while the writers are frozen, has a consistent state. So only the files that change need disk space.
//!
//! An image takes a snapshot in each round instead. Its writers are frozen only if they also write to other places, or
//! if the snapshot fails.
//!
//! A file is settled if any later write would change its timestamp: its last change is not recent, and no writer has it
//! mapped into memory.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use corten_base::Timestamp;
use corten_runtime::Freezer;
use corten_volume::{TemporarySnapshot, Volume};

use crate::layout::Layout;
use crate::pause::Pause;
use crate::protocol::{self, Added, Batch, CHUNK_BYTES, Captured, Chunk, Entry, Kind, Listed, Pass, Place, Time};
use crate::staging::{self, StagingDir};
use crate::walk::{self, Root};
use crate::writers::Containers;

/// Covers the granularity of timestamps, and a write call that is still copying.
const SETTLING: Duration = Duration::from_secs(1);
/// Rounds in which a place without writers must come to rest.
const MAX_ROUNDS: usize = 4;
/// Builds, pushes and pulls change the image store in bursts, and cannot be frozen.
const MAX_IMAGE_STORE_ROUNDS: usize = 120;
/// A listing has the content of files up to this size, which saves a round trip for each.
const INLINE_BYTES: u64 = 128 << 10;
const BATCH_ENTRIES: usize = 1000;
const NO_SPACE: &str = "its changes cannot be staged";

pub(crate) struct Capture<'a> {
    layout: &'a Layout,
    freezer: Freezer,
    sources: Vec<Source>,
    staging: Option<StagingDir>,
    hasher: RandomState,
    listing: Option<Listing>,
    /// Whether a file could not be read, so that the client will ask for the captured listing.
    has_failed: Cell<bool>,
}

struct Source {
    root: Arc<Root>,
    /// The settled files by a hash of their path and timestamps, with whether they are staged.
    settled: HashMap<u64, bool>,
    /// Whether a round has found something that the first pass did not list.
    differs: bool,
    /// The device and inode of the files whose captured content is staged.
    staged: HashSet<(u64, u64)>,
    image: Option<Volume>,
    /// The state of the image in the last round.
    snapshot: Option<Snapshot>,
}

struct Snapshot {
    root: Arc<Root>,
    round: Round,
    _subvolume: TemporarySnapshot,
}

impl Source {
    /// Returns false if it is not an image, or is one that cannot take a snapshot, for example because it is full.
    fn take_snapshot(&mut self, round: &Round) -> bool {
        self.snapshot = self.image.as_ref().and_then(|image| {
            let subvolume = image.temporary_snapshot().ok()?;
            Some(Snapshot { root: Root::at(&subvolume.path, false).ok()?, round: round.clone(), _subvolume: subvolume })
        });
        self.snapshot.is_some()
    }
}

struct Listing {
    index: usize,
    pass: Pass,
    since: i64,
    round: Round,
    items: Box<dyn Iterator<Item = io::Result<Listed>>>,
    prepared: Option<anyhow::Result<Batch>>,
}

/// The writers and their mappings at the start of a walk.
#[derive(Clone)]
struct Round {
    start: Timestamp,
    writers: BTreeSet<PathBuf>,
    mapped: HashSet<u64>,
}

impl Round {
    fn is_settled(&self, entry: &Entry) -> bool {
        let changed = Timestamp::new(entry.changed.0, entry.changed.1.cast_signed()).unwrap_or(Timestamp::MIN);
        // A time far in the future is from before the clock was set back.
        let is_old = changed + SETTLING < self.start || changed > Timestamp::now() + SETTLING;
        is_old && !(entry.kind == Kind::File && self.mapped.contains(&entry.inode))
    }

    /// Returns a change time that no other listing has, for a file whose own one says nothing about its content.
    fn unique_time(&self) -> Time {
        (self.start.as_second(), self.start.subsec_nanosecond().unsigned_abs())
    }
}

impl<'a> Capture<'a> {
    pub(crate) fn open(layout: &'a Layout, places: &[Place]) -> anyhow::Result<Self> {
        let source = |place| {
            let root = Root::open(layout, place)?;
            let image = layout.open_image(place)?;
            anyhow::Ok(Source {
                root,
                settled: HashMap::new(),
                differs: false,
                staged: HashSet::new(),
                image,
                snapshot: None,
            })
        };
        let sources = places.iter().map(source).collect::<anyhow::Result<_>>()?;
        let freezer = Freezer::open(&layout.cgroup_root)?;
        Ok(Self {
            layout,
            freezer,
            sources,
            staging: None,
            hasher: RandomState::new(),
            listing: None,
            has_failed: Cell::new(false),
        })
    }

    /// Starts a listing. It has the content of small files that have changed since the second `since`.
    pub(crate) fn list(&mut self, index: usize, pass: Pass, since: i64) -> anyhow::Result<()> {
        let mut round = self.start_round();
        let source = self.sources.get_mut(index).context("no such place")?;
        if pass == Pass::Live {
            source.take_snapshot(&round);
        }
        let snapshot = source.snapshot.as_ref().filter(|_| pass != Pass::First);
        let pass = if snapshot.is_some() { Pass::Live } else { pass };
        let items: Box<dyn Iterator<Item = _>> = if let Some(snapshot) = snapshot {
            round = snapshot.round.clone();
            Box::new(snapshot.root.walk()?.map(|found| Ok(found.item)))
        } else if pass == Pass::Captured {
            let staging = self.staging.as_ref().context("nothing was captured")?;
            let mut input = BufReader::new(File::open(staging.path.join(index.to_string()))?);
            Box::new(std::iter::from_fn(move || protocol::read(&mut input).transpose()))
        } else {
            Box::new(source.root.walk()?.map(|found| Ok(found.item)))
        };
        self.listing = Some(Listing { index, pass, since, round, items, prepared: None });
        Ok(())
    }

    pub(crate) fn next(&mut self) -> anyhow::Result<Batch> {
        self.listing.as_mut().and_then(|listing| listing.prepared.take()).unwrap_or_else(|| self.next_batch())
    }

    /// Reads the next batch while the client works on the last one.
    pub(crate) fn prepare_next(&mut self) {
        let batch = self.next();
        self.listing.iter_mut().zip([batch]).for_each(|(listing, batch)| listing.prepared = Some(batch));
    }

    fn next_batch(&mut self) -> anyhow::Result<Batch> {
        let mut batch = Batch::default();
        let mut bytes = 0;
        while batch.items.len() < BATCH_ENTRIES && bytes < CHUNK_BYTES {
            let listing = self.listing.as_mut().context("no listing has started")?;
            let mut entry = match listing.items.next().transpose()? {
                Some(Listed::Entry(entry, _)) => entry,
                Some(other) => {
                    self.has_failed.set(self.has_failed.get() || matches!(other, Listed::Unreadable(_)));
                    batch.items.push(other);
                    continue;
                }
                None => return Ok(Batch { is_last: true, ..batch }),
            };
            let is_settled = listing.round.is_settled(&entry);
            match listing.pass {
                Pass::First if is_settled => {
                    self.sources[listing.index].settled.insert(stamp(&self.hasher, &entry), false);
                }
                Pass::First if entry.kind == Kind::File => continue,
                Pass::Live if !is_settled => entry.changed = listing.round.unique_time(),
                _ => {}
            }
            let is_inline = (1..=INLINE_BYTES).contains(&entry.size) && entry.changed.0 >= listing.since;
            // The client meets an error again if it needs the file.
            let content = is_inline.then(|| self.read(&entry, 0).ok()).flatten().map(|chunk| chunk.bytes);
            let xattrs: usize = entry.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
            bytes += entry.path.len() + xattrs + content.as_ref().map_or(0, Bytes::len);
            batch.items.push(Listed::Entry(entry, content));
        }
        Ok(batch)
    }

    /// Reads a part of a file of the current listing.
    pub(crate) fn read(&self, entry: &Entry, offset: u64) -> anyhow::Result<Chunk> {
        self.read_chunk(entry, offset).inspect_err(|_| self.has_failed.set(true))
    }

    fn read_chunk(&self, entry: &Entry, offset: u64) -> anyhow::Result<Chunk> {
        let Listing { index, pass, .. } = *self.listing.as_ref().context("no listing has started")?;
        let source = &self.sources[index];
        let is_staged = pass == Pass::Captured && source.staged.contains(&(entry.device, entry.inode));
        let file = match (&self.staging, &source.snapshot) {
            (Some(staging), _) if is_staged => File::open(copy_path(staging, index, entry))?,
            (_, Some(snapshot)) if pass == Pass::Live => snapshot.root.open_file(entry)?,
            _ => source.root.open_file(entry)?,
        };
        let mut bytes = vec![0; usize::try_from(entry.size.saturating_sub(offset))?.min(CHUNK_BYTES)];
        file.read_exact_at(&mut bytes, offset)?;
        let end = offset + bytes.len() as u64;
        let hole = if staging::is_zeros(&bytes) { staging::next_data(&file, end).min(entry.size) - end } else { 0 };
        let is_valid = pass != Pass::Captured || is_staged || walk::is_unchanged(&file, entry)?;
        ensure!(is_valid, "it changed after the volume was captured");
        Ok(Chunk { bytes: bytes.into(), hole: Added(hole - hole % CHUNK_BYTES as u64) })
    }

    /// Takes the state that [`Pass::Captured`] lists. The error says why there is no consistent one.
    pub(crate) fn capture(&mut self, max_pause: Duration) -> anyhow::Result<Captured> {
        self.listing = None;
        let mut pause = Duration::ZERO;
        if !self.has_failed.get() && self.is_at_rest()? {
            return Ok(Captured { differs: vec![false; self.sources.len()], pause });
        }
        for number in 1.. {
            let round = self.start_round();
            let started = Instant::now();
            if !self.stage(&round, None)? {
                break;
            }
            if round.writers.is_empty() {
                if self.sources.iter().all(|source| source.root.is_image_store()) {
                    ensure!(number < MAX_IMAGE_STORE_ROUNDS, "builds, pushes or pulls keep changing it");
                } else {
                    ensure!(number < MAX_ROUNDS, "a program that is not one of its containers keeps changing it");
                }
                std::thread::sleep(SETTLING);
            } else if number > 1 || started.elapsed() < SETTLING {
                // After a long round, another one leaves less for the pause.
                pause = self.stage_frozen(max_pause)?;
                break;
            }
        }
        Ok(Captured { differs: self.sources.iter().map(|source| source.differs).collect(), pause })
    }

    /// Whether the first pass has listed everything. It needs no disk space, and stops at the first change.
    fn is_at_rest(&self) -> anyhow::Result<bool> {
        for source in &self.sources {
            let is_known = |item| match item {
                Listed::Entry(entry, _) => source.settled.contains_key(&stamp(&self.hasher, &entry)),
                Listed::Unreadable(_) => false,
                Listed::Mount(_) => true,
            };
            if !source.root.walk()?.without_xattrs().map(|found| found.item).all(is_known) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn stage_frozen(&mut self, limit: Duration) -> anyhow::Result<Duration> {
        let round = self.start_round();
        let pause = Pause::start(self.layout, &self.freezer, round.writers.clone(), limit)?;
        let staged = self.stage(&round, Some(pause.started + limit));
        let is_complete = self.start_round().writers.is_subset(&round.writers);
        let duration = pause.started.elapsed();
        drop(pause);
        if duration > limit {
            bail!("its changes cannot be copied within backup-max-pause, which is {limit:?}");
        }
        ensure!(is_complete, "another container started to use it during the pause");
        staged.map(|_| duration)
    }

    fn start_round(&self) -> Round {
        let start = Timestamp::now();
        let containers = Containers::find(&self.freezer);
        let writers = self.sources.iter().flat_map(|source| containers.writers(&source.root.path)).collect();
        Round { start, mapped: containers.mapped_inodes(&writers), writers }
    }

    /// Runs a round. Returns whether it found anything that was not known as settled.
    fn stage(&mut self, round: &Round, deadline: Option<Instant>) -> anyhow::Result<bool> {
        let mut has_changes = false;
        for index in 0..self.sources.len() {
            if self.sources[index].take_snapshot(round) {
                self.sources[index].differs = true;
                has_changes |= self.sources.len() > 1 && !round.writers.is_empty();
                continue;
            }
            let mut listing = self.create_listing(index).context(NO_SPACE)?;
            let mut settled = HashMap::with_capacity(self.sources[index].settled.len());
            let mut staged = HashSet::new();
            let mut differs = false;
            for found in self.sources[index].root.walk()? {
                ensure!(deadline.is_none_or(|deadline| Instant::now() <= deadline), "the pause has ended");
                let mut item = found.item;
                if let Listed::Entry(entry, _) = &mut item {
                    let stamp = stamp(&self.hasher, entry);
                    let known = self.sources[index].settled.get(&stamp).copied();
                    let is_staged = known.unwrap_or(entry.kind == Kind::File);
                    differs |= known.is_none();
                    let is_first_link = is_staged && staged.insert((entry.device, entry.inode));
                    let copied = match known {
                        None if is_first_link => self.copy(index, entry, found.disk_bytes, deadline)?,
                        _ => Ok(()),
                    };
                    match copied {
                        Ok(()) if known.is_some() || round.is_settled(entry) => drop(settled.insert(stamp, is_staged)),
                        Ok(()) => entry.changed = round.unique_time(),
                        Err(error) => {
                            item = Listed::Unreadable(format!("{}: {error}", entry.relative_path().display()));
                        }
                    }
                }
                listing.write_all(&protocol::encode(&item, 0)?).context(NO_SPACE)?;
            }
            let source = &mut self.sources[index];
            (source.settled, source.staged) = (settled, staged);
            source.differs |= differs;
            has_changes |= differs;
            listing.flush().context(NO_SPACE)?;
        }
        Ok(has_changes)
    }

    fn create_listing(&mut self, index: usize) -> io::Result<BufWriter<File>> {
        let staging = match &mut self.staging {
            Some(staging) => staging,
            none => {
                // Next to the volumes, so that reflinks work.
                fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.layout.volumes_dir)?;
                none.insert(StagingDir::create(&self.layout.volumes_dir)?)
            }
        };
        // Truncating an existing file would make ext4 flush it, also during the pause.
        let path = staging.path.join(index.to_string());
        let _ = fs::remove_file(&path);
        Ok(BufWriter::with_capacity(64 << 10, File::create_new(path)?))
    }

    /// Updates the copy of a file. The inner error concerns only that file.
    fn copy(
        &self,
        index: usize,
        entry: &Entry,
        disk_bytes: u64,
        deadline: Option<Instant>,
    ) -> anyhow::Result<io::Result<()>> {
        let failed = || format!("{} changes, and cannot be staged", entry.relative_path().display());
        let staging = self.staging.as_ref().context(NO_SPACE)?;
        let source = match self.sources[index].root.open_file(entry) {
            Ok(source) => source,
            Err(error) => return Ok(Err(error)),
        };
        let path = copy_path(staging, index, entry);
        let copy =
            File::options().read(true).write(true).create(true).truncate(false).open(path).with_context(failed)?;
        if staging::reflink(&source, &copy, entry.size).with_context(failed)? {
            return Ok(Ok(()));
        }
        let missing = disk_bytes.saturating_sub(copy.metadata()?.blocks() * 512);
        self.layout.check_space(&staging.path, missing).with_context(failed)?;
        match staging::synchronize(&source, &copy, entry.size, deadline) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Err(error).with_context(failed),
            result => Ok(result),
        }
    }
}

fn stamp(hasher: &RandomState, entry: &Entry) -> u64 {
    hasher.hash_one((&entry.path, entry.inode, entry.changed, entry.modified, entry.size))
}

fn copy_path(staging: &StagingDir, index: usize, entry: &Entry) -> PathBuf {
    staging.path.join(format!("{index}-{}-{}", entry.device, entry.inode))
}
