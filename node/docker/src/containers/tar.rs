//! Copies directories out of and into a root file system as tar archives.
//!
//! Reading uses [`Tree`], and writing happens under `chroot`, so neither can leave its root.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use corten_image::{FileKind, TarWriter, Tree};
use corten_runtime::in_root;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use tar::EntryType;

const MAX_DEPTH: usize = 512;

/// Writes the entry `name` of `parent`, and everything below it, as a tar in which it is called `as_name`. If that is
/// empty, only the content of the directory is written.
pub(super) fn write_tar(parent: &Tree, name: &OsStr, as_name: &Path, output: impl Write) -> io::Result<()> {
    let mut tar = TarWriter::new(output);
    append(&mut tar, parent, name, as_name, 0)?;
    tar.finish()
}

fn append(tar: &mut TarWriter<impl Write>, parent: &Tree, name: &OsStr, path: &Path, depth: usize) -> io::Result<()> {
    let Some((info, _)) = parent.info(name)? else { return Ok(()) };
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!("directories are nested more than {MAX_DEPTH} deep")));
    }
    if !path.as_os_str().is_empty() {
        tar.append(path, &info, || parent.file(name))?;
    }
    if info.kind == FileKind::Directory {
        let directory = if name == "." { parent.clone() } else { parent.child(name)? };
        for child in directory.names()? {
            append(tar, &directory, &child, &path.join(&child), depth + 1)?;
        }
    }
    Ok(())
}

#[derive(Clone, Copy, Default)]
pub(super) struct ExtractOptions {
    /// Replaces the owners in the archive.
    pub(super) owner: Option<(u32, u32)>,
    /// Refuses to replace a directory by a file, or a file by a directory.
    pub(super) keep_types: bool,
}

/// Extracts a tar (plain, gzip or zstd) into an existing directory below `root`. Blocks.
pub(super) fn extract_tar(
    root: &OwnedFd,
    directory: &Path,
    input: impl Read + Send,
    options: ExtractOptions,
) -> io::Result<()> {
    in_root(root.as_fd(), || {
        std::env::set_current_dir(directory)?;
        let mut archive = tar::Archive::new(corten_image::decompress(input)?);
        let mut directory_times = Vec::new();
        for entry in archive.entries()? {
            let mut entry = entry?;
            if entry.header().entry_type() == EntryType::XGlobalHeader {
                continue;
            }
            let path = relative(&entry.path()?)?;
            let context = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
            let mtime = entry.header().mtime().unwrap_or(0);
            extract_entry(&mut entry, &path, options).map_err(context)?;
            // A directory's time changes with every entry that is added to it.
            if entry.header().entry_type().is_dir() {
                directory_times.push((path, mtime));
            } else {
                set_time(&path, mtime)?;
            }
        }
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        directory_times.iter().try_for_each(|(path, mtime)| set_time(path, *mtime))
    })
}

/// Returns an entry's path relative to the directory, which it may not leave.
fn relative(path: &Path) -> io::Result<PathBuf> {
    let mut result = PathBuf::from(".");
    for component in path.components() {
        match component {
            Component::Normal(name) => result.push(name),
            Component::ParentDir if result.as_os_str() == "." => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("{path:?} is outside of the directory"),
                ));
            }
            Component::ParentDir => drop(result.pop()),
            _ => {}
        }
    }
    Ok(result)
}

fn extract_entry(entry: &mut tar::Entry<'_, impl Read>, path: &Path, options: ExtractOptions) -> io::Result<()> {
    let header = entry.header().clone();
    let kind = header.entry_type();
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        fs::DirBuilder::new().mode(0o755).recursive(true).create(parent)?;
    }
    let existing = path.symlink_metadata().ok();
    match existing.as_ref().map(fs::Metadata::is_dir) {
        Some(is_dir) if options.keep_types && is_dir != kind.is_dir() => {
            let (old, new) = if is_dir { ("directory", "non-directory") } else { ("non-directory", "directory") };
            return Err(io::Error::other(format!("cannot overwrite {old} with {new}")));
        }
        Some(true) if !kind.is_dir() => fs::remove_dir_all(path)?,
        Some(false) => fs::remove_file(path)?,
        _ => {}
    }
    let link = entry.link_name()?.unwrap_or_default().into_owned();
    let special = |file_type| {
        let number = |number: io::Result<Option<u32>>| number.ok().flatten().unwrap_or(0);
        let device = rustix::fs::makedev(number(header.device_major()), number(header.device_minor()));
        rustix::fs::mknodat(CWD, path, file_type, Mode::empty(), device)
    };
    match kind {
        EntryType::Directory if existing.is_some_and(|existing| existing.is_dir()) => {}
        EntryType::Directory => fs::create_dir(path)?,
        EntryType::Symlink => symlink(link, path)?,
        EntryType::Link => return fs::hard_link(relative(&link)?, path),
        EntryType::Fifo => special(FileType::Fifo)?,
        EntryType::Char => special(FileType::CharacterDevice)?,
        EntryType::Block => special(FileType::BlockDevice)?,
        _ => {
            let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
            let mut file = io::BufWriter::with_capacity(128 << 10, file);
            if io::copy(entry, &mut file)? < entry.size() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            file.flush()?;
        }
    }
    let id = |id: io::Result<u64>| id.ok().and_then(|id| u32::try_from(id).ok()).unwrap_or(0);
    let (uid, gid) = options.owner.unwrap_or((id(header.uid()), id(header.gid())));
    lchown(path, Some(uid), Some(gid))?;
    if kind != EntryType::Symlink && path.symlink_metadata()?.mode() & 0o7777 != header.mode()? & 0o7777 {
        fs::set_permissions(path, fs::Permissions::from_mode(header.mode()? & 0o7777))?;
    }
    for extension in entry.pax_extensions()?.into_iter().flatten().flatten() {
        let name = extension.key_bytes().strip_prefix(b"SCHILY.xattr.");
        if let Some(name) = name.filter(|name| name.starts_with(b"user.") || *name == b"security.capability") {
            match rustix::fs::lsetxattr(path, name, extension.value_bytes(), XattrFlags::empty()) {
                Ok(()) | Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::PERM) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

fn set_time(path: &Path, seconds: u64) -> io::Result<()> {
    let time = Timespec { tv_sec: seconds.try_into().unwrap_or(0), tv_nsec: 0 };
    Ok(rustix::fs::utimensat(
        CWD,
        path,
        &Timestamps { last_access: time, last_modification: time },
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}
