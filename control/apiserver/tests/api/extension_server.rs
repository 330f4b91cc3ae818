//! An extension API server on loopback, which accepts only the front-proxy certificate that the cluster publishes.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use corten_api::api::core::v1::Node;
use corten_apiserver::{Body, NodeDialer, NodeStream};
use corten_pki::Credentials;
use futures::{StreamExt, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use crate::common::Api;

pub(crate) const AUTHENTICATION: &str = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";

/// Connects every pod address to the same port on loopback.
pub(crate) struct LoopbackPods;

#[async_trait]
impl NodeDialer for LoopbackPods {
    async fn dial(&self, _node: &Node) -> io::Result<Box<dyn NodeStream>> {
        Err(io::Error::other("there are no nodes"))
    }

    async fn dial_address(&self, address: SocketAddr) -> io::Result<Box<dyn NodeStream>> {
        Ok(Box::new(TcpStream::connect(("127.0.0.1", address.port())).await?))
    }
}

/// Starts a server that runs until the test ends, and returns its port.
pub(crate) async fn start(api: &Api, credentials: &Credentials) -> u16 {
    let (_, published) = api.get(AUTHENTICATION).await;
    let ca = published["data"]["requestheader-client-ca-file"].as_str().expect("a CA");
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).expect("PEM")).expect("a CA");
    let provider = Arc::new(corten_base::crypto_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build();
    let chain = CertificateDer::pem_slice_iter(credentials.certificate.as_bytes()).flatten().collect();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_client_cert_verifier(verifier.expect("a verifier"))
        .with_single_cert(chain, PrivateKeyDer::from_pem_slice(credentials.key.as_bytes()).expect("PEM"));
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.expect("a key")));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((stream, peer)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else { return };
                let certificate = &stream.get_ref().1.peer_certificates().expect("a client certificate")[0];
                let subject = x509_parser::parse_x509_certificate(certificate).expect("DER").1.subject().to_string();
                let connection = json!({"subject": subject, "port": port, "peer": peer});
                let service = hyper::service::service_fn(|request| respond(request, connection.clone()));
                let served = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                let _ = served.with_upgrades().await;
            });
        }
    });
    port
}

/// The last path segment selects the behaviour. By default, the response describes the request.
async fn respond(mut request: Request<Incoming>, mut echo: Value) -> Result<Response<Body>, Infallible> {
    let full = |value: Value| Full::new(Bytes::from(value.to_string())).boxed_unsync();
    let response = Response::builder().header("content-type", "application/json");
    let path = request.uri().path().to_owned();
    let response = match path.split('/').skip(1).collect::<Vec<_>>()[..] {
        [.., "hang"] | ["apis", "hang.example", _] => std::future::pending().await,
        ["openapi", "v3"] => {
            let url = "/openapi/v3/apis/wardle.example/v1?hash=AB12";
            response.body(full(json!({"paths": {"apis/wardle.example/v1": {"serverRelativeURL": url}}})))
        }
        ["apis", group, version] => response.body(full(json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{group}/{version}"),
            "resources": [
                {"name": "flunders/status", "namespaced": true, "kind": "Flunder", "verbs": ["get"]},
                {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder",
                    "verbs": ["get", "list"], "shortNames": ["fl"]},
            ],
        }))),
        [.., "redirect"] => response.status(302).header("location", "/api/v1/secrets").body(full(Value::Null)),
        [.., "upgrade"] => {
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgrade.await.expect("an upgrade")));
                let _ = tokio::io::copy(&mut reader, &mut writer).await;
            });
            let response = response.status(101).header("connection", "Upgrade").header("upgrade", "echo");
            response.body(Full::default().boxed_unsync())
        }
        _ if request.uri().query() == Some("watch=true") => {
            let event = Frame::data(Bytes::from("{\"type\":\"ADDED\",\"object\":{\"metadata\":{\"name\":\"a\"}}}\n"));
            response.body(StreamBody::new(stream::iter([Ok(event)]).chain(stream::pending())).boxed_unsync())
        }
        _ => {
            for name in request.headers().keys() {
                let values = request.headers().get_all(name).iter().map(|value| value.to_str().expect("text"));
                echo["headers"][name.as_str()] = values.collect::<Vec<_>>().join(",").into();
            }
            echo["request"] = format!("{} {}", request.method(), request.uri()).into();
            let body = request.into_body().collect().await.expect("a body").to_bytes();
            echo["body"] = String::from_utf8_lossy(&body).into();
            response.body(full(echo))
        }
    };
    Ok(response.expect("a response"))
}

/// Reads `path` until `is_done` accepts the status code and the body.
pub(crate) async fn wait_for(api: &Api, path: &str, is_done: impl Fn(u16, &Value) -> bool) -> Value {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    loop {
        let (code, body) = api.get(path).await;
        if is_done(code, &body) {
            return body;
        }
        assert!(tokio::time::Instant::now() < deadline, "{path} is still {code} {body}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
