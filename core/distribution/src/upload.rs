//! The requests of a push. A blob is uploaded with one streamed PUT.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use reqwest::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION};
use reqwest::{Body, Method, Response, StatusCode};
use tokio::sync::watch;
use tokio::time::timeout;
use url::Url;

use crate::{Client, Failure, Retry};

const CHUNK_BYTES: u64 = 256 << 10;
/// Time for a response, or for the server to accept more data.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after the last byte of a blob, in which the registry verifies it and moves it to its storage.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(600);

/// The outcome of starting an upload.
pub enum Upload {
    /// The registry took the blob from the other repository.
    Mounted,
    /// The blob must be sent to this URL.
    Started(Url),
}

impl Client {
    /// Whether the repository has a blob. A registry that refuses to tell may still accept the upload.
    pub async fn has_blob(&self, digest: &str) -> Result<bool, Failure> {
        let response = self.send_empty(Method::HEAD, self.url("blobs", digest)).await?;
        if matches!(response.status().as_u16(), 401 | 403 | 404 | 405) {
            return Ok(false);
        }
        self.require_success(response).await.map(|_| true)
    }

    /// Starts an upload, and offers to mount the blob from the repository `from` instead.
    pub async fn start_upload(&self, digest: &str, from: Option<&str>) -> Result<Upload, Failure> {
        let url = self.url("blobs", "uploads/");
        let mut response = None;
        if let Some(from) = from {
            let mut url = url.clone();
            url.query_pairs_mut().append_pair("mount", digest).append_pair("from", from);
            // The credentials may not give access to the other repository.
            response = self.send_empty(Method::POST, url).await.ok().filter(|response| response.status().is_success());
        }
        let response = match response {
            Some(response) if response.status() == StatusCode::CREATED => return Ok(Upload::Mounted),
            Some(response) => response,
            None => self.send_empty(Method::POST, url).await?,
        };
        let response = self.require_accepted(response).await?;
        let location =
            response.headers().get(LOCATION).and_then(|value| response.url().join(value.to_str().ok()?).ok());
        location.map(Upload::Started).ok_or_else(|| Failure::permanent("the upload has no valid Location"))
    }

    /// Sends a blob to the URL of a started upload. `progress` receives the bytes sent so far.
    pub async fn upload(
        &self,
        mut url: Url,
        digest: &str,
        size: u64,
        file: Arc<File>,
        progress: impl Fn(u64),
    ) -> Result<(), Failure> {
        url.query_pairs_mut().append_pair("digest", digest);
        let headers = HeaderMap::from_iter([
            (CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")),
            (CONTENT_LENGTH, size.into()),
        ]);
        let (counter, mut sent) = watch::channel(0);
        let body = || file_body(Arc::clone(&file), size, counter.clone());
        let mut request = self.exchange(Method::PUT, url, headers, Some(&body)).boxed();
        let response = loop {
            let limit = if *sent.borrow() == size { COMMIT_TIMEOUT } else { STALL_TIMEOUT };
            tokio::select! {
                response = &mut request => break response?,
                is_stalled = timeout(limit, sent.changed()).map(|result| result.is_err()) => {
                    if is_stalled {
                        return Err(timed_out());
                    }
                }
            }
            progress(*sent.borrow());
        };
        // A registry that has restarted no longer knows the upload.
        let is_lost = response.status() == StatusCode::NOT_FOUND;
        let result = self.require_accepted(response).await;
        result.map(drop).map_err(|failure| if is_lost { Failure::transient(failure.message) } else { failure })
    }

    /// Stores a manifest under a tag.
    pub async fn put_manifest(&self, tag: &str, media_type: &str, content: &[u8]) -> Result<(), Failure> {
        let media_type = media_type.parse().map_err(|_| Failure::permanent("the manifest's media type is invalid"))?;
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, media_type)]);
        let body = || Body::from(content.to_vec());
        let request = self.exchange(Method::PUT, self.url("manifests", tag), headers, Some(&body)).boxed();
        let response = timeout(STALL_TIMEOUT, request).await.map_err(|_| timed_out())??;
        self.require_accepted(response).await.map(drop)
    }

    async fn send_empty(&self, method: Method, url: Url) -> Result<Response, Failure> {
        let headers = (method == Method::POST).then(|| (CONTENT_LENGTH, 0.into())).into_iter().collect();
        timeout(STALL_TIMEOUT, self.exchange(method, url, headers, None).boxed()).await.map_err(|_| timed_out())?
    }

    /// Like `require_success`, but a 401 is final: credentials that may pull need not allow a push.
    async fn require_accepted(&self, response: Response) -> Result<Response, Failure> {
        let is_denied = response.status() == StatusCode::UNAUTHORIZED;
        let result = timeout(STALL_TIMEOUT, self.require_success(response)).await.map_err(|_| timed_out())?;
        result.map_err(|failure| if is_denied { Failure { retry: Retry::Never, ..failure } } else { failure })
    }
}

fn file_body(file: Arc<File>, size: u64, sent: watch::Sender<u64>) -> Body {
    let chunks = stream::try_unfold(0, move |offset: u64| {
        let (file, sent) = (Arc::clone(&file), sent.clone());
        async move {
            if offset == size {
                return io::Result::Ok(None);
            }
            let end = size.min(offset + CHUNK_BYTES);
            let read = tokio::task::spawn_blocking(move || {
                let mut chunk = vec![0; (end - offset) as usize];
                file.read_exact_at(&mut chunk, offset).map(|()| chunk)
            });
            let chunk = read.await??;
            sent.send_replace(end);
            Ok(Some((Frame::data(Bytes::from(chunk)), end)))
        }
    });
    Body::wrap(StreamBody::new(chunks))
}

fn timed_out() -> Failure {
    Failure::transient("timed out waiting for the registry")
}
