//! Searches one log backwards, so that it can stop as soon as the rest is too old to matter.
//!
//! A block without partial entries is searched as a whole, and only the entries around its matches are parsed. Times
//! are assumed not to decrease within a log.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use corten_base::Timestamp;
use corten_log_query::{MAX_LINE_BYTES, Newest, Pattern, strip_colors};
use memchr::memmem::Finder;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::entry::{self, Entry};
use crate::files::{BLOCK_BYTES, Log, MAX_ENTRY_BYTES, Position};
use crate::join::Joined;

/// Parts of the prefixes of partial entries, and of each stream's full entries. They are short, so that the two bytes
/// that the finder looks for first do not occur in the other prefixes.
static PARTIAL: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("P "));
static FULL: LazyLock<[Finder<'static>; 2]> = LazyLock::new(|| ["t F", "r F"].map(Finder::new));

/// Orders lines of the same time: pod, log and position.
pub(crate) type Order = (u64, usize, Position);

/// The scan of one log.
pub(crate) struct Scan<'a> {
    pub(crate) log: &'a Log,
    /// The log's part of the [`Order`] of its lines.
    pub(crate) order: usize,
    pub(crate) pattern: &'a Pattern,
    pub(crate) since: Timestamp,
    /// Later entries are ignored.
    pub(crate) until: Timestamp,
    /// The result, which receives the matches in no particular order.
    pub(crate) newest: &'a Mutex<Newest<Order>>,
    pub(crate) cancel: &'a CancellationToken,
    /// The earliest line of each stream so far. Earlier entries may still add to its beginning.
    pub(crate) open_lines: [Option<Joined>; 2],
}

impl Scan<'_> {
    /// Searches the log up to `end`. `buffer` is reused between scans.
    pub(crate) fn run(mut self, end: Position, buffer: &mut Vec<u8>) -> io::Result<()> {
        for &number in self.log.files.range(..=end.file).rev() {
            let Some(file) = self.log.open(number)? else { continue };
            let length = if number == end.file { end.offset } else { file.metadata()?.len() };
            let mut length = self.skip_too_new(&file, length, buffer)?;
            while length > 0 {
                let (start, block) = read_block(&file, length, buffer)?;
                self.search_block(block, Position { file: number, offset: start });
                if self.cancel.is_cancelled() || self.is_finished(block) {
                    return Ok(());
                }
                length = start;
            }
        }
        (0..2).for_each(|stream| self.close_line(stream));
        Ok(())
    }

    /// Adds a matching line that ends with the entry at `position` to the result.
    fn push(&self, time: Timestamp, position: Position, stream: usize, text: &[u8]) {
        if time >= self.since {
            let order = (self.log.pod.id, self.order, position);
            self.newest.lock().push(time, order, || vec![self.log.line(time, stream, text)]);
        }
    }

    /// Returns the time before which lines are not wanted. It never decreases.
    fn cutoff(&self) -> Timestamp {
        self.newest.lock().cutoff().unwrap_or(self.since)
    }

    /// Returns a length beyond which a file has only entries after `until`, by binary search.
    fn skip_too_new(&self, file: &File, length: u64, buffer: &mut Vec<u8>) -> io::Result<u64> {
        let (mut low, mut high) = (0, length);
        while self.until < Timestamp::MAX && high - low > 2 * BLOCK_BYTES as u64 {
            let middle = low + (high - low) / 2;
            let (start, block) = read_block(file, middle, buffer)?;
            if entry::first_time(block).is_some_and(|time| time > self.until) {
                high = start.max(low);
            } else {
                low = middle;
            }
        }
        Ok(high)
    }

    /// Whether nothing before this block can change the result.
    fn is_finished(&self, block: &[u8]) -> bool {
        let cutoff = self.cutoff();
        entry::first_time(block).is_some_and(|time| time < cutoff)
            && self.open_lines.iter().flatten().all(|line| line.time < cutoff)
    }

    fn search_block(&mut self, block: &[u8], start: Position) {
        let position = |offset: usize| Position { offset: start.offset + offset as u64, ..start };
        let last_time = entry::all(block).next_back().and_then(|(_, entry)| entry.time());
        if last_time.is_none_or(|time| time > self.until) || has_partial_entry(block) {
            entry::all(block).rev().for_each(|(offset, entry)| self.prepend(entry, position(offset)));
            return;
        }
        let firsts = [0, 1].map(|stream| first_of_stream(block, stream));
        for (offset, entry) in firsts.into_iter().flatten() {
            self.prepend(entry, position(offset));
        }
        // Only an open line keeps the scan going through blocks that are too old.
        if last_time.is_some_and(|time| time < self.cutoff()) {
            return;
        }
        let plain = strip_colors(block);
        let is_colored = matches!(plain, Cow::Owned(_));
        if is_colored && self.pattern.find_candidate(&plain).is_none() {
            return;
        }
        let mut next = 0;
        // Offsets in the stripped text are not those of the block, so there each entry is a candidate.
        while next < block.len()
            && let Some(found) = if is_colored { Some(0) } else { self.pattern.find_candidate(&block[next..]) }
        {
            let range = entry::around(block, (next + found).min(block.len() - 1));
            next = range.end + 1;
            if let Some(entry) = Entry::parse(&block[range.clone()])
                && firsts[entry.stream].is_some_and(|(offset, _)| offset != range.start)
                && self.pattern.matches(entry.text)
                && let Some(time) = entry.time().filter(|time| *time <= self.until)
            {
                self.push(time, position(range.start), entry.stream, entry.text);
            }
        }
    }

    /// Processes the entry that precedes those seen so far.
    fn prepend(&mut self, entry: Entry<'_>, position: Position) {
        let Some(time) = entry.time().filter(|time| *time <= self.until) else { return };
        match &mut self.open_lines[entry.stream] {
            Some(line) if entry.is_partial && line.text.len() + entry.text.len() <= MAX_LINE_BYTES => {
                line.text = [entry.text, &line.text].concat();
            }
            _ => {
                self.close_line(entry.stream);
                self.open_lines[entry.stream] =
                    Some(Joined { time, position, stream: entry.stream, text: entry.text.to_vec() });
            }
        }
    }

    fn close_line(&mut self, stream: usize) {
        if let Some(line) = self.open_lines[stream].take().filter(|line| self.pattern.matches(&line.text)) {
            self.push(line.time, line.position, stream, &line.text);
        }
    }
}

