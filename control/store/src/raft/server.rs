//! Serves the other members' requests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_base::{ConnectionLimiter, ConnectionSlot};
use futures::future::{BoxFuture, FutureExt, maybe_done};
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest};
use openraft::vote::leader_id_std::CommittedLeaderId;
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::client::{IDLE_TIMEOUT, SNAPSHOT_TIMEOUT};
use super::log_store::MAX_KEPT_BYTES;
use super::protocol::{self, Request, Response, within};
use super::{Node, types};
use crate::chunks::Assembler;
use crate::cluster_version::SUPPORTED;
use crate::command::{Batch, LogEntry, LogId, Vote};
use crate::model::LeaseId;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests of one connection that are handled at the same time.
const MAX_IN_FLIGHT: usize = 16;
/// Proposals wait while the log in memory is this large, which only a follower that stays slow can cause.
const MAX_LOG_BYTES: usize = 2 * MAX_KEPT_BYTES;

pub(super) async fn serve(node: Arc<Node>, listener: TcpListener, acceptor: TlsAcceptor) {
    let limiter = ConnectionLimiter::default();
    corten_base::accept(&listener, "the peer port", &CancellationToken::new(), |stream| {
        limiter.spawn(stream, |stream, slot| {
            connection(Arc::clone(&node), stream, slot, acceptor.clone()).map(|result| {
                result.unwrap_or_else(|error| tracing::debug!(%error, "a peer connection ended"));
            })
        });
    })
    .await;
}

