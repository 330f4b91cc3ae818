//! The build cache: the layers of steps by key, and the directories of cache mounts. All methods may block.
//!
//! Records are not synced. A record that a power loss damaged, or whose layer is missing, is a cache miss.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_base::Clock;
use corten_image::{DiskReserve, ImageStore, Layer, Lease};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::files::{create_private_directory, remove_directory};
use crate::{Error, Result};

const LEASE_PREFIX: &str = "build-";
/// Charged for each entry's record and lease, so that the limit also bounds the number of entries.
const ENTRY_OVERHEAD_BYTES: u64 = 16 << 10;
/// Eviction keeps this fraction of a disk reserve free on top of it, for the writes between two checks.
const HEADROOM_RATIO: u64 = 8;
const UNMEASURABLE: u64 = 1 << 44;
const MAX_DESCRIPTION_CHARS: usize = 200;

/// An entry of the build cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheEntry {
    /// Unique ID.
    pub id: String,
    /// Its type.
    pub kind: CacheKind,
    /// The instruction that made it, or the ID of a cache mount.
    pub description: String,
    /// Size in bytes. A layer counts twice: as a tar and unpacked.
    pub size: u64,
    /// Time of creation.
    pub created: Timestamp,
    /// Time of the last use.
    pub last_used: Timestamp,
    /// Number of uses.
    pub usage_count: u64,
    /// A running build uses it.
    pub in_use: bool,
}

/// The type of a cache entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheKind {
    /// The layer of a step: BuildKit's `regular`.
    Layer,
    /// The directory of `RUN --mount=type=cache`: BuildKit's `exec.cachemount`.
    Mount,
}

/// Selects the cache entries to remove. The default selects all.
#[derive(Clone, Debug, Default)]
pub struct Prune {
    /// Only entries that have not been used for this long.
    pub unused_for: Option<Duration>,
    /// Stops when the cache is no larger than this, removing the least recently used first.
    pub keep_bytes: u64,
    /// Only entries with these IDs, unless it is empty.
    pub ids: Vec<String>,
    /// Only entries of this type.
    pub kind: Option<CacheKind>,
}

pub(crate) struct Cache {
    dir: PathBuf,
    store: ImageStore,
    limit: u64,
    clock: Clock,
    slots: Mutex<BTreeMap<String, Slot>>,
    /// Held while an entry's files or lease change.
    disk: Mutex<()>,
    /// Held while mounts are measured and entries are pruned.
    pruning: Mutex<()>,
}

struct Slot {
    record: Record,
    users: usize,
    /// The `usage_count` at which a mount's size was measured.
    measured_at: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Record {
    description: String,
    /// `None` for a cache mount.
    layer: Option<Layer>,
    size: u64,
    created: Timestamp,
    last_used: Timestamp,
    usage_count: u64,
}

/// Protects an entry from removal.
pub(crate) struct Use {
    cache: Arc<Cache>,
    pub(crate) id: String,
    /// When the entry was created.
    pub(crate) created: Timestamp,
}

impl Drop for Use {
    fn drop(&mut self) {
        if let Some(slot) = self.cache.slots.lock().get_mut(&self.id) {
            slot.users -= 1;
        }
    }
}

impl Cache {
    /// Reads the records, and removes what an interrupted change left.
    pub(crate) fn open(dir: &Path, store: ImageStore, limit: u64) -> Result<Self> {
        let (records, mounts) = (dir.join("records"), dir.join("mounts"));
        [&records, &mounts].into_iter().try_for_each(|path| create_private_directory(path))?;
        let leases: HashSet<String> = store.leases().names(LEASE_PREFIX)?.into_iter().collect();
        let mut slots = BTreeMap::new();
        for id in names(&records)? {
            let record =
                fs::read(records.join(&id)).ok().and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
            match record.filter(|record| record.layer.is_none() || leases.contains(&lease_name(&id))) {
                Some(record) => drop(slots.insert(id, Slot { record, users: 0, measured_at: None })),
                None => fs::remove_file(records.join(id)).map_err(Error::context("cannot remove a cache record"))?,
            }
        }
        for lease in leases.iter().filter(|lease| !slots.contains_key(&lease[LEASE_PREFIX.len()..])) {
            store.leases().release(lease)?;
        }
        for id in names(&mounts)?.iter().filter(|id| !slots.contains_key(*id)) {
            remove_directory(&mounts.join(id))?;
        }
        let (disk, pruning) = (Mutex::default(), Mutex::default());
        Ok(Self { dir: dir.to_owned(), store, limit, clock: Clock::system(), slots: Mutex::new(slots), disk, pruning })
    }