/// Reads the last complete entries before `end`, and returns their offset, which is less than `end`.
fn read_block<'a>(file: &File, end: u64, buffer: &'a mut Vec<u8>) -> io::Result<(u64, &'a [u8])> {
    let mut size = BLOCK_BYTES;
    let (start, range) = loop {
        let start = end.saturating_sub(size as u64);
        let length = (end - start) as usize;
        buffer.resize(buffer.len().max(length), 0);
        let bytes = &mut buffer[..length];
        file.read_exact_at(bytes, start)?;
        let last = memchr::memrchr(b'\n', bytes).map_or(0, |at| at + 1);
        let first = if start == 0 { 0 } else { memchr::memchr(b'\n', bytes).map_or(0, |at| at + 1) };
        if first < last || start == 0 {
            break (start, first..last);
        }
        if size >= MAX_ENTRY_BYTES {
            break (start, 0..0);
        }
        size *= 2;
    };
    Ok((start + range.start as u64, &buffer[range]))
}

fn has_partial_entry(block: &[u8]) -> bool {
    let is_tag = |at: &usize| block[..*at].ends_with(b" stdout ") || block[..*at].ends_with(b" stderr ");
    // A message that looks like a prefix only makes the block slower to search.
    PARTIAL.find_iter(block).any(|at| is_tag(&at))
}

/// Returns the first entry of a stream, in a block without partial entries.
fn first_of_stream(block: &[u8], stream: usize) -> Option<(usize, Entry<'_>)> {
    let mut next = 0;
    while let Some(found) = FULL[stream].find(block.get(next..)?) {
        let range = entry::around(block, next + found);
        next = range.end;
        if let Some(entry) = Entry::parse(&block[range.clone()]).filter(|entry| entry.stream == stream) {
            return Some((range.start, entry));
        }
    }
    None
}