async fn connection(
    node: Arc<Node>,
    stream: TcpStream,
    slot: Arc<ConnectionSlot>,
    acceptor: TlsAcceptor,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (reader, mut writer) = tokio::io::split(within(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await?);
    slot.mark_authenticated();
    let mut reader = BufReader::new(reader);
    let hello = within(HANDSHAKE_TIMEOUT, protocol::read(&mut reader)).await?;
    if let Err(why) = check_hello(&hello, node.identity.cluster, node.identity.member) {
        return protocol::write(&mut writer, &Response::Refused(why)).await;
    }
    protocol::write(&mut writer, &Response::Done).await?;

    let (started, mut in_flight) = mpsc::channel(MAX_IN_FLIGHT);
    let receive = async {
        let mut snapshot = Assembler::default();
        while let Ok(slot) = started.reserve().await {
            let request = within(SNAPSHOT_TIMEOUT + IDLE_TIMEOUT, protocol::read(&mut reader)).await?;
            let mut response = maybe_done(node.respond(request, &mut snapshot));
            // Raft must receive the requests in order. The first poll hands each one over.
            let _ = futures::poll!(tokio::task::coop::unconstrained(&mut response));
            slot.send(response);
        }
        Ok(())
    };
    let send = async {
        while let Some(mut response) = in_flight.recv().await {
            within(SNAPSHOT_TIMEOUT, (&mut response).map(Ok)).await?;
            let response = std::pin::Pin::new(&mut response).take_output().ok_or(io::ErrorKind::Other)?;
            within(SNAPSHOT_TIMEOUT, protocol::write(&mut writer, &response)).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        result = receive => result,
        result = send => result,
    }
}

fn check_hello(hello: &Request, own_cluster: u64, own_id: u64) -> Result<(), String> {
    let why = match *hello {
        Request::Hello { version, .. } if version > SUPPORTED => {
            format!("it supports cluster versions up to {SUPPORTED}, not {version}: upgrade the older server")
        }
        Request::Hello { cluster, .. } if cluster != own_cluster => {
            "it has another cluster's data, or was recovered or restored: run `corten join --server` on the abandoned side".to_owned()
        }
        Request::Hello { to: Some(id), .. } if id != own_id => {
            "another member has this address now: remove the old one with `corten member remove`".to_owned()
        }
        Request::Hello { .. } => return Ok(()),
        _ => "a connection must start with a greeting".to_owned(),
    };
    Err(why)
}

impl Node {
    /// Handles a request of a connection, which may be sending a snapshot.
    fn respond(&self, request: Request, snapshot: &mut Assembler) -> BoxFuture<'_, Response> {
        match request {
            Request::SnapshotChunk(chunk) => {
                snapshot.push(chunk);
                std::future::ready(Response::Done).boxed()
            }
            Request::InstallSnapshot(vote) => self.install(vote, std::mem::take(snapshot)).boxed(),
            request => self.handle(request),
        }
    }

    /// Handles a request of another member or of this one.
    pub(super) fn handle(&self, request: Request) -> BoxFuture<'_, Response> {
        match request {
            Request::Append { vote, previous, entries, committed } => {
                self.append(vote, previous, entries, committed).boxed()
            }
            Request::Vote { vote, last, is_pre_vote, is_transfer } => {
                // The message does not name the leader that hands over. It is the one of the term before the election.
                let own_vote = self.raft.server_metrics().borrow_watched().vote;
                let leadership_transfer_from =
                    (is_transfer && own_vote.leader_id.term + 1 == vote.term).then_some(own_vote);
                let request =
                    VoteRequest { vote: vote.to_raft(), last_log_id: last.to_raft(), leadership_transfer_from };
                self.vote(request, is_pre_vote).boxed()
            }
            Request::TransferLeader { from, to, last } => {
                let request = TransferLeaderRequest::new(from.to_raft(), to, last.to_raft());
                let response = |result| if let Ok(Ok(())) = result { Response::Done } else { Response::Retry };
                self.raft.handle_transfer_leader(request).map(response).boxed()
            }
            Request::Status => std::future::ready(Response::Status(self.status())).boxed(),
            // A removed server runs on for a moment, in which its node would register again.
            Request::Propose { from, .. } if self.is_removed(from) => std::future::ready(Response::Removed).boxed(),
            Request::Propose { term, batch, .. } => self.append_batch(term, batch).boxed(),
            Request::ReadIndex => {
                self.read_index().map(|read| read.map_or(Response::Retry, |id| Response::Index(id.index))).boxed()
            }
            Request::Lease { id, renew } => self.lease(id, renew).boxed(),
            Request::Announce { id, peer, promote } => self.admit(id, peer, promote).boxed(),
            Request::Remove(id) => self.remove(id).boxed(),
            Request::Hello { .. } | Request::SnapshotChunk(_) | Request::InstallSnapshot(_) => {
                std::future::ready(Response::Refused("unexpected request".to_owned())).boxed()
            }
        }
    }

    async fn append(&self, vote: Vote, previous: LogId, entries: Vec<LogEntry>, committed: LogId) -> Response {
        if self.writer.health.is_stalled.load(Ordering::Relaxed) {
            return Response::Retry;
        }
        let entries = entries.iter().map(LogEntry::to_raft).collect();
        let (prev_log_id, leader_commit) = (previous.to_raft(), committed.to_raft());
        let request = AppendEntriesRequest { vote: vote.to_raft(), prev_log_id, entries, leader_commit };
        let response = match self.raft.append_entries(request).await {
            Ok(Ok(_)) => Response::Done,
            Ok(Err(AppendError::Conflict { .. })) => Response::Conflict,
            Ok(Err(AppendError::HigherVote(vote))) => return Response::CurrentVote(Vote::from_raft(&vote)),
            Err(error) => return Response::Failed(error.to_string()),
        };
        self.heard_from_leader();
        response
    }

    async fn vote(&self, request: VoteRequest<types::Types>, is_pre_vote: bool) -> Response {
        if self.writer.health.is_stalled.load(Ordering::Relaxed) {
            return Response::Retry;
        }
        match if is_pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await } {
            Ok(response) => Response::Vote {
                vote: Vote::from_raft(&response.vote),
                last: LogId::from_raft(response.last_log_id.as_ref()),
                is_granted: response.vote_granted,
            },
            Err(error) => Response::Failed(error.to_string()),
        }
    }

    async fn install(&self, vote: Vote, chunks: Assembler) -> Response {
        let Some(machine) = chunks.finish() else { return Response::Refused("the snapshot is incomplete".to_owned()) };
        match self.raft.install_full_snapshot(vote.to_raft(), types::snapshot(machine)).await {
            Ok(response) => Response::CurrentVote(Vote::from_raft(&response.vote)),
            Err(error) => Response::Failed(error.to_string()),
        }
    }

    /// Commits a batch if this member leads in `term`.
    pub(super) async fn append_batch(&self, term: u64, batch: Arc<Batch>) -> Response {
        if self.log.bytes() > MAX_LOG_BYTES {
            return Response::Retry;
        }
        let (responder, result) = ProgressResponder::complete_only();
        if self.raft.write(batch).with_leader(CommittedLeaderId::new(term)).responder(responder).await.is_err() {
            return Response::Retry;
        }
        match result.await {
            Ok(Ok(_)) => Response::Done,
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Response::Retry,
            Ok(Err(error)) => Response::Failed(error.to_string()),
            Err(error) => Response::Failed(error.to_string()),
        }
    }

    /// Confirms with a quorum that this member leads. Returns an entry of its term that follows all acknowledged ones.
    pub(super) async fn read_index(&self) -> Option<LogId> {
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        Some(LogId::from_raft(Some(linearizer.read_log_id().log_id())))
    }

    async fn lease(&self, id: LeaseId, renew: bool) -> Response {
        let Some(read) = self.read_index().await else { return Response::Retry };
        self.view.wait_for_index(read.index).await;
        self.view.deadlines.lead(read.term);
        Response::Lease(self.view.deadlines.remaining(id, renew))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_version::FIRST;

    #[test]
    fn every_supported_cluster_version_is_accepted() {
        let check = |version| check_hello(&Request::Hello { version, cluster: 7, to: None }, 7, 1);
        assert!((FIRST..=SUPPORTED).all(|version| check(version).is_ok()));
        assert!(check(SUPPORTED + 1).unwrap_err().contains("upgrade the older server"));
    }
}
