//! openraft's view of the log: the recent entries, in memory.
//!
//! Every change also goes to the write-ahead log, which is read only at startup. Purging frees memory and leaves the
//! disk alone; a member that needs purged entries receives a snapshot.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, RaftLogReader};
use parking_lot::Mutex;

use super::types::Types;
use crate::command::{LogEntry, LogId, Vote};
use crate::disk::log::Record;
use crate::disk::writer::Writer;

/// Limit for the entries of one request to a follower, beyond the first.
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// Every member keeps this much, so that a new leader can serve a follower that is slightly behind.
const MIN_KEPT_BYTES: usize = 2 << 20;
/// The leader keeps up to this much for a follower that is behind.
pub(super) const MAX_KEPT_BYTES: usize = 64 << 20;

#[derive(Clone)]
pub(super) struct LogStore {
    tail: Arc<Mutex<Tail>>,
    writer: Writer,
}

struct Tail {
    /// The entry before the first.
    purged: LogId,
    entries: VecDeque<LogEntry>,
    bytes: usize,
    vote: Vote,
    /// The index up to which a purge is due.
    purge_due: u64,
}

impl Tail {
    /// Returns the number of entries before `index`.
    fn position(&self, index: u64) -> usize {
        self.entries.partition_point(|entry| entry.id.index < index)
    }

    fn range(&self, range: impl RangeBounds<u64>) -> impl Iterator<Item = &LogEntry> {
        let start = match range.start_bound() {
            Bound::Included(index) => self.position(*index),
            Bound::Excluded(index) => self.position(index + 1),
            Bound::Unbounded => 0,
        };
        self.entries.range(start..).take_while(move |entry| range.contains(&entry.id.index))
    }

    /// Returns the index up to which entries should be purged, given that all members have those up to `replicated`.
    fn purge_target(&self, replicated: u64) -> Option<u64> {
        let mut bytes = self.bytes;
        let is_surplus = |entry: &&LogEntry| {
            let limit = if entry.id.index <= replicated { MIN_KEPT_BYTES } else { MAX_KEPT_BYTES };
            let is_surplus = bytes > limit;
            bytes -= entry.size();
            is_surplus
        };
        self.entries.iter().take_while(is_surplus).last().map(|entry| entry.id.index)
    }
}

impl LogStore {
    pub(super) fn new(applied: LogId, entries: VecDeque<LogEntry>, vote: Vote, writer: Writer) -> Self {
        let bytes = entries.iter().map(LogEntry::size).sum();
        Self { tail: Arc::new(Mutex::new(Tail { purged: applied, entries, bytes, vote, purge_due: 0 })), writer }
    }

    pub(super) fn bytes(&self) -> usize {
        self.tail.lock().bytes
    }

    /// Returns the index up to which entries should be purged, and remembers it.
    pub(super) fn plan_purge(&self, replicated: u64) -> Option<u64> {
        let mut tail = self.tail.lock();
        let target = tail.purge_target(replicated);
        tail.purge_due = target.unwrap_or(0);
        target
    }

    /// Whether sending this entry would hold up a purge.
    pub(super) fn is_due_for_purge(&self, index: u64) -> bool {
        index <= self.tail.lock().purge_due
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        Ok(self.tail.lock().range(range).map(LogEntry::to_raft).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<EntryOf<Types>>> {
        let mut bytes = 0;
        let fits = |entry: &&LogEntry| {
            let fits = bytes < MAX_REQUEST_BYTES;
            bytes += entry.size();
            fits
        };
        Ok(self.tail.lock().range(start..end).take_while(fits).map(LogEntry::to_raft).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        let vote = self.tail.lock().vote;
        Ok((vote.term > 0).then(|| vote.to_raft()))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let tail = self.tail.lock();
        let last = tail.entries.back().map_or(tail.purged, |entry| entry.id);
        Ok(LogState { last_purged_log_id: tail.purged.to_raft(), last_log_id: last.to_raft() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let vote = Vote::from_raft(vote);
        self.writer.save(Record::Vote(vote)).await?;
        self.tail.lock().vote = vote;
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>, IntoIter: Send> + Send,
    {
        let entries: Vec<LogEntry> = entries.into_iter().map(LogEntry::from_raft).collect();
        let records = entries.iter().cloned().map(Record::Entry).collect();
        {
            let mut tail = self.tail.lock();
            tail.bytes += entries.iter().map(LogEntry::size).sum::<usize>();
            tail.entries.extend(entries);
        }
        self.writer.append(records, move |result| callback.io_completed(result)).await
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let index = LogId::from_raft(last.as_ref()).index;
        // Durable before anything else happens, so that no checkpoint is ever followed by discarded entries.
        self.writer.save(Record::Truncate(index)).await?;
        let mut tail = self.tail.lock();
        let kept = tail.position(index + 1);
        tail.bytes -= tail.entries.drain(kept..).map(|entry| entry.size()).sum::<usize>();
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut tail = self.tail.lock();
        let count = tail.position(last.index() + 1);
        tail.bytes -= tail.entries.drain(..count).map(|entry| entry.size()).sum::<usize>();
        tail.purged = LogId::from_raft(Some(&last));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Batch, Command, Payload};
    use crate::script::Script;

    #[test]
    fn entries_are_kept_for_a_slow_follower_up_to_a_limit() {
        let put = Script::Put { key: "".into(), value: Some(vec![0; 1_000_000].into()), lease: None };
        let payload = Payload::Batch(Arc::new(Batch { commands: vec![Command::Script(put)], ..Batch::default() }));
        let tail = |count: u64| {
            let entry = |index| LogEntry { id: LogId { term: 1, index }, payload: payload.clone() };
            let entries: VecDeque<LogEntry> = (11..11 + count).map(entry).collect();
            let (purged, bytes) = (LogId { term: 1, index: 10 }, entries.iter().map(LogEntry::size).sum());
            Tail { purged, entries, bytes, vote: Vote::default(), purge_due: 0 }
        };
        let targets = [(2, u64::MAX), (20, u64::MAX), (20, 15), (20, 0), (100, 0)];
        let targets = targets.map(|(count, replicated)| tail(count).purge_target(replicated));
        assert_eq!(targets, [None, Some(28), Some(15), None, Some(43)]);
        let indexes: Vec<u64> = tail(5).range(13..100).map(|entry| entry.id.index).collect();
        assert_eq!(indexes, [13, 14, 15]);
    }
}
