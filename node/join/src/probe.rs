//! Asks a single server about itself, without failover.

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::Route;
use corten_base::Clock;
use serde::de::DeserializeOwned;

use crate::ServerUrl;
use crate::connection::Connection;

/// Downloads the document of a route. Returns `None` unless a server that `tls` trusts sends it in time.
pub async fn probe<T: DeserializeOwned>(
    url: &ServerUrl,
    tls: &Arc<rustls::ClientConfig>,
    route: Route,
    timeout: Duration,
) -> Option<T> {
    let connection = Connection::new(url, Arc::clone(tls), None, &Clock::system());
    tokio::time::timeout(timeout, Box::pin(connection.document(route))).await.ok()?.ok()?.ok()
}
