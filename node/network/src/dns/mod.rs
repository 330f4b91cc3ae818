//! Cluster DNS: serves Service and pod records from memory, and forwards other queries to the node's name servers.
//!
//! The server is a separate process, so that lookups continue while the daemon is down. `supervisor` is the daemon's
//! side, `process` the server's, and `protocol` connects them.
//!
//! `rules` has the stub domains, host entries and rewrites of the options.
//! `members` has the names that only some pods find, and `clients` says which.
//! `embedded` serves the names of Docker containers, in the daemon.
//!
//! Spec: <https://github.com/kubernetes/dns/blob/master/docs/specification.md>

mod clients;
mod embedded;
mod encode;
mod forward;
mod handler;
mod members;
mod process;
mod protocol;
mod records;
mod rules;
mod server;
mod supervisor;

pub(crate) use clients::{Client, Clients};
pub use embedded::{EMBEDDED_DNS, EmbeddedDns, Names};
pub(crate) use forward::Forwarder;
pub use process::{DNS_PROGRAM, dns_main};
pub(crate) use supervisor::{Replacement, Signals, Supervisor, stop};

/// The port that clients use.
pub(crate) const PORT: u16 = 53;
