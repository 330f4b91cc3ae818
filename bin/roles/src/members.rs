//! The servers of a cluster: starts replication, and serves the routes that add, list and remove servers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use anyhow::Context;
use corten_admin_api::Route;
use corten_admin_api::members::MemberInfo;
use corten_admin_api::routes::{JOIN_SERVER, MEMBERS, ROTATE_KEY};
use corten_api::api::core::v1::Node;
use corten_api::status::Status;
use corten_apiserver::{Identity, RouteRequest, Server};
use corten_client::Api;
use corten_pki::Pki;
use corten_store::{Invitation, Member, Op, Peer, PeerConfig, Store, StoreError, Txn, cluster_version};
use futures::FutureExt;
use http::Method;
use kube::api::DeleteParams;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::config::SERVER_RECORDS;
use crate::control_plane::with_cluster_options;
use crate::{ClusterFiles, ControlPlaneConfig, FilesFor, LiveConfig};

/// Only servers have this name in a certificate of the cluster's CA.
const SERVER_NAME: &str = "kubernetes";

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

/// Binds the peer port.
pub fn peer_config(peer: Peer, bind_address: IpAddr, pki: &Pki) -> anyhow::Result<PeerConfig> {
    let port = peer.address.port();
    let listener = crate::sockets::listen(bind_address, port).with_context(|| {
        format!("cannot listen on port {port} of the server {}; free it, or choose another with --peer-port", peer.name)
    })?;
    let (server_tls, client_tls) = (pki.servers_tls()?, pki.kubelet_client_tls()?);
    Ok(PeerConfig { peer, listener, server_tls, client_tls, server_name: SERVER_NAME.try_into()? })
}

pub(crate) struct Members {
    store: Store,
    pki: Arc<Pki>,
    /// This server; `None` with an external etcd.
    peer: Option<Peer>,
    read_files: Arc<dyn Fn(FilesFor) -> anyhow::Result<ClusterFiles> + Send + Sync>,
    live: LiveConfig,
    /// Held while replication starts.
    starting: tokio::sync::Mutex<()>,
}

impl Members {
    /// Starts replication if the store has other members.
    pub(crate) async fn start(config: &ControlPlaneConfig, store: &Store, pki: &Arc<Pki>) -> anyhow::Result<Arc<Self>> {
        let peer =
            Peer { name: config.node().name.clone(), address: (config.node().ip, config.options().peer_port).into() };
        let members = Self {
            store: store.clone(),
            pki: Arc::clone(pki),
            peer: (!config.options().uses_external_etcd()).then_some(peer),
            read_files: Arc::clone(&config.read_files),
            live: config.live.clone(),
            starting: tokio::sync::Mutex::default(),
        };
        if store.is_shared() {
            members.replicate().await?;
        }
        Ok(Arc::new(members))
    }

    pub(crate) fn serve(self: Arc<Self>, server: &Arc<Server>) {
        for route in [JOIN_SERVER, MEMBERS, ROTATE_KEY] {
            let (members, weak) = (Arc::clone(&self), Arc::downgrade(server));
            server.add_route(route, move |request| {
                let (members, server) = (Arc::clone(&members), Weak::clone(&weak));
                // A task, because a change should not stop halfway if its client goes away.
                let task = tokio::spawn(async move {
                    let server = server.upgrade().ok_or_else(Status::no_such_path)?;
                    Ok(request.respond(&members.handle(route, &request, &server).await?))
                });
                task.map(|result| result.map_err(Status::internal).flatten()).boxed()
            });
        }
    }

    async fn handle(&self, route: Route, request: &RouteRequest, server: &Arc<Server>) -> Result<Value, Status> {
        let nodes = &Api::all(kube::Client::new(server.service(Identity::admin()), "default"));
        match (route, &request.method, request.path.as_slice()) {
            (JOIN_SERVER, ..) if !crate::config::ca_rotation::is_repaired(&self.store, &self.pki) => {
                Err(Status::failure(503, "ServiceUnavailable", "the server is starting; try again"))
            }
            (JOIN_SERVER, &Method::POST, []) => {
                let join: JoinRequest = serde_json::from_slice(&request.body).map_err(|error| refused(&error))?;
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
                let (store, journal) = (self.store.rotate_key().await, server.rotate_history_key().await);
                store.map_err(store_error)?;
                let failed = |error| Status::internal(format!("cannot encrypt the history journal again: {error}"));
                journal.map(|()| json!({})).map_err(failed)
            }
            _ => Err(Status::method_not_allowed()),
        }
    }

