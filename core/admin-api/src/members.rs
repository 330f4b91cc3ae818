//! The document of [`crate::routes::MEMBERS`].

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// A member of the built-in store.
#[derive(Debug, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Name of its node.
    pub name: String,
    /// Its ID, hexadecimal.
    pub id: String,
    /// Its peer address.
    pub address: SocketAddr,
    /// `leader`, `follower`, `learner` or `unreachable`.
    pub role: String,
    /// Its revision, if it is reachable.
    pub revision: Option<u64>,
    /// Its version of Corten, if it is reachable.
    pub version: Option<String>,
    /// Its problem, if any.
    pub error: Option<String>,
}

impl MemberInfo {
    /// Formats a member's ID as in [`Self::id`].
    #[must_use]
    pub fn format_id(id: u64) -> String {
        format!("{id:016x}")
    }
}
