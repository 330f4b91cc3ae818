//! BuildKit sessions: connections on which the daemon is the gRPC client, and asks for files, secrets and credentials.

mod mirror;
mod receive;
mod send;
mod ssh;
pub(super) mod stat;

use std::sync::Arc;
use std::task::{Context, Poll};

use bollard_buildkit_proto::moby::buildkit::secrets::v1::{GetSecretRequest, GetSecretResponse};
use bollard_buildkit_proto::moby::filesync::v1::{CredentialsRequest, CredentialsResponse};
use corten_image::Login;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use http::uri::PathAndQuery;
use http::{HeaderMap, Uri};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::build::Builds;
use crate::error::{Error, Result};
use crate::http::{Request, Response};

/// Bytes of one transfer that a client may send ahead.
const STREAM_WINDOW: u32 = 2 << 20;

/// A connected client.
#[derive(Clone)]
pub(super) struct Session {
    connection: Connection,
    /// The same for all sessions of one client and context directory.
    pub(super) shared_key: String,
}

/// `POST /session`.
pub(super) fn accept(builds: &Arc<Builds>, mut request: Request) -> Result<Response> {
    let (response, upgrade) = super::upgrade(&mut request)?;
    let names = Names::parse(request.inner.headers())?;
    let (builds, shutdown) = (Arc::clone(builds), builds.cancel.clone());
    tokio::spawn(shutdown.run_until_cancelled_owned(async move {
        if let Ok(connection) = upgrade.await {
            serve(builds, names, TokioIo::new(connection)).await;
        }
    }));
    Ok(response)
}

/// The headers that identify a session.
pub(super) struct Names {
    id: String,
    shared_key: String,
}

impl Names {
    pub(super) fn parse(headers: &HeaderMap) -> Result<Self> {
        let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let id = text("x-docker-expose-session-uuid");
        let id = id.ok_or_else(|| Error::bad_request("the header X-Docker-Expose-Session-Uuid is missing"))?;
        Ok(Self { id, shared_key: text("x-docker-expose-session-sharedkey").unwrap_or_default() })
    }
}

/// Makes a session available until its connection closes.
pub(super) async fn serve(builds: Arc<Builds>, names: Names, io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(4 * STREAM_WINDOW);
    let Ok((sender, connection)) = Box::pin(builder.handshake(TokioIo::new(io))).await else { return };
    let session = Session { connection: Connection(sender), shared_key: names.shared_key };
    if let Ok(_registration) = builds.sessions.insert(&names.id, session) {
        let _ = connection.await;
    }
}

/// Waits for a session to connect.
pub(super) async fn find(builds: &Builds, id: &str) -> Result<Session> {
    builds.sessions.wait(id).await.ok_or_else(|| Error::bad_request(format!("no active session for {id}")))
}

impl Session {
    pub(super) async fn secret(&self, id: &str) -> Result<Option<Vec<u8>>> {
        let request = GetSecretRequest { id: id.to_owned(), ..GetSecretRequest::default() };
        let response = self.optional_call("/moby.buildkit.secrets.v1.Secrets/GetSecret", request).await?;
        Ok(response.map(|response: GetSecretResponse| response.data))
    }

    /// Returns the credentials for a registry, which may be empty.
    pub(super) async fn login(&self, host: &str) -> Result<Login> {
        let request = CredentialsRequest { host: host.to_owned() };
        let response: Option<CredentialsResponse> =
            self.optional_call("/moby.filesync.v1.Auth/Credentials", request).await?;
        let login = match response.unwrap_or_default() {
            CredentialsResponse { username, secret } if username.is_empty() => json!({"identitytoken": secret}),
            CredentialsResponse { username, secret } => json!({"username": username, "password": secret}),
        };
        Ok(serde_json::from_value(login).unwrap_or_default())
    }

    /// Calls a unary method. Returns `None` if the client lacks the method or the requested item.
    async fn optional_call<I: Message + 'static, O: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: I,
    ) -> Result<Option<O>> {
        let response =
            async { self.call(method, MetadataMap::new(), futures::stream::iter([request])).await?.message().await };
        match response.await {
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => Ok(None),
            result => Ok(result?),
        }
    }

    /// Calls a streaming method. It returns when the client has sent its headers, which may take a first message.
    fn call<I: Message + 'static, O: Message + Default + 'static>(
        &self,
        method: &'static str,
        metadata: MetadataMap,
        messages: impl Stream<Item = I> + Send + 'static,
    ) -> BoxFuture<'static, Result<Streaming<O>, Status>> {
        let mut client =
            tonic::client::Grpc::with_origin(self.connection.clone(), Uri::from_static("http://localhost"));
        let request = tonic::Request::from_parts(metadata, http::Extensions::new(), messages);
        Box::pin(async move {
            let response = client.streaming(request, PathAndQuery::from_static(method), ProstCodec::default()).await?;
            Ok(response.into_inner())
        })
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::internal(status.message())
    }
}

#[derive(Clone)]
struct Connection(SendRequest<tonic::body::Body>);

impl tower::Service<http::Request<tonic::body::Body>> for Connection {
    type Response = http::Response<hyper::body::Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Self::Response>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        self.0.send_request(request).boxed()
    }
}
