//! The members of a replicated store.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};

use crate::model::Revision;

/// The name of a member, and the address at which the others reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Unique name.
    pub name: String,
    /// Address of the peer protocol.
    pub address: SocketAddr,
}

/// Configuration of the peer protocol.
pub struct PeerConfig {
    /// This member.
    pub peer: Peer,
    /// Accepts the other members' connections.
    pub listener: TcpListener,
    /// Must accept only the client certificates of members.
    pub server_tls: Arc<rustls::ServerConfig>,
    /// Must present such a certificate.
    pub client_tls: Arc<rustls::ClientConfig>,
    /// The name that only members have in their serving certificates.
    pub server_name: ServerName<'static>,
}

/// The cluster that a new member joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// ID of the cluster.
    pub cluster: u64,
    /// Addresses of the current members.
    pub addresses: Vec<SocketAddr>,
}

/// A member, as this one sees it.
#[derive(Clone, Debug)]
pub struct Member {
    /// Random ID, which is never reused.
    pub id: u64,
    /// Its name and address.
    pub peer: Peer,
    /// False for a learner, which is still catching up.
    pub is_voter: bool,
    /// Its own report, or the reason why it gave none.
    pub status: Result<MemberStatus, String>,
}

/// A member's report about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// ID of its cluster.
    pub cluster: u64,
    /// Its ID.
    pub id: u64,
    /// The member that it takes for the leader.
    pub leader: Option<u64>,
    /// Its Raft term.
    pub term: u64,
    /// Index of the last log entry that it applied.
    pub applied: u64,
    /// Its revision.
    pub revision: Revision,
    /// Whether it runs on its disk reserve.
    pub is_disk_full: bool,
    /// Its version of Corten.
    pub version: String,
}

/// The part that this process plays in its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// No other process shares the store.
    Standalone,
    /// The Raft leader.
    Leader,
    /// A voter that follows the leader or takes part in an election.
    Follower,
    /// A new member that is catching up.
    Learner,
    /// A client of an external etcd.
    Client,
    /// Out of contact with a quorum for several seconds; the local state may be stale.
    Disconnected,
    /// Stopped for good, with the cause and the remedy.
    Failed(String),
}
