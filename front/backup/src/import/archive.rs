//! Turns a tar archive into the items of a tree.
//!
//! A node takes each entry within its directory, whereas an archive may have any order and omit directories. So a
//! directory is entered again, or made up, where an entry needs it.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use corten_transfer::{CHUNK_BYTES, Entry, Item, Kind};
use tar::EntryType;

use crate::progress::Progress;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The limit for the remembered directories.
const MAX_DIRECTORY_BYTES: usize = 256 << 20;

/// Passes the items to `write` in batches. Returns the length of the files.
pub(super) fn read(
    input: impl Read,
    progress: &Progress,
    write: impl FnMut(Vec<Item>) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
    let mut start = Vec::new();
    input.by_ref().take(2).read_to_end(&mut start)?;
    let is_gzip = start == GZIP_MAGIC;
    let input = io::Cursor::new(start).chain(input);
    let input: Box<dyn BufRead + '_> =
        if is_gzip { Box::new(BufReader::new(flate2::bufread::MultiGzDecoder::new(input))) } else { Box::new(input) };
    let mut archive = tar::Archive::new(Input { inner: input, has_ended: false });
    let mut tree = Tree {
        write,
        batch: Vec::new(),
        batch_bytes: 0,
        directories: HashMap::new(),
        directory_bytes: 0,
        current: None,
    };
    let mut total = 0;
    for file in archive.entries()? {
        let mut file = file.context("the input is not a complete tar archive, plain or with gzip")?;
        let path = file.path_bytes().escape_ascii().to_string();
        total += tree.add(&mut file, progress).with_context(|| format!("cannot import {path}"))?;
    }
    // A broken pipe can end the input between two files, which only the missing end marker shows.
    let mut input = archive.into_inner();
    // tar writes an archive without entries if it cannot find its argument.
    ensure!(
        !input.has_ended && tree.current.is_some(),
        "the archive is empty or incomplete: check the command that writes it"
    );
    // This verifies the checksum of gzip, and lets the writer end normally.
    let mut padding = Vec::new();
    while input.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut padding).context("the archive is damaged")? > 0 {
        ensure!(padding.drain(..).all(|byte| byte == 0), "the input continues after the archive: import one archive");
    }
    (tree.write)(tree.batch)?;
    Ok(total)
}

struct Input<R> {
    inner: R,
    has_ended: bool,
}

impl<R: Read> Read for Input<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.has_ended |= length == 0 && !buffer.is_empty();
        Ok(length)
    }
}

struct Tree<W> {
    write: W,
    batch: Vec<Item>,
    batch_bytes: usize,
    directories: HashMap<Bytes, Entry>,
    directory_bytes: usize,
    /// The directory that the node has entered last.
    current: Option<Bytes>,
}

