//! The routes that add, list and remove servers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use corten_admin_api::Route;
use corten_admin_api::members::MemberInfo;
use corten_admin_api::routes::{JOIN_SERVER, MEMBERS, ROTATE_KEY};
use corten_api::api::core::v1::Node;
use corten_api::status::Status;
use corten_apiserver::{Identity, RouteRequest};
use corten_client::Api;
use corten_server::{ClusterFiles, SERVERS, ServerContext, conflict, unavailable, uninterrupted};
use corten_store::{Invitation, Member, StoreError, Txn, cluster_version};
use http::Method;
use kube::api::DeleteParams;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::replication::{own_peer, replicate};

/// The request of a new server.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// Name of its node.
    pub node_name: String,
    /// If the machine has been a node of this cluster, its last and its current address. It then keeps its Node, and
    /// replaces its former member.
    #[serde(default)]
    pub former_addresses: Vec<IpAddr>,
    /// The highest cluster version that it supports. Earlier releases omit it.
    #[serde(default)]
    pub version: Option<u32>,
}

/// The response to a [`JoinRequest`].
#[derive(Serialize, Deserialize)]
pub struct JoinResponse {
    /// The cluster's keys and options.
    pub files: BTreeMap<String, String>,
    /// `None` with an external etcd.
    pub invitation: Option<Invitation>,
}

fn describe(Member { id, peer, is_voter, status }: Member) -> MemberInfo {
    let (role, error) = match &status {
        Err(why) => ("unreachable", Some(why.as_str())),
        Ok(status) => (
            match () {
                () if status.leader == Some(id) => "leader",
                () if is_voter => "follower",
                () => "learner",
            },
            status.is_disk_full.then_some("its disk is full").or(status.leader.is_none().then_some("it has no leader")),
        ),
    };
    let (role, error, status) = (role.to_owned(), error.map(str::to_owned), status.ok());
    let (revision, version) = status.map(|status| (status.revision, status.version)).unzip();
    MemberInfo { name: peer.name, id: MemberInfo::format_id(id), address: peer.address, role, revision, version, error }
}

/// Reads the files that a new server needs.
pub type ReadFiles = Box<dyn Fn() -> anyhow::Result<ClusterFiles> + Send + Sync>;

struct Members {
    cx: Arc<ServerContext>,
    read_files: ReadFiles,
    /// Held while replication starts.
    starting: tokio::sync::Mutex<()>,
}

/// Adds the routes.
pub fn serve(cx: &Arc<ServerContext>, read_files: ReadFiles) {
    let members = Arc::new(Members { cx: Arc::clone(cx), read_files, starting: tokio::sync::Mutex::default() });
    for route in [JOIN_SERVER, MEMBERS, ROTATE_KEY] {
        cx.serve(route, &Arc::new((Arc::clone(&members), route)), |state, request| {
            uninterrupted(async move { Ok(request.respond(&state.0.handle(state.1, &request).await?)) })
        });
    }
}

impl Members {
    async fn handle(&self, route: Route, request: &RouteRequest) -> Result<Value, Status> {
        let (server, nodes) = (self.cx.api()?, &Api::all(self.cx.client(Identity::admin())?));
        match (route, &request.method, request.path.as_slice()) {
            (JOIN_SERVER, ..) if !corten_ca_rotation::is_repaired(&self.cx).map_err(unavailable)? => {
                Err(Status::failure(503, "ServiceUnavailable", "the server is starting; try again"))
            }
            (JOIN_SERVER, &Method::POST, []) => {
                let join: JoinRequest =
                    serde_json::from_slice(&request.body).map_err(|error| conflict(error.to_string()))?;
                let response = self.invite(&join, nodes).await?;
                tracing::info!(
                    server = join.node_name,
                    user = request.user.name,
                    "gave the cluster's keys to a new server"
                );
                Ok(json!(response))
            }
            (MEMBERS, &Method::GET, []) => Ok(json!(self.list().await?.into_iter().map(describe).collect::<Vec<_>>())),
            (MEMBERS, &Method::DELETE, [name]) => self.remove(name, nodes).await.map(|()| json!({})),
            (ROTATE_KEY, &Method::POST, []) => {
                // Also after a failure, which may have come after the old key was discarded.
                let (store, journal) = (self.cx.store.rotate_key().await, server.rotate_history_key().await);
                store.map_err(store_error)?;
                let failed = |error| Status::internal(format!("cannot encrypt the history journal again: {error}"));
                journal.map(|()| json!({})).map_err(failed)
            }
            _ => Err(Status::method_not_allowed()),
        }
    }

