//! The client of the commands: requests for any path of the API server, with errors that a user can read.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Limited};
use hyper::upgrade::Upgraded;
use kube::Client;
use kube::client::Body;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::error::{RequestError, failed};

/// The time for a response to begin, and again for a document to arrive.
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_DOCUMENT_BYTES: usize = 64 << 20;

type Result<T> = std::result::Result<T, RequestError>;

/// Query parameters. Those without a value are omitted.
pub type Query<'a> = [(&'a str, Option<&'a str>)];

/// A client with the user's credentials. Cheap to clone.
#[derive(Clone)]
pub struct Connection {
    /// The client for [`Api`](crate::Api), watches and sessions. Pass their errors to [`Self::explain`].
    pub client: Client,
    /// The server's URL; `None` for the control socket.
    pub server: Option<Uri>,
    timeout: Duration,
    max_bytes: usize,
}

impl Connection {
    /// Creates a connection that limits the time and the size of each response.
    #[must_use]
    pub fn new(client: Client, server: Option<Uri>) -> Self {
        Self { client, server, timeout: TIMEOUT, max_bytes: MAX_DOCUMENT_BYTES }
    }

    /// Lifts both limits, for a command that has its own timeouts and lists any number of objects.
    #[must_use]
    pub fn without_limits(self) -> Self {
        Self { timeout: Duration::MAX, max_bytes: usize::MAX, ..self }
    }

    /// Returns the server's URL; `None` for the control socket.
    #[must_use]
    pub fn url(&self) -> Option<String> {
        Some(self.server.as_ref()?.to_string().trim_end_matches('/').to_owned())
    }

    /// Reads a JSON document.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.json(Method::GET, path, &[]).await
    }

    /// Sends a JSON document, and reads the one in the response.
    pub async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        let body = serde_json::to_vec(body).map_err(failed("cannot encode the request"))?;
        self.request(build(Request::post(path).header(header::CONTENT_TYPE, "application/json"), body)?).await
    }

    /// Sends a request without a body, and reads the JSON document in the response.
    pub async fn json<T: DeserializeOwned>(&self, method: Method, path: &str, query: &Query<'_>) -> Result<T> {
        self.request(build(head(method, path, query), Vec::new())?).await
    }

    /// Sends any request, and reads the JSON document in the response.
    pub async fn request<T: DeserializeOwned>(&self, request: Request<Vec<u8>>) -> Result<T> {
        serde_json::from_slice(&self.bytes(request).await?).map_err(failed("cannot decode the response"))
    }

    /// Sends any request, and reads the whole response.
    pub fn bytes(&self, request: Request<Vec<u8>>) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async { self.read(self.send(request).await?).await })
    }

    /// Sends a request without a body, and returns the response as soon as it begins.
    pub async fn stream(&self, method: Method, path: &str, query: &Query<'_>) -> Result<Response<Body>> {
        self.send(build(head(method, path, query), Vec::new())?).await
    }

    /// Opens a connection with another protocol.
    pub async fn upgrade(&self, path: &str, query: &Query<'_>, protocol: &str) -> Result<Upgraded> {
        let head = head(Method::POST, path, query).header(header::CONNECTION, "Upgrade");
        let response = self.send(build(head.header(header::UPGRADE, protocol), Vec::new())?).await?;
        hyper::upgrade::on(response).await.map_err(failed("cannot upgrade the connection"))
    }

    /// Lists the resources that the server offers.
    pub async fn discover(&self) -> Result<Vec<crate::discovery::Resource>> {
        self.limited(crate::discovery::discover(&self.client)).await
    }

    /// Shortens an error of [`Self::client`] to the server's message or the root cause.
    #[must_use]
    pub fn explain(&self, error: kube::Error) -> RequestError {
        if let kube::Error::Api(status) = error {
            return RequestError::Refused { code: status.code, message: status.message, is_unknown_route: false };
        }
        let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
        RequestError::Unreachable {
            server: self.server.as_ref().map_or_else(|| "the control socket".to_owned(), ToString::to_string),
            cause: causes.last().map(ToString::to_string).unwrap_or_default(),
        }
    }

    /// Boxed, so that it is compiled here and not at every call site.
    fn send(&self, request: Request<Vec<u8>>) -> BoxFuture<'_, Result<Response<Body>>> {
        Box::pin(async {
            let path = request.uri().path().to_owned();
            let response = self.limited(self.client.send(request.map(Body::from))).await?;
            match response.status() {
                code if code.is_success() || code == StatusCode::SWITCHING_PROTOCOLS => Ok(response),
                code => Err(RequestError::of_response(&path, code, &self.read(response).await?)),
            }
        })
    }

    async fn limited<T>(&self, request: impl Future<Output = kube::Result<T>>) -> Result<T> {
        let response = timeout(self.timeout, request).await.map_err(failed("the server did not respond"))?;
        response.map_err(|error| self.explain(error))
    }

    async fn read(&self, response: Response<Body>) -> Result<Bytes> {
        let body = timeout(self.timeout, Limited::new(response.into_body(), self.max_bytes).collect()).await;
        Ok(body.map_err(failed("the response timed out"))?.map_err(failed("cannot read the response"))?.to_bytes())
    }
}

fn head(method: Method, path: &str, query: &Query<'_>) -> http::request::Builder {
    let pairs = query.iter().filter_map(|(name, value)| Some((name, (*value)?)));
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    Request::builder().method(method).uri(if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") })
}

fn build(head: http::request::Builder, body: Vec<u8>) -> Result<Request<Vec<u8>>> {
    head.body(body).map_err(failed("invalid request"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::client;

    #[tokio::test]
    async fn a_query_is_escaped_and_a_refusal_has_its_code() {
        let respond = |method: &Method, uri: &str| match uri {
            "/gone" => (410, json!({"message": "it is gone"})),
            _ => (200, json!(format!("{method} {uri}"))),
        };
        let connection = Connection::new(client(respond), None);
        let echo: String = connection.json(Method::DELETE, "/a", &[("b", Some("c&d")), ("e", None)]).await.unwrap();
        assert_eq!(echo, "DELETE /a?b=c%26d");
        let error = connection.without_limits().get::<Value>("/gone").await.unwrap_err();
        assert_eq!((error.code(), error.to_string()), (Some(410), "it is gone".to_owned()));
    }
}
