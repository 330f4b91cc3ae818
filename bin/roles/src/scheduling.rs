//! Serves the scheduler's decisions. Only the server that runs it has them, so the others forward the request.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use corten_admin_api::routes::SCHEDULING;
use corten_api::node_network::internal_ip;
use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_server::{ServerContext, require_method, unavailable};
use http::{Method, StatusCode};
use serde_json::Value;

pub(crate) const LEASE: &str = "kube-scheduler";
/// The first path segment of a forwarded request, which is never forwarded again.
const LOCAL: &str = "local";
const TIMEOUT: Duration = Duration::from_secs(4);

type Source = Box<dyn Fn(&[&str]) -> Option<Value> + Send + Sync>;

struct Decisions {
    cx: Arc<ServerContext>,
    local: Source,
}

pub(crate) fn serve(cx: &Arc<ServerContext>, local: Source) {
    cx.serve(SCHEDULING, &Arc::new(Decisions { cx: Arc::clone(cx), local }), Decisions::get);
}

impl Decisions {
    async fn get(self: Arc<Self>, request: RouteRequest) -> Result<Response, Status> {
        require_method(&request, &[Method::GET, Method::HEAD])?;
        let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
        let document = match path.as_slice() {
            [LOCAL, path @ ..] => (self.local)(path),
            path if self.cx.api()?.servers().len() < 2 => (self.local)(path),
            path => {
                let result = tokio::time::timeout(TIMEOUT, self.get_from_leader(path)).await;
                let result = result.context("the request timed out").flatten();
                result.context("cannot ask the scheduler").map_err(unavailable)?
            }
        };
        Ok(request.respond(&document.ok_or_else(Status::no_such_path)?))
    }

    async fn get_from_leader(&self, path: &[&str]) -> anyhow::Result<Option<Value>> {
        self.cx.store.read_barrier().await?;
        let holder = self.cx.lease_holder(LEASE).context("it is being elected")?;
        // The path is decoded, and only names of objects can have a decision.
        let is_name = |part: &&str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        if holder == self.cx.name() || !path.iter().all(is_name) {
            return Ok((self.local)(path));
        }
        self.cx.nodes.synced().await;
        let address =
            self.cx.nodes.get("", &holder).and_then(|node| internal_ip(&node)).context("it has no address")?;
        let request = http::Request::get(format!("{SCHEDULING}/{LOCAL}/{}", path.join("/"))).body(Bytes::new())?;
        let response = self.cx.peers.fetch(address, request).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::OK => Ok(Some(serde_json::from_slice(response.body())?)),
            status => anyhow::bail!("{holder} responded with {status}"),
        }
    }
}
