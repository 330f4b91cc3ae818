//! Asks a single server about itself, without failover.

use std::sync::Arc;
use std::time::Duration;

use corten_base::Clock;
use serde::de::DeserializeOwned;

use crate::ServerUrl;
use crate::connection::Connection;

/// Downloads `/corten/v1/NAME`. Returns `None` unless a server that `tls` trusts sends it in time.
pub async fn probe<T: DeserializeOwned>(
    url: &ServerUrl,
    tls: &Arc<rustls::ClientConfig>,
    name: &str,
    timeout: Duration,
) -> Option<T> {
    let connection = Connection::new(url, Arc::clone(tls), None, &Clock::system());
    tokio::time::timeout(timeout, Box::pin(connection.document(name))).await.ok()?.ok()?.ok()
}
