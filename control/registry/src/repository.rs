//! A repository on disk. All methods block, and those that write need the repository's lock.
//!
//! ```text
//! <images>/registry/<name, + for />/manifests/<digest>   the media type of a manifest
//! <images>/registry/<name, + for />/tags/<tag>           the digest of a manifest; modified at the tag's logical time
//! <images>/registry/<name, + for />/untagged/<digest>    empty; modified when the manifest last lost a tag
//! <images>/registry/<name, + for />/blobs/<digest>       content whose digest is not SHA-256; a mount is a hard link
//! ```
//!
//! All other content of blobs and manifests is in the image store. The repository's lease there both protects it and is
//! the list of the blobs that the repository's clients may use.
//!
//! Invariant: a crash leaves at most unreferenced blobs. The directory is created before the lease and removed after
//! it, content is linked before its manifest is recorded, and a manifest outlives its tags.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use corten_base::if_found;
use corten_base::sync_dir;
use corten_image::{BlobWriter, ImageStore, Lease, REGISTRY_LEASE_PREFIX};

use crate::error::{Code, Error, Result};
use crate::manifest::Manifest;
use crate::names::{Digest, Name, Reference, Tag};

const BLOBS: &str = "blobs";
const MANIFESTS: &str = "manifests";
const TAGS: &str = "tags";
const UNTAGGED: &str = "untagged";
/// The file that is being written. There is one writer at a time.
const TEMPORARY: &str = "tmp";

pub(crate) struct Repository {
    pub(crate) name: Name,
    store: ImageStore,
    dir: PathBuf,
}

/// A manifest as it was pushed.
pub(crate) struct Stored {
    pub(crate) digest: Digest,
    pub(crate) media_type: String,
    pub(crate) file: File,
}

/// Returns the sorted names of the repositories in `parent`.
pub(crate) fn names(parent: &Path) -> Result<Vec<Name>> {
    entries(parent, |entry| Name::parse(&entry.replace('+', "/")).ok())
}

/// Returns the digest of a manifest that the repository in `parent` has.
pub(crate) fn stored_digest(parent: &Path, name: &Name, reference: &Reference) -> Option<String> {
    let dir = parent.join(directory_name(name));
    match reference {
        Reference::Tag(tag) => fs::read_to_string(dir.join(TAGS).join(tag.as_str())).ok(),
        Reference::Digest(digest) => dir.join(MANIFESTS).join(digest.as_str()).exists().then(|| digest.to_string()),
    }
}

impl Repository {
    pub(crate) fn new(store: ImageStore, parent: &Path, name: Name) -> Self {
        Self { dir: parent.join(directory_name(&name)), store, name }
    }

    /// Fails unless the repository exists.
    pub(crate) fn require(&self) -> Result<()> {
        if self.dir.try_exists()? { Ok(()) } else { Err(Code::NameUnknown.error(&self.name)) }
    }

    /// Adds content whose digest has been verified.
    pub(crate) fn add_blob(&self, digest: &Digest, content: BlobWriter) -> Result<()> {
        if digest.is_sha256() {
            return self.link(|lease| content.commit(lease)).map(drop);
        }
        content.sync()?;
        Ok(self.link_file(content.path(), digest)?)
    }

    /// Adds a blob that the repository `source` has. Returns false if it has been deleted meanwhile.
    pub(crate) fn mount(&self, digest: &Digest, source: &Name) -> Result<bool> {
        if digest.is_sha256() {
            return Ok(self.link(|lease| lease.add_blob(digest.as_str()))?.is_some());
        }
        let path = self.dir.with_file_name(directory_name(source)).join(BLOBS).join(digest.as_str());
        Ok(if_found(self.link_file(&path, digest))?.is_some())
    }

