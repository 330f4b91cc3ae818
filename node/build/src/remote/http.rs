//! Downloads files.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use corten_base::try_blocking;
use corten_http::{Proxies, Trust, describe};
use corten_runtime::in_network_namespace;
use reqwest::dns::{Name, Resolve, Resolving};
use reqwest::{ClientBuilder, Url, header};
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::without_credentials;
use crate::{Error, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const WRITE_BYTES: usize = 1 << 20;

/// Downloads a URL into a new file, which gets the server's modification time. Returns the digest of the content.
pub async fn download(url: &str, path: PathBuf, max_bytes: u64) -> Result<String> {
    fetch(client(Proxies::environment()), url, path, max_bytes).await
}

/// Like [`download`], with connections from a pod's network namespace, and without the node's proxies.
pub(crate) async fn download_from(netns: &Path, url: &str, path: PathBuf) -> Result<String> {
    let client = client(Proxies::none()).dns_resolver(NodeResolver(Handle::current()));
    let url = url.to_owned();
    let cancel = CancellationToken::new();
    let _guard = cancel.clone().drop_guard();
    let result = in_network_namespace(netns.to_owned(), move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(cancel.run_until_cancelled(fetch(client, &url, path, u64::MAX)));
        result.ok_or(std::io::ErrorKind::Interrupted.into())
    });
    result.await.map_err(Error::context("cannot download from the pod's network"))?
}

/// Resolves names in the node's network namespace, because a pod cannot reach a name server on its loopback interface.
struct NodeResolver(Handle);

impl Resolve for NodeResolver {
    fn resolve(&self, name: Name) -> Resolving {
        // A task, because a blocking thread that this thread starts would inherit its namespace.
        let lookup = self.0.spawn(tokio::net::lookup_host((name.as_str().to_owned(), 0)));
        Box::pin(async move { Ok(Box::new(lookup.await??) as _) })
    }
}

async fn fetch(client: ClientBuilder, url: &str, path: PathBuf, max_bytes: u64) -> Result<String> {
    let failed = |why: String| Error::failed(format!("cannot download {}: {why}", without_credentials(url)));
    let network = |error: reqwest::Error| failed(describe(&error.without_url()));
    let parsed = Url::parse(url).map_err(|error| failed(error.to_string()))?;
    let mut file = try_blocking(move || {
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
        file.map_err(Error::context(format!("cannot create {}", path.display())))
    })
    .await?;
    let mut response = client.build().map_err(network)?.get(parsed).send().await.map_err(network)?;
    if !response.status().is_success() {
        return Err(failed(format!("invalid response status {}", response.status().as_u16())));
    }
    let modified = response.headers().get(header::LAST_MODIFIED).and_then(|value| value.to_str().ok());
    let modified = modified.and_then(|text| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok());
    let modified = modified.map_or(SystemTime::UNIX_EPOCH, SystemTime::from);
    let (mut hash, mut size, mut is_complete) = (Sha256::new(), 0, false);
    while !is_complete {
        let mut buffer = Vec::new();
        while !is_complete && buffer.len() < WRITE_BYTES {
            let chunk = response.chunk().await.map_err(network)?;
            is_complete = chunk.is_none();
            buffer.extend_from_slice(&chunk.unwrap_or_default());
        }
        size += buffer.len() as u64;
        if size > max_bytes {
            return Err(failed(format!("it is larger than {max_bytes} bytes")));
        }
        (file, hash) = try_blocking(move || append(file, hash, &buffer, modified)).await?;
    }
    Ok(format!("sha256:{}", hex::encode(hash.finalize())))
}

fn append(mut file: File, mut hash: Sha256, bytes: &[u8], modified: SystemTime) -> Result<(File, Sha256)> {
    hash.update(bytes);
    file.write_all(bytes)
        .and_then(|()| file.set_modified(modified))
        .map_err(Error::context("cannot store a download"))?;
    Ok((file, hash))
}

fn client(proxies: Proxies) -> ClientBuilder {
    corten_http::client_builder(Trust::System.tls_config(&[]), proxies)
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(STALL_TIMEOUT)
}

/// The last component of a URL's path.
pub(crate) fn file_name(url: &str) -> String {
    let url = Url::parse(url);
    let path = percent_encoding::percent_decode_str(url.as_ref().map_or("", Url::path)).decode_utf8_lossy();
    path.rsplit('/').find(|name| !matches!(*name, "" | "." | "..")).unwrap_or("__unnamed__").to_owned()
}
