//! Streaming tar reader that accepts what Go's `archive/tar` accepts: V7, ustar, star, GNU and PAX.
//!
//! The `tar` crate is unsuitable for layers: it splits PAX records at newlines, which binary xattrs contain, reads PAX
//! sparse files as regular ones, and rejects archives without final padding.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use rustix::fs::{FileType, Timespec, makedev};

use super::attributes::Attributes;
use super::pax::{Pax, decimal};

/// Bytes per write to an extracted file.
const MAX_WRITE_BYTES: u64 = 256 << 10;
const BLOCK: usize = 512;
const MAX_EXTENSION_BYTES: u64 = 1 << 20;
/// Offsets and lengths in the map of one sparse file.
const MAX_SPARSE_NUMBERS: usize = 2 << 20;

type Block = [u8; BLOCK];

pub(super) struct Entry {
    pub(super) path: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) attributes: Attributes,
}

pub(super) enum Kind {
    File(Option<Sparse>),
    Directory,
    Symlink(Vec<u8>),
    HardLink(Vec<u8>),
    /// A device with its number, or a FIFO.
    Special(FileType, u64),
}

pub(super) struct Sparse {
    size: u64,
    /// Offset and length of each run of data, alternating.
    map: Vec<u64>,
}

pub(super) struct Reader<R> {
    input: R,
    /// Unread data bytes of the current entry, and the padding after them.
    remaining: u64,
    padding: u64,
}

impl<R: Read> Reader<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, remaining: 0, padding: 0 }
    }

    pub(super) fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let (mut pax, mut long_name, mut long_link) = (Pax::default(), None, None);
        while let Some(header) = self.header()? {
            self.begin_data(unsigned(&header[124..136])?);
            match header[156] {
                b'x' => pax = Pax::parse(&self.extension()?)?,
                b'L' => long_name = Some(text(&self.extension()?)),
                b'K' => long_link = Some(text(&self.extension()?)),
                0 | b'0'..=b'7' | b'S' => return self.entry(&header, &pax, long_name, long_link).map(Some),
                // Global headers, volume labels and vendor entries describe no file.
                _ => (pax, long_name, long_link) = (Pax::default(), None, None),
            }
        }
        Ok(None)
    }

    /// Writes the content of the current entry. The holes of a sparse file stay holes.
    pub(super) fn extract(&mut self, sparse: Option<&Sparse>, file: &mut File) -> io::Result<()> {
        let Some(Sparse { size, map }) = sparse else { return self.copy(self.remaining, file) };
        let (runs, odd) = map.as_chunks();
        let mut end = 0;
        for &[offset, length] in runs {
            end = offset.checked_add(length).filter(|next| offset >= end && next <= size).ok_or_else(bad_sparse_map)?;
            file.seek(SeekFrom::Start(offset))?;
            self.copy(length, file)?;
        }
        if self.remaining > 0 || !odd.is_empty() {
            return Err(bad_sparse_map());
        }
        file.set_len(*size)
    }

    fn entry(
        &mut self,
        header: &Block,
        pax: &Pax,
        long_name: Option<Vec<u8>>,
        long_link: Option<Vec<u8>>,
    ) -> io::Result<Entry> {
        let record = |key| pax.get(key).map(<[u8]>::to_vec);
        let path = record("GNU.sparse.name").or(long_name).or_else(|| record("path")).unwrap_or_else(|| name(header));
        let link = long_link.or_else(|| record("linkpath")).unwrap_or_else(|| text(&header[157..257]));
        let has_data = !matches!(header[156], b'1'..=b'6');
        self.begin_data(if has_data { pax.number("size")?.unwrap_or(self.remaining) } else { 0 });
        let device = || io::Result::Ok(makedev(number(&header[329..337])? as u32, number(&header[337..345])? as u32));
        let kind = match header[156] {
            b'1' => Kind::HardLink(link),
            b'2' => Kind::Symlink(link),
            b'3' => Kind::Special(FileType::CharacterDevice, device()?),
            b'4' => Kind::Special(FileType::BlockDevice, device()?),
            b'5' => Kind::Directory,
            b'6' => Kind::Special(FileType::Fifo, 0),
            b'S' => Kind::File(Some(self.gnu_sparse(header)?)),
            // Before POSIX, only the trailing slash marked a directory.
            flag if path.ends_with(b"/") && (flag == 0 || self.remaining == 0) => {
                self.begin_data(0);
                Kind::Directory
            }
            _ => Kind::File(self.pax_sparse(pax)?),
        };
        // Truncated, as by chown(2).
        let id = |key, field| pax.get(key).map_or_else(|| number(field), decimal).map(|id| id as u32);
        let attributes = Attributes {
            mode: number(&header[100..108])? as u32 & 0o7777,
            uid: id("uid", &header[108..116])?,
            gid: id("gid", &header[116..124])?,
            mtime: pax.mtime()?.unwrap_or(Timespec { tv_sec: number(&header[136..148])?.max(0), tv_nsec: 0 }),
            xattrs: pax.xattrs(),
        };
        Ok(Entry { path, kind, attributes })
    }

    /// The old GNU format: a map in the header, continued in blocks after it.
    fn gnu_sparse(&mut self, header: &Block) -> io::Result<Sparse> {
        let (mut block, mut fields, mut map) = (*header, 386..482, Vec::new());
        while map.len() <= MAX_SPARSE_NUMBERS {
            for run in block[fields.clone()].chunks(24).take_while(|run| run[0] != 0) {
                map.extend([unsigned(&run[..12])?, unsigned(&run[12..])?]);
            }
            if block[fields.end] == 0 {
                return Ok(Sparse { size: unsigned(&header[483..495])?, map });
            }
            self.input.read_exact(&mut block)?;
            fields = 0..504;
        }
        Err(bad_sparse_map())
    }

    /// Versions 0.0 and 0.1 have the map in PAX records, version 1.0 before the data.
    fn pax_sparse(&mut self, pax: &Pax) -> io::Result<Option<Sparse>> {
        let size = pax.number("GNU.sparse.size")?.or(pax.number("GNU.sparse.realsize")?);
        let map = match (pax.number("GNU.sparse.major")?, pax.number("GNU.sparse.minor")?) {
            (None, None) if pax.get("GNU.sparse.numblocks").is_none() => return Ok(None),
            (None, None) | (Some(0), Some(0 | 1)) => pax.sparse_map()?,
            (Some(1), Some(0)) => self.inline_sparse_map()?,
            _ => return Err(io::Error::other("unsupported sparse file version")),
        };
        Ok(Some(Sparse { size: size.ok_or_else(bad_sparse_map)?, map }))
    }

    /// Decimal lines, padded to a block: the number of runs, then their offsets and lengths.
    fn inline_sparse_map(&mut self) -> io::Result<Vec<u64>> {
        let (mut numbers, mut line, mut block) = (Vec::<u64>::new(), Vec::new(), [0; BLOCK]);
        while numbers.len() <= MAX_SPARSE_NUMBERS && line.len() < BLOCK {
            self.copy(BLOCK as u64, &mut &mut block[..])?;
            for byte in block {
                if byte != b'\n' {
                    line.push(byte);
                    continue;
                }
                numbers.push(decimal(&std::mem::take(&mut line))?);
                if numbers.len() as u64 > numbers[0].saturating_mul(2) {
                    return Ok(numbers.split_off(1));
                }
            }
        }
        Err(bad_sparse_map())
    }

    /// Skips to the next header. The archive may end anywhere after the data of its last entry.
    fn header(&mut self) -> io::Result<Option<Block>> {
        self.copy(self.remaining, &mut io::sink())?;
        io::copy(&mut (&mut self.input).take(self.padding), &mut io::sink())?;
        let mut header = [0; BLOCK];
        let length = io::copy(&mut (&mut self.input).take(BLOCK as u64), &mut &mut header[..])?;
        if header == [0; BLOCK] {
            return Ok(None);
        }
        // Some old programs summed signed bytes.
        let bytes = || header[..148].iter().chain(&[b' '; 8]).chain(&header[156..]).copied();
        let sums: [i64; 2] = [bytes().map(i64::from).sum(), bytes().map(|byte| i64::from(byte.cast_signed())).sum()];
        if length < BLOCK as u64 || !number(&header[148..156]).is_ok_and(|sum| sums.contains(&sum)) {
            return Err(io::Error::other("invalid tar header"));
        }
        Ok(Some(header))
    }

    fn begin_data(&mut self, size: u64) {
        (self.remaining, self.padding) = (size, size.wrapping_neg() % BLOCK as u64);
    }

    fn extension(&mut self) -> io::Result<Vec<u8>> {
        if self.remaining > MAX_EXTENSION_BYTES {
            return Err(io::Error::other(format!("an extended header is larger than {MAX_EXTENSION_BYTES} bytes")));
        }
        let mut data = Vec::new();
        self.copy(self.remaining, &mut data)?;
        Ok(data)
    }

    fn copy(&mut self, length: u64, output: &mut impl io::Write) -> io::Result<()> {
        self.remaining = self.remaining.checked_sub(length).ok_or_else(bad_sparse_map)?;
        let mut output = io::BufWriter::with_capacity(length.min(MAX_WRITE_BYTES) as usize, output);
        if io::copy(&mut (&mut self.input).take(length), &mut output)? < length {
            return Err(io::Error::other("the tar archive is truncated"));
        }
        io::Write::flush(&mut output)
    }
}

