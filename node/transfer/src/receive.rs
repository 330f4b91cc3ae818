//! Writes a tree next to its place, and then puts it there.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use corten_image::ImageStore;
use corten_volume::Staged;
use rustix::fs::{Advice, AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

use crate::layout::{Layout, is_name};
use crate::protocol::{Entry, Item, Kind, Place};
use crate::staging::{self, StagingDir};
use crate::walk::{open_beneath, proc_path};

/// The name of the tree in its staging directory or image.
const TREE: &str = corten_volume::DATA;
/// After this much of a file, its writeback starts. So the disk works meanwhile, and the applications keep their cache.
const WRITEBACK_BYTES: u64 = 16 << 20;

/// A tree that is being written. Dropping it removes what was not committed.
pub(crate) struct Receiver<'a> {
    layout: &'a Layout,
    place: Place,
    top: OwnedFd,
    /// The directories that lead to the current entry. Their metadata is set when they are complete.
    parents: Vec<(OwnedFd, Entry)>,
    file: Option<OpenFile>,
    /// The first path of each file with several links.
    links: HashMap<(u64, u64), PathBuf>,
    /// An extended attribute that the file system does not support.
    unsupported: Option<String>,
    has_root: bool,
    pub(crate) is_finished: bool,
    /// Last, so that nothing in it is open when it is removed.
    staging: Staging,
}

enum Staging {
    Directory(StagingDir),
    /// With the name of its volume.
    Image(Staged, String),
}

impl Staging {
    /// Returns the parent of the tree.
    fn path(&self) -> &Path {
        match self {
            Self::Directory(directory) => &directory.path,
            Self::Image(image, _) => image.volume().root(),
        }
    }
}

struct OpenFile {
    /// `None` for another link to an earlier file.
    file: Option<File>,
    entry: Entry,
    length: u64,
    ends_in_hole: bool,
}

impl<'a> Receiver<'a> {
    pub(crate) fn start(layout: &'a Layout, place: Place, disk_bytes: u64) -> anyhow::Result<Self> {
        let path = layout.path(&place)?;
        let parent = match place {
            Place::Images => &path,
            Place::Manifests | Place::ConfigFile => bail!("a node's settings are not restored"),
            _ => path.parent().context("the root directory cannot be replaced")?,
        };
        let mode = if matches!(place, Place::Bind(_)) { 0o755 } else { 0o700 };
        let prepare = || {
            fs::DirBuilder::new().recursive(true).mode(mode).create(parent)?;
            staging::remove_abandoned(parent);
            layout.check_space(parent, disk_bytes)?;
            StagingDir::create(parent)
        };
        let staging = prepare().with_context(|| format!("cannot write to {}", parent.display()))?;
        if let Some(name) = path.file_name().filter(|_| place != Place::Images) {
            let is_mount = open_beneath(File::open(parent)?, Path::new(name), OFlags::PATH).err() == Some(Errno::XDEV);
            ensure!(!is_mount, "{} is a mount point, and cannot be replaced: unmount it", path.display());
        }
        Self::new(layout, place, Staging::Directory(staging))
    }

    pub(crate) fn start_image(layout: &'a Layout, name: String, image_bytes: u64) -> anyhow::Result<Self> {
        let place = Place::Volume(name.clone());
        layout.path(&place)?;
        Self::new(layout, place, Staging::Image(layout.volume_images().stage(image_bytes)?, name))
    }

    fn new(layout: &'a Layout, place: Place, staging: Staging) -> anyhow::Result<Self> {
        let top = File::open(staging.path())?.into();
        // Otherwise the tree would inherit the parent's default ACL.
        let _ = rustix::fs::fremovexattr(&top, "system.posix_acl_default");
        let (parents, links) = Default::default();
        Ok(Self {
            layout,
            place,
            staging,
            top,
            parents,
            file: None,
            links,
            unsupported: None,
            has_root: false,
            is_finished: false,
        })
    }

