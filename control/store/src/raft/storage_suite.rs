//! Runs openraft's storage suite on the log and the state machine, with a real directory.
//!
//! The suite's logs start at index 0, which stands for no entry here. [`Shifted`] therefore adds one to every index.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use corten_base::Clock;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::{LogState, RaftLogReader, RaftSnapshotBuilder, StorageError, StoredMembership};
use tempfile::TempDir;

use super::log_store::LogStore;
use super::pending::Pending;
use super::state_machine::Applier;
use super::types::{RaftSnapshot, Types};
use crate::command::{LogId, Vote};
use crate::disk::writer::Writer;
use crate::disk::{Disk, SIZES};
use crate::history::Retention;
use crate::machine::StateMachine;
use crate::members::Peer;
use crate::model::Directory;

#[tokio::test]
async fn the_log_and_the_state_machine_pass_the_suite_of_openraft() {
    Box::pin(Suite::test_all(Builder)).await.unwrap();
}

struct Builder;

impl StoreBuilder<Types, Shifted<LogStore>, Shifted<Applier>, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, Shifted<LogStore>, Shifted<Applier>), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let directory =
            Directory { path: dir.path().join("store"), key_file: dir.path().join("keys"), must_exist: false };
        let (disk, _) = Disk::open(&directory, Retention::default(), SIZES).unwrap();
        let view = Arc::clone(&disk.view);
        let writer = Writer::start(disk, Clock::system()).unwrap();
        let log = LogStore::new(LogId::default(), VecDeque::new(), Vote::default(), writer.clone());
        Ok((dir, Shifted(log), Shifted(Applier { view, writer, pending: Arc::new(Pending::new()) })))
    }
}

impl Default for Peer {
    fn default() -> Self {
        Self { name: String::new(), address: ([192, 0, 2, 1], 6444).into() }
    }
}

struct Shifted<T>(T);

fn up(id: LogIdOf<Types>) -> LogIdOf<Types> {
    openraft::LogId::new(*id.committed_leader_id(), id.index() + 1)
}

fn down(id: LogIdOf<Types>) -> LogIdOf<Types> {
    openraft::LogId::new(*id.committed_leader_id(), id.index() - 1)
}

fn entry_up(entry: EntryOf<Types>) -> EntryOf<Types> {
    openraft::Entry { log_id: up(entry.log_id), ..entry }
}

fn entries_down(entries: Vec<EntryOf<Types>>) -> Vec<EntryOf<Types>> {
    entries.into_iter().map(|entry| openraft::Entry { log_id: down(entry.log_id), ..entry }).collect()
}

fn membership_down(stored: &StoredMembershipOf<Types>) -> StoredMembershipOf<Types> {
    StoredMembership::new(stored.log_id().map(down), stored.membership().clone())
}

fn snapshot_down(mut snapshot: RaftSnapshot) -> RaftSnapshot {
    snapshot.meta.last_log_id = snapshot.meta.last_log_id.map(down);
    snapshot.meta.last_membership = membership_down(&snapshot.meta.last_membership);
    snapshot
}

impl RaftLogReader<Types> for Shifted<LogStore> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let range = (range.start_bound().map(|index| index + 1), range.end_bound().map(|index| index + 1));
        self.0.try_get_log_entries(range).await.map(entries_down)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<EntryOf<Types>>> {
        self.0.limited_get_log_entries(start + 1, end + 1).await.map(entries_down)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        self.0.read_vote().await
    }
}

impl RaftLogStorage<Types> for Shifted<LogStore> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.0.get_log_state().await?;
        Ok(LogState {
            last_purged_log_id: state.last_purged_log_id.map(down),
            last_log_id: state.last_log_id.map(down),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        Self(self.0.get_log_reader().await)
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.save_vote(vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>, IntoIter: Send> + Send,
    {
        self.0.append(entries.into_iter().map(entry_up), callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.0.truncate_after(last.map(up)).await
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.0.purge(up(last)).await
    }
}

impl RaftSnapshotBuilder<Types> for Shifted<Applier> {
    type SnapshotData = StateMachine;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        self.0.build_snapshot().await.map(snapshot_down)
    }
}

impl RaftStateMachine<Types> for Shifted<Applier> {
    type SnapshotData = StateMachine;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let (applied, membership) = self.0.applied_state().await?;
        Ok((applied.map(down), membership_down(&membership)))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        self.0.apply(entries.map_ok(|(entry, responder)| (entry_up(entry), responder))).await
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        Self(self.0.get_snapshot_builder().await)
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, machine: StateMachine) -> io::Result<()> {
        self.0.install_snapshot(meta, machine).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        Ok(self.0.get_current_snapshot().await?.map(snapshot_down))
    }
}
