//! A restic repository. Only this module uses rustic_core.

mod archive;
mod backend;
mod check;
mod extract;
mod holes;
mod join;
mod keys;
mod lock;
mod nodes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use corten_admin_api::backups::Summary;
use corten_backup::{Location, Objects, S3Options};
use corten_base::Random;
use rustic_core::TreeId;
use rustic_core::repofile::{Chunker, MasterKey, SnapshotFile};
use rustic_core::{
    ConfigOptions, Credentials, FileType, KeyOptions, LimitOption, OpenStatus, ProgressBars, PruneOptions, ReadBackend,
    RepositoryBackends, RepositoryOptions, RusticResult, WriteBackend,
};
use sha2::{Digest, Sha256};

pub(crate) use archive::{Archived, Listing, Writer};
use backend::Backend;
pub(crate) use extract::Reader;
use keys::Cipher;
pub(crate) use lock::{Lock, Locked};

/// The tag of all our snapshots. Others in the repository are left alone.
const TAG: &str = "corten";
const CLUSTER_TAG: &str = "cluster-";
const PARTIAL_TAG: &str = "partial";
/// Followed by the [`Stored::order`] of a backup that is dated before an earlier one.
const ORDER_TAG: &str = "order-";
/// Followed by the [`Stored::epoch`], unless that is 0.
const EPOCH_TAG: &str = "epoch-";
/// The directory with an empty file for each pinned backup. A tag would change the backup's ID.
const PINS: &str = "pins";
/// Time for another process to finish creating the repository.
const CREATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a repository is, and its password.
pub struct Access {
    /// The directory or the prefix.
    pub location: Location,
    /// For a bucket.
    pub s3: S3Options,
    /// It yields the key that encrypts all files.
    pub password: String,
}

/// An open repository. All methods block.
pub struct Repository {
    backend: Arc<Backend>,
    key: MasterKey,
}

/// A backup in a repository.
#[derive(Clone)]
pub(crate) struct Stored {
    pub(crate) summary: Summary,
    /// Rises with each backup of a cluster, even if a clock was wrong. It is usually the time in microseconds.
    pub(crate) order: i64,
    /// The epoch of the cluster. It falls if a cluster that a restore has replaced runs again.
    pub(crate) epoch: u64,
    tree: TreeId,
}

impl Stored {
    pub(crate) fn short_id(&self) -> &str {
        &self.summary.id[..8]
    }
}

impl Repository {
    /// Opens an existing repository.
    pub fn open(access: &Access) -> anyhow::Result<Self> {
        Self::open_with(access, false)
    }

    /// Opens a repository, or creates it in an empty location.
    pub fn open_or_create(access: &Access) -> anyhow::Result<Self> {
        Self::open_with(access, true)
    }

    fn open_with(Access { location, s3, password }: &Access, may_create: bool) -> anyhow::Result<Self> {
        let backend = Arc::new(Backend::new(Objects::open(location, s3)?));
        let start = Instant::now();
        while backend.list(FileType::Config).explain()?.is_empty() {
            ensure!(may_create, "there is no backup repository in {location}");
            let failed = || format!("cannot create a repository in {location}");
            if let Some(key) = Self::create(&backend, password).with_context(failed)? {
                return Ok(Self { backend, key });
            }
            ensure!(
                start.elapsed() < CREATION_TIMEOUT,
                "{location} has `keys` of an interrupted first backup: delete it"
            );
            std::thread::sleep(Duration::from_millis(100 + Random::system().below(400) as u64));
        }
        match library(&backend, rustic_core::NoProgressBars)?.open(&Credentials::password(password)) {
            Ok(opened) => Ok(Self { backend, key: opened.key() }),
            Err(error) if error.is_incorrect_password() => {
                bail!("the password does not open the repository in {location}")
            }
            Err(error) => Err(error).explain().with_context(|| format!("cannot open the repository in {location}")),
        }
    }

    /// Returns `None` if another process is creating it.
    fn create(backend: &Arc<Backend>, password: &str) -> anyhow::Result<Option<MasterKey>> {
        for kind in [FileType::Snapshot, FileType::Index] {
            ensure!(backend.list(kind).explain()?.is_empty(), "it has the files of one that has lost its `config`");
        }
        let key = MasterKey::new();
        let file = keys::key_file(&key, password)?;
        let keys = || backend.list(FileType::Key).explain().map(|keys| keys.len());
        if keys()? > 0 {
            return Ok(None);
        }
        // Of two processes that write and then read, at least one sees the other.
        let name = format!("keys/{}", hex::encode(Sha256::digest(&file)));
        backend.files.put(&name, vec![file.into()])?;
        if keys()? > 1 {
            return backend.files.delete(&name).map(|()| None);
        }
        let mut config = ConfigOptions::default();
        // The library's content-defined chunker computes its tables for every file, which dominates with small ones.
        config.set_chunker = Some(Chunker::FixedSize);
        // Several packs are in memory at a time.
        config.set_datapack_size = "8MiB".parse().ok();
        config.set_datapack_growfactor = Some(0);
        config.set_treepack_growfactor = Some(0);
        let credentials = Credentials::Masterkey(key.clone());
        let created =
            library(backend, rustic_core::NoProgressBars)?.init(&credentials, &KeyOptions::default(), &config);
        created.explain().inspect_err(|_| drop(backend.files.delete(&name))).map(|_| Some(key))
    }

