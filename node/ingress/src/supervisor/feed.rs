//! Follows this node's routing table at the API server.

use corten_admin_api::routes::INGRESS;
use corten_client::{Client, Feed, FeedError};
use corten_routes::{FEED_VERSIONS, Table, Update};
use tokio::sync::watch;

/// Publishes each version of the table. The last one stays while the API server is unreachable.
pub(super) async fn follow(client: &Client, tables: &watch::Sender<Option<Table>>) {
    let paths = FEED_VERSIONS.map(|version| format!("{INGRESS}/{}", version.path));
    let (mut feed, mut has_warned) =
        (Feed::<Update>::new(client.clone(), &paths.each_ref().map(String::as_str)), false);
    loop {
        match feed.next().await {
            Ok(update) => {
                tables.send_modify(|table| table.get_or_insert_default().apply(update));
                has_warned = false;
            }
            Err(FeedError::Ended) => {}
            Err(error) => {
                let matters =
                    matches!(error, FeedError::Invalid(_)) || tables.borrow().iter().any(|it| !it.sites.is_empty());
                if matters && !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "cannot read the ingress routes; retrying");
                }
            }
        }
    }
}
