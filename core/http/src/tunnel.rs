//! `CONNECT` tunnels, for callers that open their own connections.

use std::error::Error;
use std::sync::Arc;

use http::Uri;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tower::ServiceExt;
use url::Url;

/// A proxy did not connect to the server.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect through the proxy {proxy}; to bypass it, add {host} to NO_PROXY")]
pub struct TunnelError {
    /// Without credentials.
    proxy: String,
    host: String,
    source: Box<dyn Error + Send + Sync>,
}

/// Opens a connection to the host of an HTTPS URL through `proxy`. `tls` verifies a proxy that itself uses HTTPS.
pub async fn tunnel(
    proxy: &Url,
    target: &Url,
    tls: Arc<ClientConfig>,
) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>, TunnelError> {
    let failed = |source| TunnelError {
        proxy: format!(
            "{}:{}",
            proxy.host_str().unwrap_or_default(),
            proxy.port_or_known_default().unwrap_or_default()
        ),
        host: target.host_str().unwrap_or_default().to_owned(),
        source,
    };
    let target = Uri::try_from(target.as_str()).map_err(|error| failed(error.into()))?;
    // This separates the proxy's address from its credentials.
    let intercept = Matcher::builder().all(proxy.as_str()).build_lossy().intercept(&target);
    let intercept = intercept.ok_or_else(|| failed("invalid proxy URL".into()))?;
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let mut tunnel = Tunnel::new(intercept.uri().clone(), HttpsConnector::from((tcp, tls)));
    if let Some(credentials) = intercept.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    tunnel.oneshot(target).await.map(TokioIo::new).map_err(|error| failed(error.into()))
}
