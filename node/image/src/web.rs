//! Downloads a file that is in no registry, such as the root file system of `docker import URL`.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use corten_distribution::{Client, Error, Failure, Result};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use url::Url;

const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Requests a file with the proxies and CA certificates of a pull, and returns its chunks. Errors name only the server,
/// because the rest of the URL may be secret.
pub async fn download(url: &Url) -> Result<BoxStream<'static, io::Result<Bytes>>> {
    let failed =
        |why: String| Error::Registry { action: format!("download from {}", url.host_str().unwrap_or_default()), why };
    let client = Client::external(url.as_str(), STALL_TIMEOUT).ok_or_else(|| failed("no HTTP client".to_owned()))?;
    let response = Box::pin(client.get()).await.map_err(|failure| failed(failure.message))?;
    if !response.status().is_success() {
        return Err(failed(format!("the response is: {}", response.status().to_string().to_ascii_lowercase())));
    }
    let chunks = stream::try_unfold(response, |mut response| async move {
        let chunk = response.chunk().await.map_err(|error| Failure::transport(error, response.url()));
        Ok(chunk.map_err(|failure| io::Error::other(failure.message))?.map(|chunk| (chunk, response)))
    });
    Ok(chunks.fuse().boxed())
}