impl<W: FnMut(Vec<Item>) -> anyhow::Result<()>> Tree<W> {
    fn add(&mut self, file: &mut tar::Entry<'_, impl Read>, progress: &Progress) -> anyhow::Result<u64> {
        let path = normalize(&file.path_bytes())?;
        let target = file.link_name_bytes().unwrap_or_default().into_owned();
        let header = file.header();
        let device = || {
            let (major, minor) = (header.device_major()?, header.device_minor()?);
            io::Result::Ok(rustix::fs::makedev(major.unwrap_or(0), minor.unwrap_or(0)))
        };
        let kind = match header.entry_type() {
            EntryType::XGlobalHeader => return Ok(0),
            EntryType::Link => {
                self.enter(parent(&path))?;
                return self.push(Item::Link { path, target: normalize(&target)? }, target.len()).map(|()| 0);
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => Kind::File,
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink(target.into()),
            EntryType::Fifo => Kind::Fifo,
            EntryType::Block => Kind::BlockDevice(device()?),
            EntryType::Char => Kind::CharacterDevice(device()?),
            other => bail!("its type {other:?} is not supported"),
        };
        let size = if kind == Kind::File { file.size() } else { 0 };
        let mut entry = Entry {
            mode: header.mode()? & 0o7777,
            uid: header.uid()?.try_into()?,
            gid: header.gid()?.try_into()?,
            modified: (header.mtime()?.try_into().unwrap_or_default(), 0),
            links: 1,
            path,
            kind,
            size,
            ..Entry::default()
        };
        for extension in file.pax_extensions()?.into_iter().flatten() {
            let extension = extension?;
            let key = extension.key()?;
            ensure!(!key.starts_with("GNU.sparse."), "sparse files need the format gnu: pass --format=gnu to tar");
            let xattr = key.strip_prefix("SCHILY.xattr.");
            entry.xattrs.extend(xattr.map(|name| (name.to_owned(), Bytes::copy_from_slice(extension.value_bytes()))));
        }
        if entry.kind == Kind::Directory {
            return self.add_directory(entry).map(|()| 0);
        }
        ensure!(!entry.path.is_empty(), "the top of the archive must be a directory");
        self.enter(parent(&entry.path))?;
        let bytes = weight(&entry);
        self.push(Item::Entry(entry), bytes)?;
        let mut left = size;
        while left > 0 {
            let mut chunk = Vec::new();
            let length = file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
            ensure!(length > 0, "the archive ends within it: check the command that writes it");
            left -= length as u64;
            progress.add(length as u64);
            self.push(Item::Content(chunk.into()), length)?;
        }
        Ok(size)
    }

    fn add_directory(&mut self, entry: Entry) -> anyhow::Result<()> {
        self.directory_bytes += weight(&entry);
        ensure!(
            self.directory_bytes <= MAX_DIRECTORY_BYTES,
            "there are too many directories: extract the archive first"
        );
        if !entry.path.is_empty() {
            self.enter(parent(&entry.path))?;
        }
        self.directories.insert(entry.path.clone(), entry.clone());
        self.push_directory(entry)
    }

    /// Makes a directory the node's current one.
    fn enter(&mut self, path: &[u8]) -> anyhow::Result<()> {
        let separators = path.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(index, _)| index);
        for directory in [0].into_iter().chain(separators).chain([path.len()]).map(|end| &path[..end]) {
            if self.current.as_ref().is_some_and(|current| contains(directory, current)) {
                continue;
            }
            // The top of a new volume is open to every user, too.
            let mode = if directory.is_empty() { 0o777 } else { 0o755 };
            let modified = (corten_base::Timestamp::now().as_second(), 0);
            let path = Bytes::copy_from_slice(directory);
            let known = self.directories.get(directory).cloned();
            self.push_directory(known.unwrap_or(Entry {
                path,
                kind: Kind::Directory,
                mode,
                modified,
                ..Entry::default()
            }))?;
        }
        self.current = Some(Bytes::copy_from_slice(path));
        Ok(())
    }

    fn push_directory(&mut self, entry: Entry) -> anyhow::Result<()> {
        self.current = Some(entry.path.clone());
        let bytes = weight(&entry);
        self.push(Item::Entry(entry), bytes)
    }

    fn push(&mut self, item: Item, bytes: usize) -> anyhow::Result<()> {
        self.batch.push(item);
        self.batch_bytes += bytes;
        if self.batch_bytes >= CHUNK_BYTES {
            self.batch_bytes = 0;
            (self.write)(std::mem::take(&mut self.batch))?;
        }
        Ok(())
    }
}

/// Returns the memory that an entry takes.
fn weight(entry: &Entry) -> usize {
    size_of::<Entry>()
        + entry.path.len()
        + entry.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
}

/// Returns a path relative to the top of the volume.
fn normalize(path: &[u8]) -> anyhow::Result<Bytes> {
    let names: Vec<&[u8]> = path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
    ensure!(!names.contains(&&b".."[..]), "it leads out of the volume");
    Ok(names.join(&b'/').into())
}

fn parent(path: &[u8]) -> &[u8] {
    &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)]
}