    /// Opens a blob of this repository.
    pub(crate) fn blob(&self, digest: &Digest) -> Result<Option<File>> {
        if !digest.is_sha256() {
            return Ok(if_found(File::open(self.blob_path(digest)))?);
        }
        if !self.lease()?.is_some_and(|lease| lease.has_blob(digest.as_str())) {
            return Ok(None);
        }
        match self.store.catalog().open_blob(digest.as_str()) {
            Err(corten_image::Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }

    /// Returns the digests of all blobs, including the content of manifests.
    pub(crate) fn blobs(&self) -> Result<Vec<Digest>> {
        let digests = self.lease()?.map(|lease| lease.blobs()).transpose()?.unwrap_or_default();
        let files = entries(&self.dir.join(BLOBS), |entry| Digest::parse(entry).ok())?;
        digests.iter().map(|digest| Digest::parse(digest)).chain(files.into_iter().map(Ok)).collect()
    }

    /// Returns the total size of those of these blobs that the repository has.
    pub(crate) fn size_of<'a>(&self, digests: impl IntoIterator<Item = &'a Digest>) -> Result<u64> {
        let size = |digest| self.blob(digest)?.map_or(Ok(0), |file| Ok(file.metadata()?.len()));
        digests.into_iter().map(size).sum()
    }

    /// Unlinks blobs. The store deletes those that nothing else uses.
    pub(crate) fn unlink<'a>(&self, digests: impl IntoIterator<Item = &'a Digest>) -> Result<()> {
        let (leased, files): (Vec<&Digest>, Vec<_>) = digests.into_iter().partition(|digest| digest.is_sha256());
        for digest in files {
            remove(&self.blob_path(digest))?;
        }
        let Some(lease) = self.lease()? else { return Ok(()) };
        Ok(lease.remove_blobs(leased.into_iter().map(Digest::as_str))?)
    }

    pub(crate) fn has_manifest(&self, digest: &Digest) -> Result<bool> {
        Ok(self.manifest_path(digest).try_exists()?)
    }

    /// Returns the sorted digests of all manifests.
    pub(crate) fn manifest_digests(&self) -> Result<Vec<Digest>> {
        entries(&self.dir.join(MANIFESTS), |entry| Digest::parse(entry).ok())
    }

    pub(crate) fn stored(&self, reference: &Reference) -> Result<Option<Stored>> {
        let digest = match reference {
            Reference::Digest(digest) => Some(digest.clone()),
            Reference::Tag(tag) => self.resolve(tag)?,
        };
        let Some(digest) = digest else { return Ok(None) };
        let Some(media_type) = if_found(fs::read_to_string(self.manifest_path(&digest)))? else {
            return Ok(None);
        };
        let missing = || Code::Unknown.error(format!("the content of {digest} is missing; push it again"));
        let file = self.blob(&digest)?.ok_or_else(missing)?;
        Ok(Some(Stored { digest, media_type, file }))
    }

    pub(crate) fn manifest(&self, digest: &Digest) -> Result<Option<Manifest>> {
        let Some(mut stored) = self.stored(&Reference::Digest(digest.clone()))? else { return Ok(None) };
        let mut content = Vec::new();
        stored.file.read_to_end(&mut content)?;
        let damaged =
            |error: Error| Code::Unknown.error(format!("delete the damaged manifest {digest}: {}", error.message));
        Manifest::parse(&stored.media_type, &content).map(Some).map_err(damaged)
    }

    /// Whether a manifest is intact, and has all the blobs that it requires.
    pub(crate) fn is_complete(&self, digest: &Digest) -> bool {
        let has_blob = |blob| self.blob(blob).is_ok_and(|file| file.is_some());
        let manifest = self.manifest(digest).ok().flatten();
        manifest.as_ref().is_some_and(|manifest| manifest.required_blobs.iter().all(has_blob))
    }

    /// Records that a stored manifest was pushed again, to another server.
    pub(crate) fn mark_pushed(&self, digest: &Digest) -> Result<()> {
        File::open(self.manifest_path(digest))?.set_modified(corten_base::Clock::system().now().into())?;
        remove(&self.untagged_path(digest)).map(drop)
    }

