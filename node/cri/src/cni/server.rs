//! Daemon side of the CNI plugin.

use std::sync::Arc;
use std::time::Duration;

use corten_agent::ports::Network;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

use super::{Reply, Request};

/// Maximum request size in bytes, and the timeout for reading a request.
const MAX_REQUEST_SIZE: u64 = 16 * 1024;
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Attaches and detaches pods for the plugin until `cancel` fires. Access to the socket is the only authorization.
pub async fn serve(listener: UnixListener, network: Arc<dyn Network>, cancel: CancellationToken) {
    corten_base::accept(&listener, "the socket of the network plugin", &cancel, |stream| {
        let network = Arc::clone(&network);
        tokio::spawn(async move {
            if let Err(error) = handle(stream, &*network).await {
                tracing::warn!(%error, "cannot handle CNI plugin request");
            }
        });
    })
    .await;
}

async fn handle(stream: UnixStream, network: &dyn Network) -> std::io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut line = String::new();
    tokio::time::timeout(READ_TIMEOUT, BufReader::new(reader.take(MAX_REQUEST_SIZE)).read_line(&mut line)).await??;
    let reply: Reply = match serde_json::from_str(&line)? {
        Request::Attach { pod, netns } => network.attach(&pod, &netns).await.map_err(|error| error.message),
        Request::Detach { pod } => network.detach(&pod).await.map(|()| Vec::new()).map_err(|error| error.message),
    };
    writer.write_all(format!("{}\n", serde_json::to_string(&reply)?).as_bytes()).await
}
