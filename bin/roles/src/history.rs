//! Starts the history of changes, and connects it to the other servers.

use std::sync::Arc;

use corten_apiserver::{HistoryConfig, JournalConfig, Server};
use corten_config::Configuration;
use corten_server::Peers;

pub(crate) async fn start(server: &Arc<Server>, config: &Configuration, transport: Arc<Peers>) {
    let dir = config.paths().data_dir.join("journal");
    let max_bytes = config.options.history_size;
    let key_file = config.settings.store_directory().key_file;
    if max_bytes == 0
        && let Err(error) = tokio::fs::remove_dir_all(&dir).await
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot delete {}", dir.display());
    }
    let journal = (max_bytes > 0).then_some(JournalConfig { dir, key_file, max_bytes });
    server.start_history(HistoryConfig { journal, node_name: config.node().name.clone(), transport }).await;
}
