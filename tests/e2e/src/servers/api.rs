//! A client of one API server that never retries, so that each call is one request.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use corten_testkit::Sandbox;
use http::header::CONTENT_TYPE;
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use kube::client::Body;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use serde_json::Value;

/// The administrator's client of a server.
#[derive(Clone)]
pub struct Api {
    client: Client,
    timeout: Duration,
}

/// A complete response.
#[derive(Debug)]
pub struct Response {
    /// HTTP status.
    pub status: StatusCode,
    /// JSON body.
    pub body: Value,
}

impl Api {
    /// Reads the server's kubeconfig. `timeout` applies to each request.
    pub async fn new(server: &Sandbox, timeout: Duration) -> Result<Self> {
        let file = Kubeconfig::read_from(server.kubeconfig())?;
        let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
        (config.cluster_url, config.proxy_url, config.default_retry) = (server.url().parse()?, None, false);
        Ok(Self { client: Client::try_from(config)?, timeout })
    }

    /// Sends a request, without a body if `body` is null. Fails only if no complete response arrives.
    pub async fn send(&self, method: Method, path: &str, body: &Value) -> Result<Response> {
        let exchange = async {
            let (parts, body) = self.start(method, path, body).await?.into_parts();
            let bytes = body.collect().await?.to_bytes();
            let body = serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into());
            Ok(Response { status: parts.status, body })
        };
        tokio::time::timeout(self.timeout, exchange).await.with_context(|| format!("{path} timed out"))?
    }

    /// Sends any request, and returns the response with its headers.
    pub async fn exchange(&self, request: Request<Vec<u8>>) -> Result<http::Response<Bytes>> {
        let uri = request.uri().clone();
        let exchange = async {
            let (parts, body) = self.client.send(request.map(Body::from)).await?.into_parts();
            Ok(http::Response::from_parts(parts, body.collect().await?.to_bytes()))
        };
        tokio::time::timeout(self.timeout, exchange).await.with_context(|| format!("{uri} timed out"))?
    }

    /// Sends a request that must succeed, and returns the response's body.
    pub async fn call(&self, method: Method, path: &str, body: &Value) -> Result<Value> {
        let Response { status, body } = self.send(method, path, body).await?;
        ensure!(status.is_success(), "{path}: {status}: {body}");
        Ok(body)
    }

    /// Sends a GET, and returns as soon as the response's headers arrive.
    pub async fn stream(&self, path: &str) -> Result<http::Response<Body>> {
        let response = tokio::time::timeout(self.timeout, self.start(Method::GET, path, &Value::Null)).await;
        response.with_context(|| format!("{path} timed out"))?
    }

    async fn start(&self, method: Method, path: &str, body: &Value) -> Result<http::Response<Body>> {
        let body = if body.is_null() { Vec::new() } else { serde_json::to_vec(body)? };
        let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
        Ok(self.client.send(request.body(Body::from(body))?).await?)
    }
}

/// Runs a future whose connections start in a sandbox's network namespace.
pub fn block_on<T: Send>(sandbox: &Sandbox, work: impl AsyncFnOnce() -> Result<T> + Send) -> Result<T> {
    sandbox.enter(|| tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work()))
}
