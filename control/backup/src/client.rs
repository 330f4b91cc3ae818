//! The S3 client: its options, retries and error messages.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use async_trait::async_trait;
use corten_http::{Proxies, Trust};
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig, StaticCredentialProvider};

use crate::credentials;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a request without a body. An interrupted download resumes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const STALL_TIMEOUT: Duration = Duration::from_secs(2 * 60);
/// In bytes per second. It bounds the wait for a service that accepts an upload and never responds.
const MIN_UPLOAD_RATE: u64 = 8 << 10;
const DEFAULT_REGION: &str = "us-east-1";

/// Outlasts an outage of 8 s, so that a wrong address is reported soon.
pub(crate) const BRIEF: RetryConfig = retries(8, Duration::from_secs(2));
/// For a service that has responded before.
pub(crate) const PATIENT: RetryConfig = retries(usize::MAX, Duration::from_secs(20));

const fn retries(max_retries: usize, max_backoff: Duration) -> RetryConfig {
    let backoff = BackoffConfig { init_backoff: Duration::from_secs(1), max_backoff, base: 2.0 };
    // A request's signature is valid for 15 minutes.
    RetryConfig { max_retries, backoff, retry_timeout: Duration::from_secs(10 * 60) }
}

/// How to reach S3.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Options {
    /// URL of the service. The default is `AWS_ENDPOINT_URL`, then Amazon S3.
    pub endpoint: Option<String>,
    /// The default is `AWS_REGION`, then `us-east-1`.
    pub region: Option<String>,
    /// A file with the access key. The default is `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.
    pub credentials_file: Option<PathBuf>,
    /// Whether the bucket is named in the host name instead of the path.
    pub is_virtual_hosted: bool,
    /// Whether uploads have a SHA-256 checksum.
    pub has_checksums: bool,
}

impl S3Options {
    /// Fails if there are no credentials.
    pub fn check(&self) -> anyhow::Result<()> {
        credentials::load(self.credentials_file.as_deref()).map(drop)
    }

    pub(crate) fn client(&self, bucket: &str, retry: RetryConfig) -> anyhow::Result<AmazonS3> {
        // With explicit credentials, the client never asks an instance metadata service.
        let credentials = StaticCredentialProvider::new(credentials::load(self.credentials_file.as_deref())?);
        let endpoint = self.endpoint.clone().or_else(|| credentials::variable("AWS_ENDPOINT_URL"));
        let region = self.region.clone().or_else(|| credentials::variable("AWS_REGION"));
        let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let is_plain = endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
        let transport = Transport::new(is_plain, region.clone(), STALL_TIMEOUT)?;
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_credentials(Arc::new(credentials))
            .with_allow_http(is_plain)
            .with_http_connector(transport)
            .with_region(region)
            .with_retry(retry)
            .with_virtual_hosted_style_request(self.is_virtual_hosted)
            .with_disable_bulk_delete(true);
        if self.has_checksums {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if let Some(endpoint) = endpoint {
            builder =
                builder.with_endpoint(if self.is_virtual_hosted { with_bucket(&endpoint, bucket)? } else { endpoint });
        }
        builder.build().map_err(explain)
    }
}

/// Puts the bucket in front of the endpoint's host name, unless it is there.
fn with_bucket(endpoint: &str, bucket: &str) -> anyhow::Result<String> {
    let (scheme, rest) = endpoint.split_once("://").with_context(|| format!("{endpoint} is not a URL"))?;
    let host = rest.strip_prefix(&format!("{bucket}.")).unwrap_or(rest);
    Ok(format!("{scheme}://{bucket}.{}", host.trim_end_matches('/')))
}

/// Makes `object_store` use our HTTP client, and reads the header that names a bucket's region.
#[derive(Clone, Debug)]
struct Transport {
    downloads: HttpClient,
    uploads: HttpClient,
    region: String,
    stall_timeout: Duration,
}

impl Transport {
    fn new(is_plain: bool, region: String, stall_timeout: Duration) -> anyhow::Result<Self> {
        let builder = || {
            corten_http::client_builder(Trust::System.tls_config(&[]), Proxies::environment())
                .https_only(!is_plain)
                .connect_timeout(CONNECT_TIMEOUT)
        };
        let downloads = builder().timeout(REQUEST_TIMEOUT).read_timeout(stall_timeout).build()?;
        // A read timeout would also run while the body is sent, so the kernel judges the progress of an upload.
        let uploads = builder();
        #[cfg(target_os = "linux")]
        let uploads = uploads.tcp_user_timeout(stall_timeout);
        let [downloads, uploads] = [downloads, uploads.build()?].map(HttpClient::new);
        Ok(Self { downloads, uploads, region, stall_timeout })
    }

    async fn execute(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        match request.body().content_length() as u64 / MIN_UPLOAD_RATE {
            0 => self.downloads.execute(request).await,
            seconds => {
                let limit = self.stall_timeout + Duration::from_secs(seconds);
                let response = tokio::time::timeout(limit, self.uploads.execute(request)).await;
                response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
            }
        }
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.execute(request).await?;
        let region = response.headers().get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        match region.filter(|region| matches!(response.status().as_u16(), 301 | 400) && *region != self.region) {
            Some(region) => {
                let message = format!("the bucket is in the region {region}: set snapshot-s3-region to it");
                Err(HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(message)))
            }
            None => Ok(response),
        }
    }
}

/// The client's errors repeat their sources, so only the innermost cause is added.
pub(crate) fn explain(error: object_store::Error) -> anyhow::Error {
    let message = error.to_string();
    let cause = corten_http::causes(&error).last().map(ToString::to_string).unwrap_or_default();
    let message = if message.contains(&cause) { message } else { format!("{message}: {cause}") };
    anyhow!("{}{}", message.split_whitespace().collect::<Vec<_>>().join(" "), hint(&message))
}

fn hint(message: &str) -> &'static str {
    let message = message.to_lowercase();
    if message.contains("content-md5") || message.contains("x-amz-checksum") {
        "; a bucket with Object Lock needs the option snapshot-s3-checksums"
    } else if ["secondleveldomain", "virtual host", "virtual-host", "pathstyle"]
        .iter()
        .any(|word| message.contains(word))
    {
        "; this service needs the option snapshot-s3-virtual-hosted"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn an_upload_may_take_longer_than_the_stall_timeout() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            for _ in 0..32 {
                stream.read_exact(&mut vec![0; 256 << 10]).await.unwrap();
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            stream
        };
        let mut request = HttpRequest::new(vec![0; 8 << 20].into());
        (*request.method_mut(), *request.uri_mut()) = ("PUT".parse().unwrap(), url.parse().unwrap());
        let transport = Transport::new(true, String::new(), Duration::from_secs(2)).unwrap();
        let (response, _stream) = tokio::join!(transport.call(request), serve);
        assert_eq!(response.unwrap().status(), 200);
    }

    #[test]
    fn the_bucket_is_in_the_host_name_once() {
        for endpoint in ["https://oss.example.com/", "https://data.oss.example.com"] {
            assert_eq!(with_bucket(endpoint, "data").unwrap(), "https://data.oss.example.com");
        }
    }
}
