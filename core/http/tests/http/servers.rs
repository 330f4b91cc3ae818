//! Certificates, and the servers and proxies that the tests start.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_http::{Authorities, Proxies, Trust, client_builder, describe};
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, PKCS_ECDSA_P256_SHA256,
};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// The name of the servers. Clients map it to the loopback address.
pub(crate) const HOST: &str = "server.test";
pub(crate) const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok";

pub(crate) type Ca = CertifiedIssuer<'static, KeyPair>;

pub(crate) fn params(name: &str, is_ca: bool) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
    params
}

pub(crate) fn new_ca(params: CertificateParams) -> Ca {
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()).unwrap()
}

pub(crate) fn bundle(certificate: &Certificate) -> Authorities {
    Authorities::from_pem(certificate.pem().as_bytes()).unwrap()
}

/// Presents `chain` and signs with `key`, whether or not they match.
pub(crate) fn acceptor(chain: &[&Certificate], key: &KeyPair) -> TlsAcceptor {
    let provider = Arc::new(corten_base::crypto_provider());
    let signer = provider.key_provider.load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into())).unwrap();
    let identity = rustls::sign::CertifiedKey::new(chain.iter().map(|it| it.der().clone()).collect(), signer);
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(identity));
    Arc::new(builder.with_no_client_auth().with_cert_resolver(resolver)).into()
}

pub(crate) enum Behavior {
    Respond(String),
    /// Tunnels to this address, whichever host the client names.
    Tunnel(SocketAddr),
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    pub(crate) async fn start(tls: Option<TlsAcceptor>, behavior: Behavior) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { address: listener.local_addr().unwrap(), requests: Arc::default() };
        let requests = Arc::clone(&server.requests);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // A client that rejects the certificate hangs up.
                let _ = match &tls {
                    Some(tls) => async { serve(tls.accept(stream).await?, &behavior, &requests).await }.await,
                    None => serve(stream, &behavior, &requests).await,
                };
            }
        });
        server
    }

    pub(crate) async fn ok(tls: Option<TlsAcceptor>) -> Self {
        Self::start(tls, Behavior::Respond(OK.to_owned())).await
    }

    pub(crate) fn url(&self, scheme: &str) -> String {
        format!("{scheme}://{HOST}:{}/", self.address.port())
    }

    /// The heads of the requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock())
    }
}

async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    behavior: &Behavior,
    requests: &Mutex<Vec<String>>,
) -> std::io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.into());
    }
    requests.lock().push(head);
    match behavior {
        Behavior::Respond(response) => stream.write_all(response.as_bytes()).await?,
        Behavior::Tunnel(target) => {
            stream.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await?;
            stream.flush().await?;
            tokio::io::copy_bidirectional(&mut stream, &mut TcpStream::connect(target).await?).await?;
        }
    }
    stream.shutdown().await
}

/// Returns the body of the response, or the description of the error.
pub(crate) async fn get(url: &str, trust: Trust, proxies: Proxies) -> String {
    let builder = client_builder(trust.tls_config(&[]), proxies).resolve(HOST, ([127, 0, 0, 1], 0).into());
    match builder.timeout(Duration::from_secs(30)).build().unwrap().get(url).send().await {
        Ok(response) => response.text().await.unwrap(),
        Err(error) => describe(&error),
    }
}
