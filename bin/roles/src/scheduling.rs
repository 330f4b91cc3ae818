//! Serves the scheduler's decisions. Only the server that runs it has them, so the others forward the request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use corten_admin_api::routes::SCHEDULING;
use corten_api::api::coordination::v1::Lease;
use corten_api::api::core::v1::Node;
use corten_api::status::Status;
use corten_apiserver::{Body, Identity, RouteRequest, Server};
use corten_client::Api;
use futures::FutureExt;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use crate::dialer::Dialer;
use crate::{ControlPlane, ControlPlaneConfig, election};

pub(crate) const LEASE: &str = "kube-scheduler";
/// The first path segment of a forwarded request, which is never forwarded again.
const LOCAL: &str = "local";
const TIMEOUT: Duration = Duration::from_secs(4);
const MAX_DOCUMENT_BYTES: usize = 4 << 20;

type Source = Box<dyn Fn(&[&str]) -> Option<Value> + Send + Sync>;

struct Decisions {
    local: Source,
    node_name: String,
    port: u16,
    dialer: Dialer,
}

pub(crate) fn serve(plane: &ControlPlane, config: &ControlPlaneConfig, local: Source) -> anyhow::Result<()> {
    let dialer = Dialer::new(plane.pki().kubelet_client_tls()?);
    let decisions =
        Arc::new(Decisions { local, node_name: config.node().name.clone(), port: config.node().api_port, dialer });
    let server = Arc::downgrade(plane.server());
    plane.server().add_route(SCHEDULING, move |request| {
        let (decisions, server) = (Arc::clone(&decisions), server.upgrade());
        async move { decisions.get(&server.ok_or_else(Status::no_such_path)?, &request).await }.boxed()
    });
    Ok(())
}

impl Decisions {
    async fn get(&self, server: &Arc<Server>, request: &RouteRequest) -> Result<http::Response<Body>, Status> {
        if request.method != Method::GET && request.method != Method::HEAD {
            return Err(Status::method_not_allowed());
        }
        let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
        let document = match path.as_slice() {
            [LOCAL, path @ ..] => (self.local)(path),
            path if server.servers().len() < 2 => (self.local)(path),
            path => {
                let result = tokio::time::timeout(TIMEOUT, self.get_from_leader(server, path)).await;
                result.context("the request timed out").flatten().map_err(|error| {
                    Status::failure(503, "ServiceUnavailable", format!("cannot ask the scheduler: {error:#}"))
                })?
            }
        };
        Ok(request.respond(&document.ok_or_else(Status::no_such_path)?))
    }

    async fn get_from_leader(&self, server: &Arc<Server>, path: &[&str]) -> anyhow::Result<Option<Value>> {
        let client = kube::Client::new(server.service(Identity::admin()), "default");
        let lease = Api::<Lease>::namespaced(client.clone(), election::NAMESPACE).get(LEASE).await?;
        let holder = lease.spec.and_then(|spec| spec.holder_identity).context("it is being elected")?;
        // The path is decoded, and only names of objects can have a decision.
        let is_name = |part: &&str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        if holder == self.node_name || !path.iter().all(is_name) {
            return Ok((self.local)(path));
        }
        let ip = corten_api::node_network::internal_ip(&Api::<Node>::all(client).get(&holder).await?)
            .context("it has no address")?;
        let address = SocketAddr::new(ip, self.port);
        let stream = TokioIo::new(self.dialer.connect(address).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = http::Request::get(format!("{SCHEDULING}/{LOCAL}/{}", path.join("/")));
        let request = request.header(http::header::HOST, address.to_string()).body(Empty::<Bytes>::new())?;
        let response = sender.send_request(request).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::OK => {
                let body = Limited::new(response.into_body(), MAX_DOCUMENT_BYTES).collect().await;
                Ok(Some(serde_json::from_slice(&body.map_err(anyhow::Error::from_boxed)?.to_bytes())?))
            }
            status => anyhow::bail!("{holder} responded with {status}"),
        }
    }
}
