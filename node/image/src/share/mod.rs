//! Shares imported images between nodes.
//!
//! The protocol is the pull side of the OCI distribution spec, with the image's registry in the `ns` query parameter as
//! for a mirror. More headers on a manifest response let a client choose among nodes. `serve` is the server without
//! its transport, and `fetch` is the client.

mod fetch;
mod order;
mod serve;

pub use fetch::{Peer, PeerClient, PeerPull};
pub use serve::PeerResponse;

const DIGEST_HEADER: &str = "docker-content-digest";
/// The time of the import, in decimal.
const TIME_HEADER: &str = "corten-import-time";
/// `true` until the cluster has confirmed that time, then `false`. Earlier releases omit it.
const PENDING_HEADER: &str = "corten-import-pending";
/// `os/architecture/variant` from the image's config.
const PLATFORM_HEADER: &str = "corten-platform";

#[cfg(test)]
mod tests;
