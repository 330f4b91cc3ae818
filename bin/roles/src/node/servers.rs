//! The cluster's API servers, as a node sees them.

use std::net::SocketAddr;

use corten_api::api::discovery::v1::EndpointSlice;

/// Returns the servers that are alive, if this is the EndpointSlice of the `kubernetes` Service.
#[must_use]
pub fn api_servers(slice: &EndpointSlice) -> Option<Vec<SocketAddr>> {
    if (slice.metadata.namespace.as_deref()?, slice.metadata.name.as_deref()?) != ("default", "kubernetes") {
        return None;
    }
    let port = u16::try_from(slice.ports.as_ref()?.first()?.port?).ok()?;
    let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
    Some(addresses.filter_map(|address| Some(SocketAddr::new(address.parse().ok()?, port))).collect())
}
