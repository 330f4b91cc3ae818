//! The protocol between members: over mutual TLS, each message is a 32-bit length and its postcard encoding. A client
//! may send many requests before it reads their responses, which come in order.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::chunks::Chunk;
use crate::command::{Batch, LogEntry, LogId, Vote};
use crate::members::{MemberStatus, Peer};
use crate::model::LeaseId;

const MAX_MESSAGE_BYTES: u32 = 64 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// The first request of a connection. `version` is the cluster version that the client knows, and so limits the
    /// messages that it may send. `to` is the member that it expects, if it knows one.
    Hello {
        version: u32,
        cluster: u64,
        to: Option<u64>,
    },
    Append {
        vote: Vote,
        previous: LogId,
        entries: Vec<LogEntry>,
        committed: LogId,
    },
    Vote {
        vote: Vote,
        last: LogId,
        is_pre_vote: bool,
        is_transfer: bool,
    },
    SnapshotChunk(Chunk),
    /// Installs the chunks that this connection has sent.
    InstallSnapshot(Vote),
    TransferLeader {
        from: Vote,
        to: u64,
        last: LogId,
    },
    Status,
    /// This and the following requests are for the leader.
    Propose {
        from: u64,
        term: u64,
        batch: Arc<Batch>,
    },
    ReadIndex,
    Lease {
        id: LeaseId,
        renew: bool,
    },
    /// Adds the sender as a learner, updates its address or, with `promote`, makes it a voter.
    Announce {
        id: u64,
        peer: Peer,
        promote: bool,
    },
    Remove(u64),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    Done,
    /// The log has no entry `previous`.
    Conflict,
    /// The member's vote, after it rejected entries or received a snapshot.
    CurrentVote(Vote),
    Vote {
        vote: Vote,
        last: LogId,
        is_granted: bool,
    },
    Status(MemberStatus),
    Index(u64),
    Lease(Option<Duration>),
    /// Nothing was done. The request may succeed later, or at another member.
    Retry,
    /// Nothing was done, for this reason.
    Refused(String),
    /// The sender was removed from the cluster.
    Removed,
    /// The request may or may not take effect.
    Failed(String),
}

pub(super) async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &(impl Serialize + Sync)) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(512);
    bytes.extend_from_slice(&[0; 4]);
    let mut bytes = postcard::serialize_with_flavor(message, bytes).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len() - 4).map_err(io::Error::other)?;
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    stream.write_all(&bytes).await?;
    stream.flush().await
}

pub(super) async fn read<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let length = stream.read_u32_le().await?;
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::other(format!("a message of {length} bytes is too large")));
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(|error| io::Error::other(format!("invalid message: {error:?}")))
}

/// Gives an operation a time limit.
pub(super) async fn within<T>(limit: Duration, operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, operation).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