    async fn invite(&self, join: &JoinRequest, nodes: &Api<Node>) -> Result<JoinResponse, Status> {
        let JoinRequest { node_name: name, former_addresses, version } = join;
        let required = cluster_version::of(&self.cx.store.snapshot());
        if version.unwrap_or(cluster_version::FIRST) < required {
            return Err(conflict(format!(
                "the cluster has version {required}: install the servers' release on {name}"
            )));
        }
        let members = if self.cx.has_external_etcd() { Vec::new() } else { self.list().await? };
        let namesake = members.iter().find(|member| member.peer.name == *name);
        if namesake.is_some_and(|member| member.status.is_ok() || !former_addresses.contains(&member.peer.address.ip()))
        {
            return Err(conflict(format!(
                "a server named {name:?} is a member already: if it lost its data, run `corten member remove {name}` on \
                 another server and join again; otherwise choose another --node-name"
            )));
        }
        let node = nodes.get_opt(name).await.map_err(|error| conflict(error.to_string()))?;
        if node.is_some_and(|node| !may_resume(&node, former_addresses)) {
            return Err(conflict(format!(
                "a node named {name:?} is already in the cluster: run `kubectl delete node {name}`, or choose another \
                 --node-name"
            )));
        }
        if let Some(former) = namesake {
            // The machine comes back under a new ID, because it has forgotten the votes and entries of this one.
            self.cx.store.remove_member(former.id).await.map_err(store_error)?;
        }
        let prepare = async {
            let text = |(name, bytes): (String, bytes::Bytes)| Ok((name, String::from_utf8(bytes.into())?));
            let files = self.cx.with_cluster_options((self.read_files)()?);
            let files = files.into_iter().map(text).collect::<anyhow::Result<_>>()?;
            let _starting = self.starting.lock().await;
            anyhow::Ok(JoinResponse {
                files,
                invitation: replicate(self.cx.started(), &self.cx.store, &self.cx.pki).await?,
            })
        };
        prepare.await.map_err(|error| conflict(format!("{error:#}")))
    }

    async fn list(&self) -> Result<Vec<Member>, Status> {
        let Some(peer) = own_peer(self.cx.started()) else {
            return Err(conflict(
                "the data is in an external etcd, whose members etcdctl manages; `kubectl get endpoints kubernetes` \
                  lists the servers, and `kubectl delete node` removes one",
            ));
        };
        let (members, status) = (self.cx.store.members().await, self.cx.store.status());
        if !members.is_empty() || self.cx.store.is_shared() {
            return Ok(members);
        }
        Ok(vec![Member { id: status.id, peer, is_voter: true, status: Ok(status) }])
    }

    async fn remove(&self, name: &str, nodes: &Api<Node>) -> Result<(), Status> {
        self.cx.store.read_barrier().await.map_err(|error| {
            conflict(format!("{error}: start the other servers or, if they are lost, run `corten member recover`"))
        })?;
        let members = self.list().await?;
        let Some(member) =
            members.iter().find(|member| member.peer.name == name || MemberInfo::format_id(member.id) == name)
        else {
            return Err(Status::failure(
                404,
                "NotFound",
                format!("{name:?} is not a member: see `corten member list`"),
            ));
        };
        // Afterwards, this server could neither confirm the removal nor delete the Node.
        if member.id == self.cx.store.status().id && members.len() > 1 {
            return Err(conflict(format!("{name} is this server: run the command on another one")));
        }
        self.cx.store.remove_member(member.id).await.map_err(store_error)?;
        // The servers would delete this record soon. Until then, the next command would count the member's images as copies.
        let then = vec![SERVERS.named(&member.peer.name).delete()];
        if let Err(error) = self.cx.store.transact(Txn { compare: Vec::new(), then }).await {
            tracing::warn!(server = member.peer.name, %error, "cannot delete the record of a removed server yet");
        }
        match nodes.delete(&member.peer.name, &DeleteParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(error) => Err(Status::internal(format!("the member was removed, but not its Node: {error}"))),
            Ok(_) => Ok(()),
        }
    }
}

/// Whether a former node may continue as this Node. Another machine may have taken its name.
fn may_resume(node: &Node, former_addresses: &[IpAddr]) -> bool {
    let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_same = addresses.any(|entry| entry.address.parse().is_ok_and(|ip| former_addresses.contains(&ip)));
    let is_silent = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown");
    is_same || is_silent && !former_addresses.is_empty()
}

fn store_error(error: StoreError) -> Status {
    match error {
        StoreError::Refused(why) => conflict(why),
        error => unavailable(error),
    }
}
