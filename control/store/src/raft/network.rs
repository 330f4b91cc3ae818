//! openraft's view of the network.

use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::VoteOf;
use openraft::{RaftNetworkFactory, RaftNetworkV2};

use super::client::{CallError, Client, Clients, Lane, Target};
use super::log_store::LogStore;
use super::protocol::{Request, Response};
use super::types::{RaftSnapshot, Types};
use crate::chunks;
use crate::command::{LogEntry, LogId, Vote};
use crate::machine::StateMachine;
use crate::members::Peer;

/// Requests in flight to one follower.
const APPEND_WINDOW: usize = 2;
const SNAPSHOT_WINDOW: usize = 8;

pub(super) struct Factory(pub(super) Arc<Clients>, pub(super) LogStore);

impl RaftNetworkFactory<Types> for Factory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, _peer: &Peer) -> Network {
        Network { clients: Arc::clone(&self.0), log: self.1.clone(), target, lane: Lane::Entries }
    }

    async fn new_heartbeat_client(&mut self, target: u64, _peer: &Peer) -> Network {
        Network { clients: Arc::clone(&self.0), log: self.1.clone(), target, lane: Lane::Heartbeats }
    }
}

pub(super) struct Network {
    clients: Arc<Clients>,
    log: LogStore,
    target: u64,
    /// The lane for AppendEntries.
    lane: Lane,
}

impl Network {
    async fn request_vote(
        &self,
        request: VoteRequest<Types>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let (vote, last) = (Vote::from_raft(&request.vote), LogId::from_raft(request.last_log_id.as_ref()));
        let is_transfer = request.leadership_transfer_from.is_some();
        let request = Request::Vote { vote, last, is_pre_vote, is_transfer };
        match self.clients.get(self.target, Lane::Control).call(request).await {
            Ok(Response::Vote { vote, last, is_granted }) => {
                Ok(VoteResponse::new(vote.to_raft(), last.to_raft(), is_granted))
            }
            other => Err(unreachable(&other).into()),
        }
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = StateMachine;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        append(&self.clients.get(self.target, self.lane), request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let client = self.clients.get(self.target, self.lane);
        let log = &self.log;
        // openraft purges no entry that a working stream has yet to send, so a follower that stays slow would make the
        // log grow without limit. After an error, it purges and sends a snapshot.
        let send = move |request: AppendEntriesRequest<Types>| match request.entries.first() {
            Some(first) if log.is_due_for_purge(first.log_id.index()) => {
                std::future::ready(Err(Unreachable::from_string("the follower is too far behind").into())).left_future()
            }
            _ => append(&client, request).right_future(),
        };
        let responses = input.map(send).buffered(APPEND_WINDOW);
        std::future::ready(Ok(responses.boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(request, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(request, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let client = self.clients.unshared(Target::Member(self.target), Lane::Snapshot);
        tokio::select! {
            closed = cancel => Err(closed.into()),
            result = send_snapshot(&client, Vote::from_raft(&vote), &snapshot.snapshot) => Ok(result?),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let (from, last) = (Vote::from_raft(request.from_leader()), LogId::from_raft(request.last_log_id()));
        let request = Request::TransferLeader { from, to: *request.to_node_id(), last };
        match self.clients.get(self.target, Lane::Control).call(request).await {
            Ok(Response::Done) => Ok(Ok(())),
            other => Err(unreachable(&other).into()),
        }
    }
}

fn append(
    client: &Client,
    request: AppendEntriesRequest<Types>,
) -> impl Future<Output = Result<AppendResult<Types>, RPCError<Types>>> + Send + use<> {
    let (previous, committed) =
        (LogId::from_raft(request.prev_log_id.as_ref()), LogId::from_raft(request.leader_commit.as_ref()));
    let entries: Vec<LogEntry> = request.entries.into_iter().map(LogEntry::from_raft).collect();
    let last = entries.last().map_or(previous, |entry| entry.id);
    let call = client.call(Request::Append { vote: Vote::from_raft(&request.vote), previous, entries, committed });
    async move {
        match (call.await, previous.to_raft()) {
            (Ok(Response::Done), _) => Ok(Ok(last.to_raft())),
            (Ok(Response::Conflict), Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (Ok(Response::CurrentVote(vote)), _) => Ok(Err(AppendError::HigherVote(vote.to_raft()))),
            (other, _) => Err(unreachable(&other).into()),
        }
    }
}

async fn send_snapshot(
    client: &Client,
    vote: Vote,
    machine: &StateMachine,
) -> Result<SnapshotResponse<Types>, Unreachable<Types>> {
    let mut in_flight = std::collections::VecDeque::new();
    for chunk in chunks::split(machine) {
        in_flight.push_back(client.call(Request::SnapshotChunk(chunk)));
        if in_flight.len() == SNAPSHOT_WINDOW
            && let Some(oldest) = in_flight.pop_front()
            && let response @ (Err(_) | Ok(Response::Refused(_))) = oldest.await
        {
            return Err(unreachable(&response));
        }
    }
    // The receiver refuses this if a chunk is missing.
    match client.call(Request::InstallSnapshot(vote)).await {
        Ok(Response::CurrentVote(vote)) => Ok(SnapshotResponse::new(vote.to_raft())),
        other => Err(unreachable(&other)),
    }
}

/// Makes openraft back off and try again.
fn unreachable(result: &Result<Response, CallError>) -> Unreachable<Types> {
    Unreachable::from_string(format!("{result:?}"))
}