    /// Starts the peer protocol unless it runs. Returns `None` with an external etcd.
    async fn replicate(&self) -> anyhow::Result<Option<Invitation>> {
        let _starting = self.starting.lock().await;
        if let (Some(peer), None) = (&self.peer, self.store.invitation().await) {
            self.store.replicate(peer_config(peer.clone(), self.live.started().listen_address(), &self.pki)?).await?;
        }
        Ok(self.store.invitation().await)
    }

    async fn invite(&self, join: &JoinRequest, nodes: &Api<Node>) -> Result<JoinResponse, Status> {
        let JoinRequest { node_name: name, former_addresses, version } = join;
        let required = cluster_version::of(&self.store.snapshot());
        if version.unwrap_or(cluster_version::FIRST) < required {
            return Err(refused(&format!(
                "the cluster has version {required}: install the servers' release on {name}"
            )));
        }
        let members = if self.peer.is_some() { self.list().await? } else { Vec::new() };
        let namesake = members.iter().find(|member| member.peer.name == *name);
        if namesake.is_some_and(|member| member.status.is_ok() || !former_addresses.contains(&member.peer.address.ip()))
        {
            return Err(refused(&format!(
                "a server named {name:?} is a member already: if it lost its data, run `corten member remove {name}` on \
                 another server and join again; otherwise choose another --node-name"
            )));
        }
        if nodes
            .get_opt(name)
            .await
            .map_err(|error| refused(&error))?
            .is_some_and(|node| !may_resume(&node, former_addresses))
        {
            return Err(refused(&format!(
                "a node named {name:?} is already in the cluster: run `kubectl delete node {name}`, or choose another \
                 --node-name"
            )));
        }
        if let Some(former) = namesake {
            // The machine comes back under a new ID, because it has forgotten the votes and entries of this one.
            self.store.remove_member(former.id).await.map_err(store_error)?;
        }
        let prepare = async {
            let text = |(name, bytes): (String, bytes::Bytes)| Ok((name, String::from_utf8(bytes.into())?));
            let files = with_cluster_options((self.read_files)(FilesFor::Server)?, &self.live);
            let files = files.into_iter().map(text).collect::<anyhow::Result<_>>()?;
            anyhow::Ok(JoinResponse { files, invitation: self.replicate().await? })
        };
        prepare.await.map_err(|error| refused(&format!("{error:#}")))
    }

    async fn list(&self) -> Result<Vec<Member>, Status> {
        let Some(peer) = &self.peer else {
            return Err(refused(
                &"the data is in an external etcd, whose members etcdctl manages; `kubectl get endpoints kubernetes` \
                  lists the servers, and `kubectl delete node` removes one",
            ));
        };
        let (members, status) = (self.store.members().await, self.store.status());
        if !members.is_empty() || self.store.is_shared() {
            return Ok(members);
        }
        Ok(vec![Member { id: status.id, peer: peer.clone(), is_voter: true, status: Ok(status) }])
    }

    async fn remove(&self, name: &str, nodes: &Api<Node>) -> Result<(), Status> {
        self.store.read_barrier().await.map_err(|error| {
            refused(&format!("{error}: start the other servers or, if they are lost, run `corten member recover`"))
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
        if member.id == self.store.status().id && members.len() > 1 {
            return Err(refused(&format!("{name} is this server: run the command on another one")));
        }
        self.store.remove_member(member.id).await.map_err(store_error)?;
        // The servers would delete this record soon. Until then, the next command would count the member's images as copies.
        let then = vec![Op::Delete { key: format!("{SERVER_RECORDS}{}", member.peer.name).into() }];
        if let Err(error) = self.store.transact(Txn { compare: Vec::new(), then }).await {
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

fn refused(why: &impl ToString) -> Status {
    Status::failure(409, "Conflict", why.to_string())
}

fn store_error(error: StoreError) -> Status {
    match error {
        StoreError::Refused(why) => refused(&why),
        error => Status::failure(503, "ServiceUnavailable", corten_base::chain(&error)),
    }
}