fn bad_sparse_map() -> io::Error {
    io::Error::other("invalid sparse file map")
}

fn name(header: &Block) -> Vec<u8> {
    let prefix = match (&header[257..263], &header[508..]) {
        (b"ustar\0", b"tar\0") => text(&header[345..476]),
        (b"ustar\0", _) => text(&header[345..500]),
        // GNU has a timestamp here, but Go before 1.8 wrote a prefix.
        (b"ustar ", _) if number(&header[345..357]).is_err() && header[345..500].is_ascii() => text(&header[345..500]),
        _ => Vec::new(),
    };
    if prefix.is_empty() { text(&header[..100]) } else { [prefix, text(&header[..100])].join(&b'/') }
}

fn text(field: &[u8]) -> Vec<u8> {
    field.iter().copied().take_while(|byte| *byte != 0).collect()
}

/// An octal or base-256 field. A blank one is 0.
fn number(field: &[u8]) -> io::Result<i64> {
    let value = if field[0] & 0x80 == 0 {
        let digits = field.split(|byte| matches!(byte, 0 | b' ')).find(|word| !word.is_empty()).unwrap_or(b"0");
        str::from_utf8(digits).ok().and_then(|digits| i64::from_str_radix(digits, 8).ok())
    } else {
        // Two's complement below the marker bit.
        let first = i64::from((field[0] << 1).cast_signed() >> 1);
        field[1..].iter().try_fold(first, |value, byte| value.checked_mul(256)?.checked_add(i64::from(*byte)))
    };
    value.ok_or_else(|| io::Error::other("invalid number in a tar header"))
}

fn unsigned(field: &[u8]) -> io::Result<u64> {
    u64::try_from(number(field)?).map_err(|_| io::Error::other("negative size in a tar header"))
}
