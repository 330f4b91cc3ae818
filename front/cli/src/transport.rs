//! Connections to the server of a kubeconfig: direct, or through the proxy that kubectl would use.

use std::sync::Arc;
use std::task::Poll;

use anyhow::{Context, Result, anyhow, bail};
use corten_http::{Authorities, Proxies, Trust};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use http::Uri;
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::Config;
use kube::client::retry::RetryPolicy;
use kube::client::{Body, ConfigExt};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncRead, AsyncWrite};
use tower::retry::RetryLayer;
use tower::{BoxError, Service, ServiceBuilder, ServiceExt};
use url::Url;

/// It omits the value, which can hold a password.
pub(crate) const INVALID_PROXY_URL: &str = "proxy-url must have the form http://[USER:PASSWORD@]HOST:PORT";
const SOCKS_PORT: u16 = 1080;

/// Creates a client. It has no read timeout, because a log that is followed may be silent for any time.
pub(crate) fn client(config: &Config) -> Result<kube::Client> {
    let credentials = config.auth_layer()?;
    let mut connector = TimeoutConnector::new(config.rustls_https_connector_with_connector(Connector::new(config)?)?);
    connector.set_connect_timeout(config.connect_timeout);
    connector.set_write_timeout(config.write_timeout);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .layer(RetryLayer::new(RetryPolicy::server_retry()))
        .option_layer(credentials)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(Client::builder(TokioExecutor::new()).build::<_, Body>(connector));
    Ok(kube::Client::new(service, config.default_namespace.clone()))
}

/// A TCP connection or a tunnel.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Connection for Box<dyn Stream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// Opens connections below TLS, so that upgraded ones take the same route.
#[derive(Clone)]
pub struct Connector {
    /// The kubeconfig's proxy, to which `NO_PROXY` does not apply.
    proxy_url: Option<Url>,
    environment: Proxies,
    /// Verifies a proxy that itself uses HTTPS.
    trust: Trust,
}

impl Connector {
    /// Takes the result of [`kubeconfig::config`](crate::kubeconfig::config).
    pub fn new(config: &Config) -> Result<Self> {
        let parse = |uri: &Uri| Url::parse(&uri.to_string()).ok().filter(Url::has_host).context(INVALID_PROXY_URL);
        // kubectl ignores ALL_PROXY.
        let variable =
            |name: &str| std::env::var_os(name).filter(|_| !name.eq_ignore_ascii_case("ALL_PROXY"))?.into_string().ok();
        let authorities = config.root_cert.iter().flatten().map(|der| der.clone().into()).collect();
        Ok(Self {
            proxy_url: config.proxy_url.as_ref().map(parse).transpose()?,
            environment: Proxies::from_variables(variable),
            trust: Trust::SystemAnd(Authorities::new(authorities)),
        })
    }

    async fn connect(self, server: Uri) -> Result<Box<dyn Stream>> {
        let url = Url::parse(&server.to_string())?;
        let Some(proxy) = self.proxy_url.as_ref().or(self.environment.for_url(&url)) else {
            return Ok(Box::new(tcp().oneshot(server).await?.into_inner()));
        };
        let hint = match self.proxy_url {
            Some(_) => "check proxy-url in the kubeconfig".to_owned(),
            None => format!("to bypass it, add {} to NO_PROXY", url.host_str().unwrap_or_default()),
        };
        // The error has no source, because commands print only the root cause.
        tunnel(proxy, &url, self.trust).await.map_err(|error| {
            anyhow!("cannot connect through the proxy {}: {}\nhint: {hint}", address(proxy), error.root_cause())
        })
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        self.clone().connect(server).map_ok(TokioIo::new).err_into().boxed()
    }
}

async fn tunnel(proxy: &Url, server: &Url, trust: Trust) -> Result<Box<dyn Stream>> {
    // Both kinds of tunnel default to port 443, whatever the scheme.
    let target = format!("https://{}", address(server));
    match proxy.scheme() {
        "http" | "https" => {
            let target = Url::parse(&target)?;
            Ok(Box::new(corten_http::tunnel(proxy, &target, Arc::new(trust.tls_config(&[]))).await?))
        }
        "socks5" | "socks5h" => {
            let mut socks = SocksV5::new(format!("socks5://{}", address(proxy)).parse()?, tcp());
            if !proxy.username().is_empty() {
                let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
                socks = socks.with_auth(decode(proxy.username()), decode(proxy.password().unwrap_or_default()));
            }
            Ok(Box::new(socks.oneshot(Uri::try_from(target)?).await?.into_inner()))
        }
        other => bail!("its scheme must be http, https or socks5, not {other}"),
    }
}

/// Returns `HOST:PORT`.
fn address(url: &Url) -> String {
    format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(SOCKS_PORT))
}

fn tcp() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp
}