    /// Returns when a manifest was last pushed.
    pub(crate) fn pushed_at(&self, digest: &Digest) -> Result<SystemTime> {
        Ok(self.manifest_path(digest).metadata()?.modified()?)
    }

    /// Returns when a manifest last lost a tag, if it did so after its last push.
    pub(crate) fn untagged_at(&self, digest: &Digest) -> Result<Option<SystemTime>> {
        Ok(if_found(self.untagged_path(digest).metadata().and_then(|metadata| metadata.modified()))?)
    }

    /// Stores a manifest whose blobs and children have been checked.
    pub(crate) fn put_manifest(
        &self,
        digest: &Digest,
        media_type: &str,
        content: BlobWriter,
        tags: &[Tag],
    ) -> Result<()> {
        self.add_blob(digest, content)?;
        self.write(&self.manifest_path(digest), media_type)?;
        for tag in tags {
            self.record_untagging(tag)?;
            self.write(&self.tag_path(tag), digest.as_str())?;
        }
        remove(&self.untagged_path(digest)).map(drop)
    }

    /// Removes a manifest whose tags have been removed. Its content stays linked.
    pub(crate) fn remove_manifest(&self, digest: &Digest) -> Result<()> {
        remove(&self.untagged_path(digest))?;
        remove(&self.manifest_path(digest)).map(drop)
    }

    /// Removes a manifest and its tags, and returns it unless it was damaged. Its content stays linked.
    pub(crate) fn delete_manifest(&self, digest: &Digest) -> Result<Option<Manifest>> {
        let manifest = self.manifest(digest).ok().flatten();
        for tag in self.tags_by_manifest()?.remove(digest).unwrap_or_default() {
            self.remove_tag(&tag)?;
        }
        self.remove_manifest(digest).map(|()| manifest)
    }

    /// Points a tag at a manifest, with a time in microseconds since 1970.
    pub(crate) fn set_tag(&self, tag: &Tag, digest: &Digest, time: u64) -> Result<()> {
        self.create()?;
        self.record_untagging(tag)?;
        let temporary = self.dir.join(TEMPORARY);
        let mut file = File::create(&temporary)?;
        file.write_all(digest.as_str().as_bytes())?;
        file.set_modified(UNIX_EPOCH + Duration::from_micros(time))?;
        file.sync_all()?;
        fs::rename(temporary, self.tag_path(tag))?;
        sync_dir(&self.dir.join(TAGS))?;
        remove(&self.untagged_path(digest)).map(drop)
    }

    /// Returns each tag's manifest, and its time in microseconds since 1970.
    pub(crate) fn dated_tags(&self) -> Result<BTreeMap<Tag, (Digest, u64)>> {
        let mut tags = BTreeMap::new();
        for tag in self.tags()? {
            let time = self.tag_path(&tag).metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            let time = u64::try_from(time.as_micros()).unwrap_or(0);
            tags.extend(self.resolve(&tag)?.map(|digest| (tag, (digest, time))));
        }
        Ok(tags)
    }

    /// Returns the sorted tags.
    pub(crate) fn tags(&self) -> Result<Vec<Tag>> {
        entries(&self.dir.join(TAGS), Tag::parse)
    }

    /// Returns the tags of each manifest that has any.
    pub(crate) fn tags_by_manifest(&self) -> Result<BTreeMap<Digest, Vec<Tag>>> {
        let mut tags: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for tag in self.tags()? {
            if let Some(digest) = self.resolve(&tag)? {
                tags.entry(digest).or_default().push(tag);
            }
        }
        Ok(tags)
    }

    /// Returns whether the tag existed.
    pub(crate) fn remove_tag(&self, tag: &Tag) -> Result<bool> {
        self.record_untagging(tag)?;
        remove(&self.tag_path(tag))
    }

    /// Removes the repository if it has no content.
    pub(crate) fn remove_if_empty(&self) -> Result<()> {
        if self.blobs()?.is_empty() && self.manifest_digests()?.is_empty() {
            self.store.leases().release(&self.lease_name())?;
            if_found(fs::remove_dir_all(&self.dir))?;
        }
        Ok(())
    }

