//! Entries of a CRI log file: `<RFC 3339 time> <stdout|stderr> <F|P> <text>`, where `P` marks a partial line.

use std::ops::Range;

use corten_base::Timestamp;
use corten_log_query::Stream;

/// Both streams, by their index.
pub(crate) const STREAMS: [Stream; 2] = [Stream::Stdout, Stream::Stderr];
/// The length of an RFC 3339 time with nanoseconds and an offset.
const MAX_TIME_BYTES: usize = 35;

/// One entry.
#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    time: &'a [u8],
    /// Index into [`STREAMS`].
    pub(crate) stream: usize,
    /// Whether the next entry of its stream continues the line.
    pub(crate) is_partial: bool,
    pub(crate) text: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Parses an entry without its line break; `None` if it is damaged.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let space = memchr::memchr(b' ', &bytes[..bytes.len().min(MAX_TIME_BYTES + 1)])?;
        let (time, rest) = bytes.split_at(space);
        let (tags, text) = rest.split_first_chunk()?;
        let (stream, is_partial) = match tags {
            b" stdout F " => (0, false),
            b" stderr F " => (1, false),
            b" stdout P " => (0, true),
            b" stderr P " => (1, true),
            _ => return None,
        };
        Some(Self { time, stream, is_partial, text })
    }

    pub(crate) fn time(&self) -> Option<Timestamp> {
        str::from_utf8(self.time).ok()?.parse().ok()
    }
}

/// Returns the range of the entry that contains an offset, without its line break.
pub(crate) fn around(block: &[u8], offset: usize) -> Range<usize> {
    let start = memchr::memrchr(b'\n', &block[..offset]).map_or(0, |at| at + 1);
    start..memchr::memchr(b'\n', &block[offset..]).map_or(block.len(), |at| offset + at)
}

/// Returns the intact entries of a block with their offsets.
pub(crate) fn all(block: &[u8]) -> impl DoubleEndedIterator<Item = (usize, Entry<'_>)> {
    memchr::memchr_iter(b'\n', block).filter_map(|end| {
        let start = memchr::memrchr(b'\n', &block[..end]).map_or(0, |at| at + 1);
        Some((start, Entry::parse(&block[start..end])?))
    })
}

/// Returns the time of the first intact entry.
pub(crate) fn first_time(block: &[u8]) -> Option<Timestamp> {
    all(block).find_map(|(_, entry)| entry.time())
}
