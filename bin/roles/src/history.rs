//! Starts the history of changes, and connects it to the other servers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use corten_apiserver::{HistoryConfig, JournalConfig, PeerTransport, Server};
use corten_pki::Pki;
use http::header::{CONTENT_TYPE, HOST};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use tokio_util::task::AbortOnDropHandle;

use crate::ControlPlaneConfig;
use crate::dialer::Dialer;

const MAX_RESPONSE_BYTES: usize = 32 << 20;

pub(crate) async fn start(server: &Arc<Server>, config: &ControlPlaneConfig, pki: &Pki) -> anyhow::Result<()> {
    let dir = config.paths().data_dir.join("journal");
    let max_bytes = config.options().history_size;
    let key_file = config.live.started().settings.store_directory().key_file;
    if max_bytes == 0
        && let Err(error) = tokio::fs::remove_dir_all(&dir).await
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot delete {}", dir.display());
    }
    let journal = (max_bytes > 0).then_some(JournalConfig { dir, key_file, max_bytes });
    let transport =
        Arc::new(Transport { dialer: Dialer::new(pki.kubelet_client_tls()?), port: config.node().api_port });
    server.start_history(HistoryConfig { journal, node_name: config.node().name.clone(), transport }).await;
    Ok(())
}

struct Transport {
    dialer: Dialer,
    port: u16,
}

#[async_trait]
impl PeerTransport for Transport {
    async fn post(&self, server: IpAddr, path: &str, body: Bytes) -> Result<(u16, Bytes), String> {
        let address = SocketAddr::new(server, self.port);
        let exchange = async {
            let stream = TokioIo::new(self.dialer.connect(address).await?);
            let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
            let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
            let request = http::Request::post(path).header(HOST, address.to_string());
            let request = request.header(CONTENT_TYPE, "application/json").body(Full::new(body))?;
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(anyhow::Error::from_boxed)?;
            anyhow::Ok((head.status.as_u16(), body.to_bytes()))
        };
        exchange.await.map_err(|error| format!("{error:#}"))
    }
}