    /// Records that a tag is about to leave its manifest.
    fn record_untagging(&self, tag: &Tag) -> Result<()> {
        let Some(digest) = self.resolve(tag)? else { return Ok(()) };
        match fs::create_dir_all(self.dir.join(UNTAGGED)).and_then(|()| File::create(self.untagged_path(&digest))) {
            // Deletions must work on a full disk. Retention keeps a manifest without this record.
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn create(&self) -> io::Result<()> {
        if !self.dir.join(TAGS).try_exists()? {
            [MANIFESTS, TAGS].into_iter().try_for_each(|name| fs::create_dir_all(self.dir.join(name)))?;
            self.dir.ancestors().take(2).try_for_each(sync_dir)?;
        }
        Ok(())
    }

    /// Creates the repository if necessary, and lets `add` add blobs to its lease.
    fn link<T>(&self, add: impl FnOnce(&Lease) -> corten_image::Result<T>) -> Result<T> {
        self.create()?;
        let lease = self.store.leases().persistent(&self.lease_name())?;
        let added = add(&lease)?;
        lease.sync()?;
        Ok(added)
    }

    /// Creates the repository if necessary, and adds a synced file as a blob that the image store cannot hold.
    fn link_file(&self, file: &Path, digest: &Digest) -> io::Result<()> {
        self.create()?;
        let path = self.blob_path(digest);
        if !path.try_exists()? {
            fs::create_dir_all(self.dir.join(BLOBS))?;
            fs::hard_link(file, &path)?;
            path.ancestors().skip(1).take(2).try_for_each(sync_dir)?;
        }
        Ok(())
    }

    pub(crate) fn resolve(&self, tag: &Tag) -> Result<Option<Digest>> {
        let digest = if_found(fs::read_to_string(self.tag_path(tag)))?;
        Ok(digest.and_then(|digest| Digest::parse(&digest).ok()))
    }

    fn lease(&self) -> Result<Option<Lease>> {
        Ok(self.store.leases().find(&self.lease_name())?)
    }

    /// A hash, because the name alone may fill a file name.
    fn lease_name(&self) -> String {
        Digest::of(self.name.as_str().as_bytes()).as_str().replace("sha256:", REGISTRY_LEASE_PREFIX)
    }

    fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.dir.join(BLOBS).join(digest.as_str())
    }

    fn manifest_path(&self, digest: &Digest) -> PathBuf {
        self.dir.join(MANIFESTS).join(digest.as_str())
    }

    fn untagged_path(&self, digest: &Digest) -> PathBuf {
        self.dir.join(UNTAGGED).join(digest.as_str())
    }

    fn tag_path(&self, tag: &Tag) -> PathBuf {
        self.dir.join(TAGS).join(tag.as_str())
    }

    /// Replaces a file atomically and durably.
    fn write(&self, path: &Path, text: &str) -> Result<()> {
        Ok(corten_base::write_atomic_via(&self.dir.join(TEMPORARY), path, text.as_bytes(), 0o644)?)
    }
}

fn directory_name(name: &Name) -> String {
    name.as_str().replace('/', "+")
}

/// Removes a file durably. Returns whether it existed.
fn remove(path: &Path) -> Result<bool> {
    let existed = if_found(fs::remove_file(path))?.is_some();
    path.parent().filter(|_| existed).map_or(Ok(()), sync_dir)?;
    Ok(existed)
}

/// Returns the sorted entries of a directory that `parse` accepts; none if it does not exist.
fn entries<T: Ord>(dir: &Path, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>> {
    let mut parsed = Vec::new();
    for entry in if_found(fs::read_dir(dir))?.into_iter().flatten() {
        parsed.extend(entry?.file_name().to_str().and_then(&parse));
    }
    parsed.sort();
    Ok(parsed)
}
