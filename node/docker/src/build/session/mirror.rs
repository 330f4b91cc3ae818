//! Updates a directory to match a client's list of files.
//!
//! Each entry is listed once, after its parent directory, so no path leads through a symlink.

use std::collections::HashMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};

use super::stat::{Stat, linux_mode};

/// Memory for the list, which allows about a million entries.
const MAX_LIST_BYTES: usize = 512 << 20;
/// Approximate memory of a listed entry, without its strings.
const ENTRY_OVERHEAD_BYTES: usize = 300;
/// Clients send four files at a time.
const MAX_OPEN_FILES: usize = 64;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

#[derive(Default)]
pub(super) struct Mirror {
    root: PathBuf,
    listed: HashMap<String, FileType>,
    list_bytes: usize,
    is_listed: bool,
    /// Total size of the listed files.
    pub(super) size: u64,
    /// Files whose content is awaited, by index.
    requested: HashMap<u32, Stat>,
    open: HashMap<u32, File>,
    /// Directories and hard links, which are completed last.
    deferred: Vec<Stat>,
}

impl Mirror {
    pub(super) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), ..Self::default() }
    }

    /// Applies the next entry of the list. Returns its index if its content is needed.
    pub(super) fn add(&mut self, mut stat: Stat) -> io::Result<Option<u32>> {
        stat.xattrs.retain(|name, _| is_kept_xattr(name.as_bytes()));
        let (index, kind) = (self.register(&stat)?, FileType::from_raw_mode(linux_mode(stat.mode)));
        let path = self.root.join(&stat.path);
        let existing = fs::symlink_metadata(&path).ok();
        if kind.is_file() && !stat.linkname.is_empty() {
            self.deferred.push(stat);
            return Ok(None);
        }
        if kind.is_dir() {
            if !existing.as_ref().is_some_and(|existing| existing.is_dir() && !has_xattrs(&path)) {
                remove(&path)?;
                fs::create_dir(&path)?;
            }
            self.deferred.push(stat);
            return Ok(None);
        }
        if let Some(existing) = existing {
            if is_unchanged(&path, &existing, &stat) {
                return Ok(None);
            }
            remove(&path)?;
        }
        match kind {
            FileType::RegularFile if stat.size > 0 => {
                self.requested.insert(index, stat);
                return Ok(Some(index));
            }
            FileType::Symlink => std::os::unix::fs::symlink(&stat.linkname, &path)?,
            _ => {
                let [major, minor] = [stat.devmajor, stat.devminor].map(|number| u32::try_from(number).unwrap_or(0));
                rustix::fs::mknodat(CWD, &path, kind, Mode::empty(), rustix::fs::makedev(major, minor))?;
            }
        }
        set_attributes(&path, &stat).map(|()| None)
    }

    /// Checks an entry, and returns its index.
    fn register(&mut self, stat: &Stat) -> io::Result<u32> {
        let (index, kind) = (self.listed.len(), FileType::from_raw_mode(linux_mode(stat.mode)));
        let is = |path: &str, kind| self.listed.get(path) == Some(&kind);
        let (parent, name) =
            stat.path.rsplit_once('/').map_or((None, &*stat.path), |(parent, name)| (Some(parent), name));
        let is_valid = !["", ".", ".."].contains(&name)
            && parent.is_none_or(|parent| is(parent, FileType::Directory))
            && (!kind.is_file() || stat.linkname.is_empty() || is(&stat.linkname, FileType::RegularFile));
        if !is_valid || self.is_listed || self.listed.insert(stat.path.clone(), kind).is_some() {
            return Err(io::Error::other(format!("invalid entry {:?} in the list of files", stat.path)));
        }
        let xattrs = stat.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        self.list_bytes += ENTRY_OVERHEAD_BYTES + 2 * stat.path.len() + stat.linkname.len() + xattrs;
        if self.list_bytes > MAX_LIST_BYTES {
            return Err(io::Error::other("it has too many files: exclude some in .dockerignore"));
        }
        self.size = self.size.saturating_add(if kind.is_file() { stat.size.unsigned_abs() } else { 0 });
        u32::try_from(index).map_err(io::Error::other)
    }

    pub(super) fn end_list(&mut self) {
        self.is_listed = true;
    }

    /// Appends content to a requested file. Empty data ends the file.
    pub(super) fn write(&mut self, index: u32, data: &[u8]) -> io::Result<()> {
        let stat = self.requested.get(&index).filter(|_| self.open.len() <= MAX_OPEN_FILES);
        let stat = stat.ok_or_else(|| io::Error::other(format!("unexpected content for entry {index}")))?;
        let path = self.root.join(&stat.path);
        let mut file = self.open.remove(&index).map_or_else(|| File::create_new(&path), Ok)?;
        if !data.is_empty() {
            file.write_all(data)?;
            self.open.insert(index, file);
            return Ok(());
        }
        // Clients send no content for a file that they cannot open.
        if file.metadata()?.len() == 0 {
            return Err(io::Error::other(format!("the client cannot read {}", stat.path)));
        }
        set_attributes(&path, stat)?;
        self.requested.remove(&index);
        Ok(())
    }

    /// Whether the list and all requested files have arrived.
    pub(super) fn is_complete(&self) -> bool {
        self.is_listed && self.requested.is_empty()
    }

    /// Creates the hard links, removes the files that were not listed, and sets the attributes of directories.
    pub(super) fn finish(self) -> io::Result<()> {
        let (links, directories): (Vec<&Stat>, Vec<&Stat>) =
            self.deferred.iter().partition(|stat| self.listed.get(&stat.path) == Some(&FileType::RegularFile));
        for link in links {
            let (path, target) = (self.root.join(&link.path), self.root.join(&link.linkname));
            let inode = fs::symlink_metadata(&target)?.ino();
            if !fs::symlink_metadata(&path).is_ok_and(|existing| existing.ino() == inode) {
                remove(&path)?;
                fs::hard_link(target, path)?;
            }
        }
        self.remove_unlisted("")?;
        directories.into_iter().try_for_each(|stat| {
            self.remove_unlisted(&stat.path)?;
            let path = self.root.join(&stat.path);
            let existing = fs::symlink_metadata(&path)?;
            if has_attributes(&existing, stat) { Ok(()) } else { set_attributes(&path, stat) }
        })
    }

    fn remove_unlisted(&self, directory: &str) -> io::Result<()> {
        for entry in fs::read_dir(self.root.join(directory))? {
            let path = Path::new(directory).join(entry?.file_name());
            if !path.to_str().is_some_and(|path| self.listed.contains_key(path)) {
                remove(&self.root.join(path))?;
            }
        }
        Ok(())
    }
}