/// Whether a path is the directory, or below it.
fn contains(directory: &[u8], path: &[u8]) -> bool {
    directory.is_empty()
        || path.strip_prefix(directory).is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b'/'))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;

    use corten_transfer::{Client, Layout, Place};

    use super::*;

    /// Each entry is a type, a path, and the content or the target.
    fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (kind, path, text) in entries {
            let mut header = tar::Header::new_gnu();
            let content = if kind.is_file() { text.as_bytes() } else { &[] };
            header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
            header.as_old_mut().linkname[..text.len()].copy_from_slice(text.as_bytes());
            header.set_entry_type(*kind);
            header.set_size(content.len() as u64);
            header.set_mode(0o750);
            header.set_mtime(1000);
            header.set_uid(rustix::process::getuid().as_raw().into());
            header.set_gid(rustix::process::getgid().as_raw().into());
            header.set_cksum();
            builder.append(&header, content).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn import(dir: &Path, input: &[u8]) -> anyhow::Result<()> {
        let client = Client::local(Layout {
            data_dir: dir.into(),
            volumes_dir: dir.into(),
            docker_dir: dir.join("docker"),
            images_dir: dir.join("images"),
            manifests_dir: dir.join("manifests"),
            config_file: dir.join("config.yaml"),
            pause_file: dir.join("paused"),
            cgroup_root: "/corten-import-test".into(),
            reserved_bytes: 0,
        })?;
        client.receive(&Place::Volume("v".to_owned()), 0)?;
        read(input, &Progress::start("v", 0), |items| client.write(items))?;
        client.finish()?;
        client.commit(false).map(drop)
    }

    #[test]
    fn entries_may_come_in_any_order() {
        let plain = archive(&[
            (EntryType::Directory, "./", ""),
            (EntryType::Directory, "./global/", ""),
            (EntryType::Regular, "./global/a", "first"),
            (EntryType::Directory, "base", ""),
            (EntryType::Link, "base/link", "./global/a"),
            (EntryType::Symlink, "base/symlink", "/etc"),
            (EntryType::Regular, "/global/pg_control", "last"),
            (EntryType::Directory, ".", ""),
        ]);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&plain).unwrap();
        for input in [gzip.finish().unwrap(), plain] {
            let dir = tempfile::tempdir().unwrap();
            import(dir.path(), &input).unwrap();
            let volume = dir.path().join("v");
            assert_eq!(fs::read_to_string(volume.join("global/pg_control")).unwrap(), "last");
            assert_eq!(fs::read_to_string(volume.join("base/link")).unwrap(), "first");
            assert_eq!(fs::read_link(volume.join("base/symlink")).unwrap(), Path::new("/etc"));
            assert_eq!(volume.join("global/a").metadata().unwrap().nlink(), 2);
            for path in ["", "global", "global/a"] {
                let metadata = volume.join(path).metadata().unwrap();
                assert_eq!((metadata.mode() & 0o7777, metadata.mtime()), (0o750, 1000), "{path}");
            }
        }
    }

    #[test]
    fn a_damaged_or_escaping_archive_leaves_nothing() {
        let (dir, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(outside.path().join("secret"), "").unwrap();
        let top = (EntryType::Directory, ".", "");
        let symlink = (EntryType::Symlink, "out", outside.path().to_str().unwrap());
        let whole = archive(&[top, (EntryType::Regular, "a", "text")]);
        for (input, expected) in [
            (Vec::new(), "empty or incomplete"),
            (archive(&[]), "empty or incomplete"),
            (whole[..1536].to_vec(), "empty or incomplete"),
            (whole[..1026].to_vec(), "ends within it"),
            (whole.repeat(2), "continues after"),
            (b"error: unable to upgrade connection\n".repeat(99), "not a complete tar archive"),
            (archive(&[top, (EntryType::Regular, "../a", "")]), "leads out"),
            (archive(&[top, symlink, (EntryType::Regular, "out/a", "")]), "cannot create \"out\""),
            (archive(&[top, symlink, (EntryType::Link, "a", "out/secret")]), "cannot create \"a\""),
        ] {
            let error = format!("{:#}", import(dir.path(), &input).unwrap_err());
            assert!(error.contains(expected), "{error}");
            assert_eq!([&dir, &outside].map(|it| fs::read_dir(it).unwrap().count()), [0, 1], "{error}");
        }
    }
}