    pub(crate) fn write(&mut self, items: Vec<Item>) -> anyhow::Result<()> {
        self.layout.check_space(self.staging.path(), 1)?;
        for item in items {
            match item {
                Item::Entry(entry) => {
                    self.close_file()?;
                    let path = entry.relative_path().to_owned();
                    self.create(entry).with_context(|| format!("cannot create {path:?}"))?;
                }
                Item::Link { path, target } => {
                    self.close_file()?;
                    let [entry, target] = [path, target].map(|path| Entry { path, ..Entry::default() });
                    self.link(&entry, &target).with_context(|| format!("cannot create {:?}", entry.relative_path()))?;
                }
                Item::Hole(bytes) => {
                    let open = self.file.as_mut().context("a hole without a file")?;
                    (open.length, open.ends_in_hole) = (open.length.saturating_add(bytes), true);
                }
                Item::Content(bytes) => {
                    let open = self.file.as_mut().context("content without a file")?;
                    open.append(&bytes).with_context(|| format!("cannot write {:?}", open.entry.relative_path()))?;
                }
            }
        }
        Ok(())
    }

    /// Makes the tree durable. Returns a warning.
    pub(crate) fn finish(&mut self) -> anyhow::Result<Option<String>> {
        self.close_file()?;
        while !self.parents.is_empty() {
            self.leave_directory()?;
        }
        ensure!(self.has_root, "nothing was received");
        rustix::fs::syncfs(&self.top).context("cannot write to the disk")?;
        self.is_finished = true;
        Ok(self.unsupported.take().map(|name| format!("the file system refuses extended attributes such as {name}")))
    }

    /// Puts the tree in its place. Returns where the previous data is.
    pub(crate) fn commit(self, with_registry: bool) -> anyhow::Result<Option<PathBuf>> {
        ensure!(self.is_finished, "the data is incomplete");
        let tree = self.staging.path().join(TREE);
        if self.place == Place::Images {
            ImageStore::open(self.layout.path(&self.place)?)?.adopt(&tree, with_registry)?;
            return Ok(None);
        }
        // While the place is missing, pods wait for it.
        let aside = self.layout.set_aside(&self.place)?;
        drop(self.top);
        if let Staging::Image(image, name) = self.staging {
            image.commit(&name)?;
            return Ok(aside);
        }
        let path = self.layout.path(&self.place)?;
        fs::rename(&tree, &path).with_context(|| format!("cannot create {}", path.display()))?;
        corten_base::sync_dir(path.parent().unwrap_or(&path))?;
        Ok(aside)
    }

    /// Returns to the directory of an entry, which this receiver has created.
    fn enter_parent(&mut self, entry: &Entry) -> anyhow::Result<()> {
        let name = name_of(entry);
        ensure!(is_name(Path::new(name)), "the name is invalid");
        let parent = entry.path.strip_suffix(name.as_bytes()).map(|rest| rest.strip_suffix(b"/").unwrap_or_default());
        while self.parents.last().map(|(_, directory)| &directory.path[..]) != parent {
            ensure!(!self.parents.is_empty(), "its directory is missing");
            self.leave_directory()?;
        }
        Ok(())
    }

    fn link(&mut self, entry: &Entry, target: &Entry) -> anyhow::Result<()> {
        ensure!(!entry.path.is_empty() && is_name(Path::new(name_of(target))), "the link is invalid");
        self.enter_parent(entry)?;
        let (tree, _) = self.parents.first().context("its directory is missing")?;
        let parent = Path::new(".").join(target.relative_path().parent().context("the link is invalid")?);
        let directory = open_beneath(tree, &parent, OFlags::DIRECTORY)?;
        Ok(rustix::fs::linkat(directory, name_of(target), self.current_dir(), name_of(entry), AtFlags::empty())?)
    }

    /// Creates an entry, never in place of another one. A directory that exists is entered.
    fn create(&mut self, entry: Entry) -> anyhow::Result<()> {
        self.enter_parent(&entry)?;
        let name = name_of(&entry);
        self.has_root = true;
        let dir = self.current_dir();
        let private = Mode::from_raw_mode(0o700);
        let node = |kind, device| rustix::fs::mknodat(dir, name, kind, private, device);
        match &entry.kind {
            Kind::File => return self.create_file(entry),
            Kind::Directory => {
                // If anything else has the name, opening it fails.
                rustix::fs::mkdirat(dir, name, private)
                    .or_else(|error| if error == Errno::EXIST { Ok(()) } else { Err(error) })?;
                let fd = open_beneath(dir, Path::new(name), OFlags::DIRECTORY)?;
                self.parents.push((fd, entry));
                return Ok(());
            }
            Kind::Symlink(target) => {
                ensure!(!entry.path.is_empty(), "a volume cannot be a symbolic link");
                rustix::fs::symlinkat(OsStr::from_bytes(target), dir, name)?;
            }
            Kind::Fifo => node(FileType::Fifo, 0)?,
            Kind::BlockDevice(device) => node(FileType::BlockDevice, *device)?,
            Kind::CharacterDevice(device) => node(FileType::CharacterDevice, *device)?,
        }
        self.set_metadata(&entry)
    }

