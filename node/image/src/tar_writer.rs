//! Writes tars whose bytes depend only on the entries: ustar headers, with PAX records for what does not fit.

use std::collections::HashMap;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{FileType, major, minor};
use tar::{EntryType, Header};

use crate::tree::{FileInfo, FileKind};

const BLOCK_BYTES: usize = 512;
const BUFFER_BYTES: usize = 256 << 10;

/// A tar that is being written.
pub struct TarWriter<W: Write> {
    output: BufWriter<W>,
    /// The first path of each file with several hard links.
    links: HashMap<(u64, u64), Vec<u8>>,
}

impl<W: Write> TarWriter<W> {
    /// Starts a tar. Writes are buffered.
    pub fn new(output: W) -> Self {
        Self { output: BufWriter::with_capacity(BUFFER_BYTES, output), links: HashMap::new() }
    }

    /// Appends an entry with a relative path. `open` is called if it has content. Sockets are skipped.
    pub fn append<R: Read>(
        &mut self,
        path: &Path,
        info: &FileInfo,
        open: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<()> {
        let mut name = path.as_os_str().as_bytes().to_vec();
        let first = info.inode.map(|inode| self.links.entry(inode).or_insert_with(|| name.clone()).clone());
        let first = first.filter(|first| *first != name);
        let (kind, size, link, device) = match (&info.kind, &first) {
            (_, Some(first)) => (EntryType::Link, 0, first.as_slice(), 0),
            (FileKind::Directory, _) => (EntryType::Directory, 0, &[][..], 0),
            (FileKind::File(size), _) => (EntryType::Regular, *size, &[][..], 0),
            (FileKind::Symlink(target), _) => (EntryType::Symlink, 0, target.as_os_str().as_bytes(), 0),
            (FileKind::Special(FileType::CharacterDevice, device), _) => (EntryType::Char, 0, &[][..], *device),
            (FileKind::Special(FileType::BlockDevice, device), _) => (EntryType::Block, 0, &[][..], *device),
            (FileKind::Special(FileType::Fifo, _), _) => (EntryType::Fifo, 0, &[][..], 0),
            (FileKind::Special(..), _) => return Ok(()),
        };
        if kind == EntryType::Directory {
            name.push(b'/');
        }
        let (mut header, mut records) = (header(kind, size), Vec::new());
        header.set_mode(info.mode);
        header.set_uid(info.uid.into());
        header.set_gid(info.gid.into());
        header.set_mtime(info.mtime.max(0).unsigned_abs());
        header.set_device_major(major(device))?;
        header.set_device_minor(minor(device))?;
        set_text(&mut header.as_old_mut().name, b"path", &name, &mut records);
        set_text(&mut header.as_old_mut().linkname, b"linkpath", link, &mut records);
        for (key, value) in &info.xattrs {
            add_record(&mut records, &[b"SCHILY.xattr.", key.as_slice()].concat(), value);
        }
        if !records.is_empty() {
            let mut extended = self::header(EntryType::XHeader, records.len() as u64);
            extended.set_path("PaxHeader")?;
            self.write(extended, records.len() as u64, records.as_slice())?;
        }
        if size == 0 { self.write(header, 0, io::empty()) } else { self.write(header, size, open()?) }
    }

    /// Writes the end of the tar and flushes it.
    pub fn finish(mut self) -> io::Result<()> {
        self.output.write_all(&[0; 2 * BLOCK_BYTES])?;
        self.output.flush()
    }

    fn write(&mut self, mut header: Header, size: u64, content: impl Read) -> io::Result<()> {
        header.set_cksum();
        self.output.write_all(header.as_bytes())?;
        if io::copy(&mut content.take(size), &mut self.output)? != size {
            return Err(io::Error::other("the file shrank while it was read"));
        }
        let padding = size.next_multiple_of(BLOCK_BYTES as u64) - size;
        self.output.write_all(&[0; BLOCK_BYTES][..padding as usize])
    }
}

fn header(kind: EntryType, size: u64) -> Header {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(0);
    header.set_uid(0);
    header.set_gid(0);
    header
}

fn set_text(field: &mut [u8], key: &[u8], value: &[u8], records: &mut Vec<u8>) {
    let length = value.len().min(field.len());
    field[..length].copy_from_slice(&value[..length]);
    if length < value.len() {
        add_record(records, key, value);
    }
}

/// Appends `LENGTH KEY=VALUE\n`, where the length includes its own digits.
fn add_record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let digits = |number: usize| number.ilog10() as usize + 1;
    let rest = key.len() + value.len() + 3;
    let length = rest + digits(rest + digits(rest));
    records.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
}
