//! Queries: a scan of the blocks' indexes, from the newest segment backwards.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_store::Keyring;

use crate::record::{Header, Operation, Record};
use crate::{block, ring};

/// The number of gaps that a page reports: the newest.
const MAX_GAPS: usize = 5;

/// The result of a query.
pub struct Page {
    /// The changes, newest first.
    pub found: Vec<Found>,
    /// Whether older changes match too.
    pub more: bool,
    /// The gaps among them, newest first.
    pub gaps: Vec<Gap>,
    /// The number of bytes that were skipped because they are damaged.
    pub damaged_bytes: usize,
}

/// A record whose operation is `Interrupted`, `Diverted` or `Lost`. The filter does not apply to the last of these.
pub type Gap = Header;

/// A change, whose objects are read on demand.
pub struct Found {
    /// The user, object and time of the change.
    pub header: Header,
    file: Arc<File>,
    keys: Arc<Keyring>,
    /// The position of the block's data, and its length when decompressed.
    data: (Range<usize>, usize),
    old: Range<usize>,
    new: Range<usize>,
}

impl Found {
    /// Reads the old and the new object. One that the record does not have is empty.
    pub fn objects(&self) -> io::Result<(Vec<u8>, Vec<u8>)> {
        let mut sealed = vec![0; self.data.0.len()];
        self.file.read_exact_at(&mut sealed, self.data.0.start as u64)?;
        let data = block::open_data(&mut sealed, self.data.1, &self.keys);
        let data = data.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "its record is damaged"))?;
        Ok((data[self.old.clone()].to_vec(), data[self.new.clone()].to_vec()))
    }
}

/// A ring's segments, and the size of the newest, beyond which a block may be half written.
pub(crate) struct Extent {
    segments: Vec<(u64, PathBuf)>,
    newest_bytes: u64,
}

/// Orders records from the newest. The time separates revisions that an external etcd issued twice.
type Rank = Reverse<(u64, i64)>;

pub(crate) struct Scan<'a> {
    dir: &'a Path,
    keys: Arc<Keyring>,
    limit: usize,
    /// One more than the limit, to learn whether there are more.
    found: BTreeMap<Rank, Found>,
    gaps: Vec<Gap>,
    damaged_bytes: usize,
    /// The ring for frequent changes has dropped its records before this revision.
    frequent_start: u64,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(dir: &'a Path, keys: Arc<Keyring>, limit: usize, unwritten: Option<Record>) -> Self {
        let gaps = unwritten.into_iter().map(|record| record.header).collect();
        Self { dir, keys, limit, found: BTreeMap::new(), gaps, damaged_bytes: 0, frequent_start: 0 }
    }

    /// Lists the files of the frequent and the main ring. Nothing may write meanwhile.
    pub(crate) fn extent(&self) -> io::Result<[Extent; 2]> {
        let extent = |name| {
            let segments = ring::segments(self.dir, name)?;
            let newest_bytes = segments.last().map_or(Ok(0), |(_, path)| path.metadata().map(|file| file.len()))?;
            io::Result::Ok(Extent { segments, newest_bytes })
        };
        Ok([extent(ring::FREQUENT)?, extent(ring::MAIN)?])
    }

    pub(crate) fn run(mut self, rings: [Extent; 2], filter: &mut dyn FnMut(&Header<&str>) -> bool) -> io::Result<Page> {
        if let Some((2.., path)) = rings[0].segments.first() {
            let mut probe = Scan::new(self.dir, Arc::clone(&self.keys), 0, None);
            self.frequent_start = probe.segment(path, u64::MAX, &mut |_| false)?.map_or(u64::MAX, |range| range.start);
        }
        for Extent { segments, newest_bytes } in rings {
            for (age, (_, path)) in segments.iter().rev().enumerate() {
                let revisions = self.segment(path, if age == 0 { newest_bytes } else { u64::MAX }, filter)?;
                // Concurrent writes reach the journal slightly out of order, so one whole segment must be too old.
                if revisions.is_some_and(|revisions| revisions.end <= self.oldest_wanted()) {
                    break;
                }
            }
        }
        let oldest = self.oldest_wanted();
        self.gaps.retain(|gap| gap.revision >= oldest);
        let more = self.found.len() > self.limit;
        let found = self.found.into_values().take(self.limit).collect();
        Ok(Page { found, more, gaps: self.gaps, damaged_bytes: self.damaged_bytes })
    }

    /// Returns the revision below which nothing can enter the page any more.
    fn oldest_wanted(&self) -> u64 {
        let last = self.found.last_key_value().filter(|_| self.found.len() > self.limit);
        last.map_or(0, |(_, found)| found.header.revision)
    }

    /// Scans the first `length` bytes of a segment, and returns the range of its revisions.
    fn segment(
        &mut self,
        path: &Path,
        length: u64,
        filter: &mut dyn FnMut(&Header<&str>) -> bool,
    ) -> io::Result<Option<Range<u64>>> {
        let file = match File::open(path) {
            // It has aged out since it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            result => Arc::new(result?),
        };
        let mut bytes = Vec::new();
        (&*file).take(length).read_to_end(&mut bytes)?;
        let (mut revisions, mut unread) = (None::<Range<u64>>, bytes.len());
        for block in block::find_all(&bytes).into_iter().rev() {
            let Some(index) = block::open_index(&mut bytes[block.index.clone()], &self.keys) else { continue };
            unread -= block.len();
            let total = index.iter().map(|(_, old, new)| old + new).sum();
            let mut end = total;
            for (header, old, new) in index.into_iter().rev() {
                let (old, new) = (end - new - old..end - new, end - new..end);
                end = old.start;
                let (revision, seen) = (header.revision, revisions.unwrap_or(header.revision..0));
                revisions = Some(seen.start.min(revision)..seen.end.max(revision + 1));
                if revision < self.oldest_wanted() {
                    continue;
                }
                match header.operation {
                    Operation::Lost => self.add_gap(&header),
                    Operation::Diverted if revision >= self.frequent_start => {}
                    _ if !filter(&header) => {}
                    Operation::Diverted | Operation::Interrupted => self.add_gap(&header),
                    Operation::Create | Operation::Update | Operation::Delete => {
                        let (file, keys, data) =
                            (Arc::clone(&file), Arc::clone(&self.keys), (block.data.clone(), total));
                        let found = Found { header: header.owned(), file, keys, data, old, new };
                        self.found.insert(Reverse((revision, header.time)), found);
                        if self.found.len() > self.limit + 1 {
                            self.found.pop_last();
                        }
                    }
                }
            }
        }
        self.damaged_bytes += unread;
        Ok(revisions)
    }

    fn add_gap(&mut self, header: &Header<&str>) {
        self.gaps.push(header.owned());
        self.gaps.sort_by_key(|gap| Reverse(gap.revision));
        self.gaps.truncate(MAX_GAPS);
    }
}
