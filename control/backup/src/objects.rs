//! Whole files in a directory tree or below a prefix of a bucket: the storage of a backup repository.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use bytes::Bytes;
use corten_base::if_found;
use futures::TryStreamExt;
use object_store::aws::AmazonS3;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::runtime::Runtime;

use crate::client::{BRIEF, PATIENT, S3Options, explain};
use crate::directory::check_free_space;
use crate::location::Location;
use crate::name::temporary_name;

/// The directory of files that are being written.
const TEMPORARY: &str = "tmp";

/// Files by relative path. All methods block, and may be called from several threads.
pub struct Objects {
    location: Location,
    storage: Storage,
}

enum Storage {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

struct Bucket {
    brief: AmazonS3,
    patient: AmazonS3,
    has_responded: AtomicBool,
    prefix: String,
    runtime: Runtime,
}

impl Objects {
    /// Prepares access. Makes no request.
    pub fn open(location: &Location, s3: &S3Options) -> anyhow::Result<Self> {
        let storage = match location {
            Location::Local(path) => Storage::Directory(path.clone()),
            Location::S3 { bucket, key } => Storage::Bucket(Box::new(Bucket {
                brief: s3.client(bucket, BRIEF)?,
                patient: s3.client(bucket, PATIENT)?,
                has_responded: AtomicBool::new(false),
                prefix: key.clone(),
                runtime: tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?,
            })),
        };
        Ok(Self { location: location.clone(), storage })
    }

    /// Returns where the files are.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Writes a file durably, and completely or not at all. Unless it is small, it leaves a disk some free space.
    pub fn put(&self, name: &str, parts: Vec<Bytes>) -> anyhow::Result<()> {
        match &self.storage {
            Storage::Directory(root) => write(root, name, &parts),
            Storage::Bucket(bucket) => {
                bucket.request(name, async |client, path| client.put(path, parts.into_iter().collect()).await.map(drop))
            }
        }
        .with_context(|| format!("cannot write {}", self.location.join(name)))
    }

    /// Reads a file, or the part of a range that it has. `None` if it does not exist.
    pub fn get(&self, name: &str, range: Option<Range<u64>>) -> anyhow::Result<Option<Bytes>> {
        match &self.storage {
            Storage::Directory(root) => if_found(read(&root.join(name), range)).map_err(Into::into),
            Storage::Bucket(bucket) => bucket.request(name, async |client, path| {
                let read = match range {
                    Some(range) => client.get_range(path, range).await,
                    None => async { client.get(path).await?.bytes().await }.await,
                };
                if matches!(read, Err(object_store::Error::NotFound { .. })) { Ok(None) } else { read.map(Some) }
            }),
        }
        .with_context(|| format!("cannot read {}", self.location.join(name)))
    }

    /// Returns the name and size of each file below a directory, at any depth.
    pub fn list(&self, directory: &str) -> anyhow::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        match &self.storage {
            Storage::Directory(root) => list(&root.join(directory), &mut files).map_err(Into::into),
            Storage::Bucket(bucket) => bucket.request(directory, async |client, path| {
                let mut listing = client.list(Some(path));
                while let Some(object) = listing.try_next().await? {
                    files.extend(object.location.filename().map(|name| (name.to_owned(), object.size)));
                }
                Ok(())
            }),
        }
        .with_context(|| format!("cannot list {}", self.location.join(directory)))?;
        Ok(files)
    }

    /// Removes a file if it exists.
    pub fn delete(&self, name: &str) -> anyhow::Result<()> {
        match &self.storage {
            Storage::Directory(root) => remove(&root.join(name)).map_err(Into::into),
            Storage::Bucket(bucket) => bucket.request(name, async |client, path| match client.delete(path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                deleted => deleted,
            }),
        }
        .with_context(|| format!("cannot delete {}", self.location.join(name)))
    }

    /// Removes the partial files of killed processes. No other process may be writing.
    pub fn remove_partial_files(&self) -> anyhow::Result<()> {
        if let Storage::Directory(_) = self.storage {
            self.list(TEMPORARY)?.iter().try_for_each(|(name, _)| self.delete(&format!("{TEMPORARY}/{name}")))?;
        }
        Ok(())
    }
}

impl Bucket {
    fn request<T>(
        &self,
        name: &str,
        request: impl AsyncFnOnce(&AmazonS3, &object_store::path::Path) -> object_store::Result<T>,
    ) -> anyhow::Result<T> {
        let path = object_store::path::Path::parse(format!("{}/{name}", self.prefix))?;
        let client = if self.has_responded.load(Ordering::Relaxed) { &self.patient } else { &self.brief };
        let result = self.runtime.block_on(request(client, &path));
        self.has_responded.store(result.is_ok(), Ordering::Relaxed);
        result.map_err(explain)
    }
}

fn write(root: &Path, name: &str, parts: &[Bytes]) -> anyhow::Result<()> {
    /// Locks and indexes still fit on a full disk, so that it can be pruned.
    const SMALL_BYTES: usize = 1 << 20;
    let path = root.join(name);
    let temporary = root.join(TEMPORARY).join(temporary_name());
    create_dir(&root.join(TEMPORARY))?;
    let size: usize = parts.iter().map(Bytes::len).sum();
    if size > SMALL_BYTES {
        check_free_space(root, size as u64, "the repository")?;
    }
    let parent = path.parent().unwrap_or(root);
    create_dir(parent)?;
    corten_base::replace_via(&temporary, &path, |temporary| {
        let file = File::options().write(true).create_new(true).mode(0o600).open(temporary)?;
        let mut output = io::BufWriter::with_capacity(256 << 10, &file);
        parts.iter().try_for_each(|part| output.write_all(part))?;
        output.flush()?;
        file.sync_all()
    })?;
    Ok(corten_base::sync_dir(parent)?)
}

fn create_dir(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir() && !dir.as_os_str().is_empty()) else { return Ok(()) };
    create_dir(parent)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    corten_base::sync_dir(&dir.join(".."))
}

fn read(path: &Path, range: Option<Range<u64>>) -> io::Result<Bytes> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    let Range { start, end } = range.unwrap_or(0..size);
    let mut bytes = vec![0; usize::try_from(end.min(size).saturating_sub(start)).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes.into())
}

fn remove(path: &Path) -> io::Result<()> {
    if_found(fs::remove_file(path))?.and(path.parent()).map_or(Ok(()), corten_base::sync_dir)
}

fn list(dir: &Path, files: &mut Vec<(String, u64)>) -> io::Result<()> {
    for entry in if_found(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        match if_found(entry.metadata())? {
            Some(metadata) if metadata.is_dir() => list(&entry.path(), files)?,
            Some(metadata) => files.push((entry.file_name().to_string_lossy().into_owned(), metadata.len())),
            None => {}
        }
    }
    Ok(())
}
