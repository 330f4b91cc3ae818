//! Calls to the journals of all servers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use corten_api::status::Status;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::list::Filter;
use super::undo::Undo;
use super::{History, Server};
use crate::identity::Identity;
use crate::server::service::status_from_json;

/// The path segment under which a server accepts a [`Call`] from another.
pub(super) const LOCAL: &str = "local";
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than that of an admission webhook.
const UNDO_TIMEOUT: Duration = Duration::from_secs(40);

/// Sends requests to other API servers, as a member of `system:masters`.
#[async_trait]
pub trait PeerTransport: Send + Sync {
    /// Posts a body, and returns the code and the body of the response.
    async fn post(&self, server: IpAddr, path: &str, body: Bytes) -> Result<(u16, Bytes), String>;
}

/// Something to do with one server's journal, as a user.
#[derive(Serialize, Deserialize)]
pub(super) struct Call {
    pub(super) user: Identity,
    pub(super) action: Action,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Action {
    List(Filter),
    /// Lists only the revisions of the changes.
    Revisions(Filter),
    Undo(Undo),
}

/// A server.
pub(super) struct Peer {
    pub(super) name: String,
    /// `None` for this one.
    pub(super) address: Option<IpAddr>,
}

impl History {
    /// Returns this server, the other members of the store, and the live servers that share an external etcd.
    pub(super) async fn servers(&self, server: &Server) -> Vec<Peer> {
        let members = server.storage().store().peers().await;
        let others: Vec<(String, IpAddr)> = if members.is_empty() {
            let others = server.servers().into_iter().filter(|address| *address != server.handlers.address.ip());
            others.map(|address| (address.to_string(), address)).collect()
        } else {
            let others = members.into_iter().filter(|member| member.name != self.node_name);
            others.map(|member| (member.name, member.address.ip())).collect()
        };
        let others = others.into_iter().map(|(name, address)| Peer { name, address: Some(address) });
        [Peer { name: self.node_name.clone(), address: None }].into_iter().chain(others).collect()
    }

    pub(super) async fn call(&self, server: &Arc<Server>, peer: &Peer, call: &Call) -> Result<Value, Status> {
        match peer.address {
            Some(address) => self.call_remote(address, call).await,
            None => self.execute(server, call).await,
        }
    }

    pub(super) async fn call_remote(&self, address: IpAddr, call: &Call) -> Result<Value, Status> {
        let (timeout, consequence) = match call.action {
            Action::List(_) | Action::Revisions(_) => (LIST_TIMEOUT, ""),
            Action::Undo(_) => (UNDO_TIMEOUT, "; look at the history before you repeat the undo"),
        };
        let failed = |why: &str| Status::failure(503, "ServiceUnavailable", format!("{why}{consequence}"));
        let (path, body) = (format!("{}/{LOCAL}", corten_admin_api::routes::HISTORY), json!(call).to_string());
        let (code, body) = match tokio::time::timeout(timeout, self.transport.post(address, &path, body.into())).await {
            Ok(response) => response.map_err(|why| failed(&format!("the server is unreachable: {why}")))?,
            Err(_) => return Err(failed(&format!("the server did not respond within {} s", timeout.as_secs()))),
        };
        let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
        match code {
            200 if body["result"].is_object() => Ok(body["result"].take()),
            200 => Err(status_from_json(&body["status"])),
            404 => Err(failed("the server runs a release without history: upgrade it")),
            _ => Err(failed(body["message"].as_str().unwrap_or(&format!("the server responded with {code}")))),
        }
    }
}

/// Wraps the outcome of a call, so that a failure differs from that of a server without this route.
pub(super) fn reply(outcome: Result<Value, Status>) -> Value {
    outcome.map_or_else(|status| json!({"status": status.to_json()}), |result| json!({"result": result}))
}
