//! openraft's view of the state machine.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, TryStreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf};

use super::pending::Pending;
use super::types::{self, RaftSnapshot, Types};
use crate::command::LogEntry;
use crate::disk::log::is_disk_full;
use crate::disk::writer::Writer;
use crate::machine::StateMachine;
use crate::view::View;

const FULL_DISK_RETRY: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct Applier {
    pub(super) view: Arc<View>,
    pub(super) writer: Writer,
    pub(super) pending: Arc<Pending>,
}

impl RaftSnapshotBuilder<Types> for Applier {
    type SnapshotData = StateMachine;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        Ok(types::snapshot(self.view.machine()))
    }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = StateMachine;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok(self.view.read(|inner| (inner.machine.applied.to_raft(), types::stored_membership(&inner.machine))))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let entry = LogEntry::from_raft(entry);
            self.pending.applied(&entry, self.view.apply(&entry));
            if let Some(responder) = responder {
                responder.send(());
            }
            // Heartbeats share this thread.
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMetaOf<Types>, machine: StateMachine) -> io::Result<()> {
        loop {
            let copy = machine.clone();
            match self.writer.run(move |disk| disk.install_snapshot(copy)).await {
                Err(error) if is_disk_full(&error) => tracing::error!(%error, "cannot save the leader's snapshot"),
                result => break result?,
            }
            tokio::time::sleep(FULL_DISK_RETRY).await;
        }
        tracing::info!(revision = machine.revision, keys = machine.keys.len(), "installed the leader's snapshot");
        self.pending.skipped_to(machine.applied.term);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let machine = self.view.machine();
        Ok((machine.applied.index > 0).then(|| types::snapshot(machine)))
    }
}