    /// Returns where it is.
    #[must_use]
    pub fn location(&self) -> &Location {
        self.backend.files.location()
    }

    /// Takes a shared or an exclusive lock. The error may be [`Locked`].
    pub(crate) fn lock(&self, exclusive: bool) -> anyhow::Result<Lock> {
        Lock::acquire(&self.backend, Cipher::new(&self.key), exclusive)
    }

    /// Takes a shared lock, unless the repository is read-only or full.
    pub(crate) fn lock_for_reading(&self) -> anyhow::Result<Option<Lock>> {
        match self.lock(false) {
            Err(error) if !error.is::<Locked>() => {
                eprintln!("warning: continuing without a lock, so do not prune meanwhile: {error:#}");
                Ok(None)
            }
            locked => locked.map(Some),
        }
    }

    /// Returns the backups of all clusters, newest first. A damaged one is only reported, so that others stay usable.
    pub(crate) fn backups(&self) -> anyhow::Result<Vec<Stored>> {
        let opened = self.reopen()?;
        let mut backups = Vec::new();
        for id in self.backend.list(FileType::Snapshot).explain()? {
            match opened.get_snapshots(&[id.to_hex().as_str()]).explain() {
                Ok(snapshots) => backups.extend(snapshots.iter().filter_map(describe)),
                Err(error) => eprintln!("warning: cannot read the backup {id}: {error:#}"),
            }
        }
        let pins = self.backend.files.list(PINS)?;
        backups.iter_mut().for_each(|it| it.summary.pinned = pins.iter().any(|(id, _)| *id == it.summary.id));
        backups.sort_by_key(|backup| std::cmp::Reverse(backup.order));
        Ok(backups)
    }

    /// Exempts a backup from the retention, or ends that. The caller has a lock.
    pub(crate) fn set_pinned(&self, id: &str, is_pinned: bool) -> anyhow::Result<()> {
        let name = format!("{PINS}/{id}");
        if is_pinned { self.backend.files.put(&name, Vec::new()) } else { self.backend.files.delete(&name) }
    }

    /// Deletes backups, and the data that no snapshot uses. Returns the bytes freed. The caller has the exclusive lock.
    pub(crate) fn remove(&self, backups: &[&Stored]) -> anyhow::Result<u64> {
        check::hide_expected_panics();
        let size =
            || anyhow::Ok(self.backend.files.list(FileType::Pack.dirname())?.iter().map(|(_, size)| size).sum::<u64>());
        let before = size()?;
        self.backend.files.remove_partial_files()?;
        for backup in backups {
            self.backend.remove(FileType::Snapshot, &backup.summary.id.parse().explain()?, false).explain()?;
        }
        // Whole packs go first, because rewriting the others needs space.
        for percent in [0, 10] {
            let opened = self.reopen()?;
            let options = PruneOptions::default().instant_delete(true).max_repack(LimitOption::Percentage(percent));
            let pruned = opened.prune_plan(&options).and_then(|plan| opened.prune(&options, plan)).explain();
            self.backend.check().and(pruned)?;
        }
        Ok(before.saturating_sub(size()?))
    }

    fn reopen(&self) -> anyhow::Result<rustic_core::Repository<OpenStatus>> {
        library(&self.backend, rustic_core::NoProgressBars)?.open(&Credentials::Masterkey(self.key.clone())).explain()
    }
}

fn library(backend: &Arc<Backend>, progress: impl ProgressBars) -> anyhow::Result<rustic_core::Repository<()>> {
    let backends = RepositoryBackends::new(Arc::clone(backend) as Arc<dyn WriteBackend>, None);
    rustic_core::Repository::new_with_progress(&RepositoryOptions::default().no_cache(true), &backends, progress)
        .explain()
}

fn describe(snapshot: &SnapshotFile) -> Option<Stored> {
    let cluster =
        snapshot.tags.iter().find_map(|tag| tag.strip_prefix(CLUSTER_TAG)).filter(|_| snapshot.tags.contains(TAG))?;
    let totals = snapshot.summary.clone().unwrap_or_default();
    let summary = Summary {
        id: snapshot.id.to_hex().to_string(),
        time: snapshot.time.timestamp(),
        cluster: cluster.to_owned(),
        complete: !snapshot.tags.contains(PARTIAL_TAG),
        bytes: totals.total_bytes_processed,
        added_bytes: totals.data_added_packed,
        pinned: false,
    };
    let order = snapshot.tags.iter().find_map(|tag| tag.strip_prefix(ORDER_TAG)?.parse().ok());
    let epoch = snapshot.tags.iter().find_map(|tag| tag.strip_prefix(EPOCH_TAG)?.parse().ok()).unwrap_or(0);
    Some(Stored { order: order.unwrap_or(summary.time.as_microsecond()), epoch, summary, tree: snapshot.tree })
}

/// Turns the library's errors, which are pages of advice, into one line.
trait Explain<T> {
    fn explain(self) -> anyhow::Result<T>;
}

impl<T> Explain<T> for RusticResult<T> {
    fn explain(self) -> anyhow::Result<T> {
        self.map_err(|error| {
            let line = error.display_log().split_whitespace().collect::<Vec<_>>().join(" ");
            let line = line.trim_start_matches("Error: ");
            let without_kind = |(message, rest): (&str, &str)| Some(format!("{message}{}", rest.split_once(')')?.1));
            anyhow!(line.split_once(" (kind: ").and_then(without_kind).unwrap_or_else(|| line.to_owned()))
        })
    }
}
