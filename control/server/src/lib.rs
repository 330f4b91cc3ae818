//! Shared parts of server features: the [`ServerContext`], leadership, the list of servers, and requests to them.

mod context;
mod dialer;
mod election;
mod leadership;
mod members;
mod objects;
mod peers;
mod record;
mod responses;
#[cfg(test)]
mod tests;
pub mod turns;

pub use context::{ClusterFiles, ServerContext};
pub use dialer::NodeConnector;
pub use election::{CONTROLLERS_LEASE, Work};
pub use members::{Member, Membership};
pub use objects::{NODES_PREFIX, SECRETS_PREFIX, object, objects};
pub use peers::Peers;
pub use record::{Fingerprint, SERVERS, ServerRecord};
pub use responses::{conflict, forbidden, require_method, require_no_path, unavailable, uninterrupted};
