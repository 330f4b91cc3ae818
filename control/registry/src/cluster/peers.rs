//! Requests to the other servers: downloads of manifests and blobs, and the requests of clients that are forwarded.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::try_blocking;
use corten_image::BlobWriter;
use futures::StreamExt;
use http::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, DATE, HeaderName, IF_NONE_MATCH, IF_RANGE, RANGE,
    TRANSFER_ENCODING,
};
use http::request::Parts;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use tokio::time::timeout;

use super::Replica;
use crate::Incoming;
use crate::error::{Code, Error, Result};
use crate::manifest::Manifest;
use crate::names::{Digest, Name};
use crate::repository::Repository;
use crate::response::Response;

/// Marks a request of another server, which is served from the disk alone. Its value is the client's user, if any.
pub(crate) const FORWARDED_FOR: HeaderName = HeaderName::from_static("corten-forwarded-for");
const FORWARDED_HEADERS: [HeaderName; 6] =
    [CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, IF_NONE_MATCH, IF_RANGE, RANGE];
/// Time for a server to start a response from its disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without data after which a download continues with the next server.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
const BUFFER_BYTES: usize = 256 << 10;
const MAX_ERROR_BYTES: usize = 4 << 10;

impl Replica {
    /// Returns the other servers that are alive.
    pub(crate) fn peers(&self) -> Vec<String> {
        let members = self.ledger.members(&self.ledger.cluster.store.snapshot());
        let peers = members.into_iter().filter(|(server, is_alive)| *is_alive && server != self.ledger.server());
        peers.map(|(server, _)| server).collect()
    }

    /// Passes a client's authorized request to another server.
    pub(crate) async fn forward(&self, server: &str, user: &str, head: &Parts, body: Incoming) -> Result<Response> {
        let path = head.uri.path_and_query().map_or("", |path| path.as_str());
        let mut request =
            http::Request::builder().method(&head.method).uri(path).header(FORWARDED_FOR, hex::encode(user));
        for name in FORWARDED_HEADERS {
            if let Some(value) = head.headers.get(&name) {
                request = request.header(name, value);
            }
        }
        let (mut head, body) = self.send(server, request, body).await?.into_parts();
        for name in [CONNECTION, DATE, TRANSFER_ENCODING] {
            head.headers.remove(name);
        }
        // After an error the body is shorter than its `Content-Length`, which clients detect.
        let frames = futures::stream::unfold(body, |mut body| async move {
            let chunk = next_chunk(&mut body).await.ok()??;
            Some((Ok(http_body::Frame::data(chunk)), body))
        });
        let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
        *response.status_mut() = head.status;
        *response.headers_mut() = head.headers;
        Ok(response)
    }