/// Compares size, mode and time. A time in whole seconds proves nothing, because archives and package managers give the
/// same one to different files.
fn is_unchanged(path: &Path, existing: &Metadata, stat: &Stat) -> bool {
    let has_content = if existing.is_symlink() {
        fs::read_link(path).is_ok_and(|target| target.as_os_str() == stat.linkname.as_str())
    } else {
        existing.is_file() && existing.len() == stat.size.unsigned_abs() && existing.mtime_nsec() != 0
    };
    has_content && has_attributes(existing, stat) && !has_xattrs(path)
}

fn has_attributes(existing: &Metadata, stat: &Stat) -> bool {
    let (time, mode) = (time(stat), linux_mode(stat.mode));
    let is_same_link = existing.is_symlink() && FileType::from_raw_mode(mode).is_symlink();
    (is_same_link || existing.mode() == mode)
        && (existing.mtime(), existing.mtime_nsec()) == (time.tv_sec, time.tv_nsec)
        && stat.xattrs.is_empty()
}

fn time(stat: &Stat) -> Timespec {
    Timespec { tv_sec: stat.mod_time.div_euclid(NANOS_PER_SECOND), tv_nsec: stat.mod_time.rem_euclid(NANOS_PER_SECOND) }
}

fn set_attributes(path: &Path, stat: &Stat) -> io::Result<()> {
    let mode = linux_mode(stat.mode);
    if !FileType::from_raw_mode(mode).is_symlink() {
        fs::set_permissions(path, Permissions::from_mode(mode & 0o7777))?;
        for (name, value) in &stat.xattrs {
            rustix::fs::lsetxattr(path, name.as_str(), value, XattrFlags::empty())?;
        }
    }
    let times = Timestamps { last_access: time(stat), last_modification: time(stat) };
    Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Other attributes belong to the client's operating system.
fn is_kept_xattr(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name == b"security.capability"
}

fn has_xattrs(path: &Path) -> bool {
    let mut names = [0_u8; 256];
    match rustix::fs::llistxattr(path, &mut names[..]) {
        Ok(length) => names[..length].split(|byte| *byte == 0).any(is_kept_xattr),
        Err(error) => error != rustix::io::Errno::OPNOTSUPP,
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::IsADirectory => fs::remove_dir_all(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECTORY: u32 = 1 << 31 | 0o755;
    const SYMLINK: u32 = 1 << 27 | 0o777;

    /// Mirrors entries of path, mode, time and link target. Returns the paths whose content was requested.
    fn sync(root: &Path, entries: &[(&str, u32, i64, &str)]) -> io::Result<String> {
        let (mut mirror, mut requested) = (Mirror::new(root), Vec::new());
        for &(path, mode, mod_time, link) in entries {
            let stat = Stat { path: path.into(), mode, mod_time, linkname: link.into(), size: 1, ..Stat::default() };
            if let Some(index) = mirror.add(stat)? {
                mirror.write(index, b"x")?;
                mirror.write(index, b"")?;
                requested.push(path);
            }
        }
        mirror.end_list();
        assert!(mirror.is_complete());
        mirror.finish().map(|()| requested.join(" "))
    }

    #[test]
    fn only_changed_files_are_requested() {
        let root = tempfile::tempdir().unwrap();
        let (root, directory) = (root.path(), ("d", DIRECTORY, 1, ""));
        let first =
            [directory, ("d/a", 0o644, 1, ""), ("d/b", 0o644, 1, ""), ("d/c", 0o644, 1, "d/a"), ("e", 0o644, 0, "")];
        assert_eq!(sync(root, &first).unwrap(), "d/a d/b e");
        assert_eq!(sync(root, &first).unwrap(), "e");
        assert_eq!(sync(root, &[directory, ("d/a", 0o644, 2, ""), ("d/c", 0o644, 2, "d/a")]).unwrap(), "d/a");
        assert_eq!(fs::metadata(root.join("d/c")).unwrap().nlink(), 2);
        assert!(!root.join("d/b").exists() && !root.join("e").exists());
        assert_eq!(sync(root, &[("d", SYMLINK, 1, "elsewhere")]).unwrap(), "");
        assert_eq!(sync(root, &[directory, ("d/a", 0o644, 2, "")]).unwrap(), "d/a");
    }

    #[test]
    fn no_entry_leaves_the_directory() {
        let outer = tempfile::tempdir().unwrap();
        let root = outer.path().join("root");
        fs::create_dir(&root).unwrap();
        let (link, absolute) = (("link", SYMLINK, 1, ".."), outer.path().join("a"));
        for entries in [
            &[("../a", 0o644, 1, "")][..],
            &[("..", DIRECTORY, 1, "")],
            &[(absolute.to_str().unwrap(), 0o644, 1, "")],
            &[link, ("link/a", 0o644, 1, "")],
            &[("link", DIRECTORY, 1, ""), link],
            &[("a", 0o644, 1, "../a")],
        ] {
            assert!(sync(&root, entries).unwrap_err().to_string().starts_with("invalid entry"), "{entries:?}");
        }
        assert_eq!(fs::read_dir(outer.path()).unwrap().count(), 1);
    }
}