    /// Returns the layer of a step, and adds its blob to a lease.
    pub(crate) fn layer(self: &Arc<Self>, key: &str, lease: &Lease) -> Result<Option<(Layer, Use)>> {
        let _disk = self.disk.lock();
        let Some(layer) = self.slots.lock().get(key).and_then(|slot| slot.record.layer.clone()) else {
            return Ok(None);
        };
        if lease.add_blob(&layer.digest)?.is_none() {
            return Ok(None);
        }
        Ok(Some((layer, self.record_use(key, None)?)))
    }

    /// Records the last of `layers` as the result of a step, in place of an earlier one. The caller holds the layers.
    /// `created` is the time of a step that ran elsewhere.
    pub(crate) fn insert(
        self: &Arc<Self>,
        key: &str,
        description: &str,
        layers: &[Layer],
        created: Option<Timestamp>,
    ) -> Result<Use> {
        let _disk = self.disk.lock();
        if self.slots.lock().contains_key(key) {
            self.store.leases().release(&lease_name(key))?;
        }
        self.store.leases().persistent(&lease_name(key))?.add_layers(layers)?;
        let record = self.new_record(description, layers.last().cloned());
        self.record_use(key, Some(Record { created: created.unwrap_or(record.created), ..record }))
    }

    /// Returns a cache mount, whose directory may not exist yet. A private one has no other user.
    pub(crate) fn mount(self: &Arc<Self>, key: &str, description: &str, is_private: bool) -> Result<Use> {
        let _disk = self.disk.lock();
        let mut ids = (0_u32..).map(|instance| format!("{key}-{instance}"));
        let id = ids.find(|id| !is_private || self.users(id) == 0).unwrap_or_default();
        let is_new = !self.slots.lock().contains_key(&id);
        self.record_use(&id, is_new.then(|| self.new_record(description, None)))
    }

    pub(crate) fn mount_directory(&self, id: &str) -> PathBuf {
        self.dir.join("mounts").join(id)
    }

    pub(crate) fn users(&self, id: &str) -> usize {
        self.slots.lock().get(id).map_or(0, |slot| slot.users)
    }

    fn new_record(&self, description: &str, layer: Option<Layer>) -> Record {
        let (now, size) = (self.clock.now(), ENTRY_OVERHEAD_BYTES + layer.as_ref().map_or(0, |layer| 2 * layer.size));
        let description = description.chars().take(MAX_DESCRIPTION_CHARS).collect();
        Record { description, layer, size, created: now, last_used: now, usage_count: 0 }
    }

    /// Marks an entry as used, after replacing its record if one is given. The caller holds `disk`.
    fn record_use(self: &Arc<Self>, id: &str, replacement: Option<Record>) -> Result<Use> {
        let mut slots = self.slots.lock();
        if let Some(record) = replacement {
            let users = slots.get(id).map_or(0, |slot| slot.users);
            slots.insert(id.to_owned(), Slot { record, users, measured_at: None });
        }
        let slot = slots.get_mut(id).ok_or_else(|| Error::failed(format!("cache entry {id} is missing")))?;
        (slot.record.last_used, slot.record.usage_count) = (self.clock.now(), slot.record.usage_count + 1);
        slot.users += 1;
        let record = slot.record.clone();
        drop(slots);
        let used = Use { cache: Arc::clone(self), id: id.to_owned(), created: record.created };
        self.save(id, &record).map_err(Error::context("cannot write a cache record"))?;
        Ok(used)
    }

    /// Overwrites a record in place with one write. Replacing it by rename or truncation would make ext4 flush it.
    fn save(&self, id: &str, record: &Record) -> std::io::Result<()> {
        let mut file =
            fs::File::options().write(true).create(true).truncate(false).open(self.dir.join("records").join(id))?;
        let mut json = serde_json::to_vec(record)?;
        json.resize(json.len().max(file.metadata()?.len() as usize), b' ');
        std::io::Write::write_all(&mut file, &json)
    }