    /// Passes a request without a body to all other servers. Returns the responses of those that have what it names,
    /// as they arrive.
    pub(crate) fn ask_all<'a>(&'a self, user: &'a str, head: &'a Parts) -> futures::stream::BoxStream<'a, Response> {
        let ask = move |server: String| async move {
            let response = timeout(RESPONSE_TIMEOUT, self.forward(&server, user, head, Incoming::default())).await;
            let is_found = |status: StatusCode| status != StatusCode::NOT_FOUND && !status.is_server_error();
            response.ok()?.ok().filter(|response| is_found(response.status()))
        };
        let requests: futures::stream::FuturesUnordered<_> = self.peers().into_iter().map(ask).collect();
        requests.filter_map(std::future::ready).boxed()
    }

    /// Asks a server to copy a manifest's blobs, and waits until it has recorded that.
    pub(super) async fn request_copy(&self, server: &str, name: &Name, digest: &Digest) -> Result<()> {
        let request = own_request(Method::POST, &format!("/v2/{name}/_corten/copies/{digest}"));
        let response = self.send(server, request, Incoming::default()).await?;
        if response.status().is_success() { Ok(()) } else { Err(refusal(server, response).await) }
    }

    /// Copies a manifest, without its blobs. Returns false if the server lacks it.
    pub(super) async fn fetch_manifest(&self, server: &str, name: &Name, digest: &Digest) -> Result<bool> {
        let Some(response) = self.get(server, &format!("/v2/{name}/manifests/{digest}")).await? else {
            return Ok(false);
        };
        let media_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.unwrap_or_default().to_owned();
        let store = self.storage.store().await?;
        // Manifests may use the reserve: they are small, and the server must stay able to serve pulls.
        let writer = try_blocking(move || store.leases().blob_writer().map_err(Error::from)).await?;
        let writer = self.receive(server, response, writer, digest, false).await?;
        let digest = digest.clone();
        let store = move |repository: &Repository| {
            let manifest = Manifest::parse(&media_type, &std::fs::read(writer.path())?)?;
            repository.put_manifest(&digest, manifest.media_type, writer, &[])
        };
        self.storage.with_manifests(name, store).await.map(|()| true)
    }

    /// Copies a blob of a repository from the first of these servers that can send it. Returns false if all lack it.
    pub(crate) async fn fetch_blob(&self, servers: &[String], name: &Name, digest: &Digest) -> Result<bool> {
        let _guard = self.downloads.lock(&format!("{name}@{digest}")).await;
        let wanted = digest.clone();
        if self.storage.read(name, move |repository| repository.blob(&wanted)).await?.is_some() {
            return Ok(true);
        }
        let mut result = Ok(false);
        for server in servers {
            match Box::pin(self.download(server, name, digest)).await {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    async fn download(&self, server: &str, name: &Name, digest: &Digest) -> Result<bool> {
        let Some(response) = self.get(server, &format!("/v2/{name}/blobs/{digest}")).await? else { return Ok(false) };
        let writer = self.receive(server, response, self.storage.blob_writer().await?, digest, true).await?;
        let collector = Arc::clone(&self.collector);
        let grace = self.limits.push_grace;
        let digest = digest.clone();
        let link = move |repository: &Repository| {
            collector.keep(&repository.name, &digest, grace);
            repository.add_blob(&digest, writer)
        };
        self.storage.write(name, link).await.map(|()| true)
    }

    /// Writes a blob or a manifest to a file, and verifies it.
    async fn receive(
        &self,
        server: &str,
        response: http::Response<Incoming>,
        mut writer: BlobWriter,
        digest: &Digest,
        is_blob: bool,
    ) -> Result<BlobWriter> {
        let max_bytes = if is_blob { self.limits.blob_bytes } else { self.limits.manifest_bytes as u64 };
        let mut body = response.into_body();
        let mut size = 0;
        let mut buffer = Vec::new();
        loop {
            let chunk = next_chunk(&mut body).await.map_err(|why| failed(server, why))?;
            let is_last = chunk.is_none();
            let chunk = chunk.unwrap_or_default();
            size += chunk.len() as u64;
            if size > max_bytes {
                return Err(failed(server, format!("{digest} has more than {max_bytes} bytes")));
            }
            buffer.extend_from_slice(&chunk);
            if is_last || buffer.len() >= BUFFER_BYTES {
                let storage = Arc::clone(&self.storage);
                let data = std::mem::take(&mut buffer);
                writer = try_blocking(move || -> Result<_> {
                    if is_blob {
                        storage.append(&mut writer, &data)?;
                    } else {
                        writer.write_all(&data)?;
                    }
                    Ok(writer)
                })
                .await?;
            }
            if is_last {
                break;
            }
        }
        let digest = digest.clone();
        let server = server.to_owned();
        try_blocking(move || {
            digest.verify_written(&writer).map_err(|_| failed(&server, format!("its copy of {digest} is damaged")))?;
            writer.sync()?;
            Ok(writer)
        })
        .await
    }

    /// Returns `None` for 404.
    async fn get(&self, server: &str, path: &str) -> Result<Option<http::Response<Incoming>>> {
        let response =
            timeout(RESPONSE_TIMEOUT, self.send(server, own_request(Method::GET, path), Incoming::default()));
        let response = response.await.map_err(|_| failed(server, "timed out"))??;
        match response.status() {
            StatusCode::OK => Ok(Some(response)),
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(refusal(server, response).await),
        }
    }

    async fn send(
        &self,
        server: &str,
        request: http::request::Builder,
        body: Incoming,
    ) -> Result<http::Response<Incoming>> {
        let request = request.body(body).map_err(|error| Code::Unknown.error(error))?;
        self.ledger.cluster.servers.send(server, request).await.map_err(|error| failed(server, error))
    }
}

fn own_request(method: Method, path: &str) -> http::request::Builder {
    http::Request::builder().method(method).uri(path).header(FORWARDED_FOR, "")
}

async fn next_chunk(body: &mut Incoming) -> Result<Option<Bytes>, String> {
    let frame = timeout(STALL_TIMEOUT, body.frame()).await.map_err(|_| "the transfer stalled")?;
    Ok(frame.transpose().map_err(|error| error.to_string())?.map(|frame| frame.into_data().unwrap_or_default()))
}

async fn refusal(server: &str, response: http::Response<Incoming>) -> Error {
    let status = response.status();
    let mut incoming = response.into_body();
    let mut body = Vec::new();
    while let Some(chunk) = next_chunk(&mut incoming).await.ok().flatten().filter(|_| body.len() < MAX_ERROR_BYTES) {
        body.extend_from_slice(&chunk);
    }
    let document: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    failed(server, document["errors"][0]["message"].as_str().unwrap_or(status.as_str()))
}

fn failed(server: &str, error: impl std::fmt::Display) -> Error {
    Code::Unavailable.error(format!("server {server}: {error}"))
}