    fn create_file(&mut self, entry: Entry) -> anyhow::Result<()> {
        let (dir, name) = (self.current_dir(), name_of(&entry));
        let identity = (entry.device, entry.inode);
        let file = match self.links.get(&identity).filter(|_| entry.links > 1) {
            Some(first) => rustix::fs::linkat(&self.top, first, dir, name, AtFlags::empty()).map(|()| None)?,
            None => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                Some(rustix::fs::openat(dir, name, flags, Mode::from_raw_mode(0o600))?.into())
            }
        };
        if entry.links > 1 && file.is_some() {
            self.links.insert(identity, Path::new(TREE).join(entry.relative_path()));
        }
        self.file = Some(OpenFile { file, entry, length: 0, ends_in_hole: false });
        Ok(())
    }

    fn close_file(&mut self) -> anyhow::Result<()> {
        let Some(OpenFile { file: Some(file), entry, length, ends_in_hole }) = self.file.take() else { return Ok(()) };
        ensure!(length == entry.size, "{:?} has {length} of {} bytes", entry.relative_path(), entry.size);
        if ends_in_hole {
            file.set_len(length)?;
        }
        self.set_metadata(&entry)
    }

    fn leave_directory(&mut self) -> anyhow::Result<()> {
        self.parents.pop().map_or(Ok(()), |(_, entry)| self.set_metadata(&entry))
    }

    fn current_dir(&self) -> &OwnedFd {
        self.parents.last().map_or(&self.top, |(fd, _)| fd)
    }

    /// Sets the metadata of an entry of the current directory. A change of the owner clears set-ID bits and capabilities.
    fn set_metadata(&mut self, entry: &Entry) -> anyhow::Result<()> {
        let (dir, name) = (self.current_dir(), name_of(entry));
        let mut unsupported = None;
        let mut set = || {
            let owner = (Some(Uid::from_raw_unchecked(entry.uid)), Some(Gid::from_raw_unchecked(entry.gid)));
            rustix::fs::chownat(dir, name, owner.0, owner.1, AtFlags::SYMLINK_NOFOLLOW)?;
            for (key, value) in &entry.xattrs {
                match rustix::fs::lsetxattr(proc_path(dir.as_fd()).join(name), key, value, XattrFlags::empty()) {
                    Err(Errno::OPNOTSUPP) => unsupported = Some(key.clone()),
                    result => result?,
                }
            }
            if !matches!(entry.kind, Kind::Symlink(_)) {
                rustix::fs::chmodat(dir, name, Mode::from_raw_mode(entry.mode), AtFlags::empty())?;
            }
            let time = Timespec { tv_sec: entry.modified.0, tv_nsec: entry.modified.1.into() };
            let times = Timestamps { last_access: time, last_modification: time };
            rustix::fs::utimensat(dir, name, &times, AtFlags::SYMLINK_NOFOLLOW)
        };
        set().with_context(|| format!("cannot set the metadata of {:?}", entry.relative_path()))?;
        self.unsupported = self.unsupported.take().or(unsupported);
        Ok(())
    }
}

impl OpenFile {
    /// Blocks of zeros become holes.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(file) = &self.file {
            staging::write_blocks(file, self.length, bytes, |range| staging::is_data(&bytes[range]))?;
            if (self.length + bytes.len() as u64) / WRITEBACK_BYTES > self.length / WRITEBACK_BYTES {
                let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
            }
        }
        self.ends_in_hole = bytes.last().is_none_or(|byte| *byte == 0);
        self.length += bytes.len() as u64;
        Ok(())
    }
}

fn name_of(entry: &Entry) -> &OsStr {
    match entry.path.rsplit(|byte| *byte == b'/').next() {
        Some(name) if !entry.path.is_empty() => OsStr::from_bytes(name),
        _ => OsStr::new(TREE),
    }
}