    /// Returns the entries, most recently used first.
    pub(crate) fn entries(&self) -> Vec<CacheEntry> {
        let entry = |(id, Slot { record, users, .. }): (&String, &Slot)| CacheEntry {
            id: id.clone(),
            kind: if record.layer.is_some() { CacheKind::Layer } else { CacheKind::Mount },
            description: record.description.clone(),
            size: record.size,
            created: record.created,
            last_used: record.last_used,
            usage_count: record.usage_count,
            in_use: *users > 0,
        };
        let mut entries: Vec<_> = self.slots.lock().iter().map(entry).collect();
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.last_used));
        entries
    }

    /// Removes the least recently used entries while the cache is above its limit.
    pub(crate) fn enforce_limit(&self) {
        if let Err(error) = self.prune(&Prune { keep_bytes: self.limit, ..Prune::default() }) {
            tracing::warn!(%error, "cannot reduce the build cache to its limit");
        }
    }

    /// Removes the least recently used entries until `bytes` can be written outside the reserve, or else fails.
    ///
    /// The disk is measured after each removal, because a layer that an image also has frees nothing.
    pub(crate) fn make_room(&self, reserve: &DiskReserve, bytes: u64) -> std::io::Result<()> {
        let (initial, reserved) = reserve.measure(&self.dir)?;
        let headroom = reserved.bytes / HEADROOM_RATIO;
        let has_room = || reserve.check(&self.dir, bytes.saturating_add(headroom)).is_ok();
        if has_room() {
            return Ok(());
        }
        // A step that writes faster than this frees space must be stopped without further delay.
        let floor = reserved.bytes.min(initial.bytes.saturating_sub(headroom));
        for entry in self.entries().iter().rev() {
            if let Err(error) = self.remove(entry) {
                tracing::warn!(%error, "cannot evict an entry of the build cache");
            }
            if has_room() || reserve.measure(&self.dir)?.0.bytes < floor {
                break;
            }
        }
        reserve.check(&self.dir, bytes)
    }

    pub(crate) fn prune(&self, options: &Prune) -> Result<Vec<CacheEntry>> {
        let _pruning = self.pruning.lock();
        self.measure_mounts();
        let mut removed = Vec::new();
        // First, or they would displace all older entries.
        for entry in self.entries().iter().filter(|entry| entry.size >= UNMEASURABLE) {
            self.remove(entry)?;
        }
        for entry in select(self.entries(), options, self.clock.now()) {
            if self.remove(&entry)? {
                removed.push(entry);
            }
        }
        Ok(removed)
    }

    /// Removes an entry, unless it has been used since it was listed.
    fn remove(&self, entry: &CacheEntry) -> Result<bool> {
        let _disk = self.disk.lock();
        let mut slots = self.slots.lock();
        if slots.get(&entry.id).is_none_or(|slot| slot.users > 0 || slot.record.last_used != entry.last_used) {
            return Ok(false);
        }
        slots.remove(&entry.id);
        drop(slots);
        // The record goes first, so that the next start completes an interrupted removal.
        let _ = fs::remove_file(self.dir.join("records").join(&entry.id));
        match entry.kind {
            CacheKind::Layer => self.store.leases().release(&lease_name(&entry.id))?,
            CacheKind::Mount => remove_directory(&self.mount_directory(&entry.id))?,
        }
        Ok(true)
    }

    fn measure_mounts(&self) {
        let is_stale = |slot: &Slot| {
            slot.record.layer.is_none() && slot.users == 0 && slot.measured_at != Some(slot.record.usage_count)
        };
        let slots = self.slots.lock();
        let stale: Vec<_> = slots
            .iter()
            .filter(|(_, slot)| is_stale(slot))
            .map(|(id, slot)| (id.clone(), slot.record.usage_count))
            .collect();
        drop(slots);
        for (id, usage_count) in stale {
            let size = ENTRY_OVERHEAD_BYTES + disk_usage(self.mount_directory(&id));
            if let Some(slot) = self.slots.lock().get_mut(&id) {
                (slot.record.size, slot.measured_at) = (size, Some(usage_count));
            }
        }
    }
}

/// Returns the entries to remove, given all of them with the most recently used first.
fn select(entries: Vec<CacheEntry>, options: &Prune, now: Timestamp) -> Vec<CacheEntry> {
    let mut total: u64 = entries.iter().map(|entry| entry.size).sum();
    let is_selected = |entry: &CacheEntry| {
        !entry.in_use
            && options.kind.is_none_or(|kind| kind == entry.kind)
            && (options.ids.is_empty() || options.ids.contains(&entry.id))
            && options.unused_for.is_none_or(|age| now.duration_since(entry.last_used).unsigned_abs() >= age)
    };
    let is_needed = |entry: &CacheEntry| {
        let before = total;
        total -= entry.size;
        before > options.keep_bytes
    };
    entries.into_iter().rev().filter(is_selected).take_while(is_needed).collect()
}

fn lease_name(id: &str) -> String {
    format!("{LEASE_PREFIX}{id}")
}

fn names(dir: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(dir).map_err(Error::context(format!("cannot read {}", dir.display())))?;
    Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// A tree that is too deep to measure exceeds every limit.
pub(crate) fn disk_usage(root: PathBuf) -> u64 {
    const PATH_MAX: usize = 4096;

    let (mut pending, mut bytes) = (vec![root], 0);
    while let Some(directory) = pending.pop() {
        if directory.as_os_str().len() >= PATH_MAX {
            return UNMEASURABLE;
        }
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            bytes += metadata.blocks() * 512 / if metadata.is_dir() { 1 } else { metadata.nlink().max(1) };
            pending.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
    bytes
}
