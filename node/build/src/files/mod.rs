//! Reads contexts and images, and turns their files into layers. Everything here blocks.

mod archive;
mod chmod;
mod hashes;
mod layout;
mod memory;
mod select;
mod stubs;
mod users;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub(crate) use chmod::Chmod;
use corten_image::{FileInfo, Tree};
pub(crate) use hashes::Hashes;
pub(crate) use layout::{Destination, Layout};
pub(crate) use memory::ListMemory;
use rustix::fs::Stat;
pub(crate) use select::{Root, Selection, Selector};
pub(crate) use stubs::remove_stubs;
use tokio_util::sync::CancellationToken;
pub(crate) use users::resolve_owner;

use crate::{Error, Result};

/// Opens a regular file, resolving symlinks inside the tree.
pub(crate) fn open_file(root: &Tree, path: &Path) -> io::Result<File> {
    Opener::default().open(root, &root.resolve(path)?)
}

/// Returns the attributes of the file at a resolved path.
fn info_at(root: &Tree, path: &Path) -> io::Result<Option<(FileInfo, Stat)>> {
    root.descend(path.parent().unwrap_or(path))?.info(path.file_name().unwrap_or(".".as_ref()))
}

/// Opens files by resolved path. It keeps the last directory open, so it serves only one tree.
#[derive(Default)]
struct Opener(Option<(PathBuf, Tree)>);

impl Opener {
    fn open(&mut self, root: &Tree, path: &Path) -> io::Result<File> {
        let parent = path.parent().unwrap_or(path);
        let (_, directory) = match self.0.take() {
            Some(last) if last.0 == parent => self.0.insert(last),
            _ => self.0.insert((parent.to_owned(), root.descend(parent)?)),
        };
        directory.file(path.file_name().unwrap_or(".".as_ref()))
    }
}

/// Fails once the build is cancelled.
fn check(cancel: &CancellationToken) -> io::Result<()> {
    if cancel.is_cancelled() { Err(io::Error::other("the build was cancelled")) } else { Ok(()) }
}

/// A reader or writer that fails once the build is cancelled.
pub(crate) struct Cancellable<'a, T>(pub(crate) T, pub(crate) &'a CancellationToken);

impl<T: Write> Write for Cancellable<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check(self.1).and_then(|()| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl<T: io::Read> io::Read for Cancellable<'_, T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        check(self.1).and_then(|()| self.0.read(buffer))
    }
}

/// Creates a directory that only root can enter, since builds leave set-user-ID programs and secrets in it.
pub(crate) fn create_private_directory(path: &Path) -> Result<()> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    let created = created.and_then(|()| fs::DirBuilder::new().recursive(true).mode(0o700).create(path));
    created.map_err(Error::context(format!("cannot create {}", path.display())))
}

/// Removes a directory and its content, if it exists.
pub(crate) fn remove_directory(path: &Path) -> Result<()> {
    corten_base::remove_tree(path).map_err(Error::context(format!("cannot remove {}", path.display())))
}

pub(crate) fn recreate_directory(path: &Path) -> Result<()> {
    remove_directory(path).and_then(|()| create_private_directory(path))
}
