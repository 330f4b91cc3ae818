//! The routes for nodes and commands: inventories, assignments, and the holders of images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use corten_admin_api::images::{Holders, Inventory, MAX_INVENTORY_BYTES, Receipt, describe_last_copies};
use corten_admin_api::routes::{IMAGE_COPIES, IMAGE_HOLDERS};
use corten_api::api::core::v1::Node;
use corten_api::status::Status;
use corten_apiserver::{Body, RouteRequest, Server};
use corten_client::Informer;
use corten_store::{Op, Outcome, Role, Snapshot, Store, Txn, cluster_version};
use futures::{FutureExt, StreamExt};
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use serde_json::json;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

use super::planner::Assignments;
use super::{plan, records};
use crate::node::peers::has_condition;
use crate::registry::Names;

/// Serves [`IMAGE_COPIES`]. A node reads and writes only what is its own.
pub(super) fn serve_copies(
    server: &Server,
    store: Store,
    assignments: watch::Receiver<Assignments>,
    stop: CancellationToken,
) {
    // One report at a time, because one with a new import parses all inventories.
    let recording = Arc::new(Mutex::new(()));
    server.add_route(IMAGE_COPIES, move |request| {
        let store = store.clone();
        let assignments = assignments.clone();
        let stop = stop.clone();
        let recording = Arc::clone(&recording);
        async move {
            let node = request.user.name.strip_prefix("system:node:").filter(|_| request.user.is_in("system:nodes"));
            let node =
                node.ok_or_else(|| Status::failure(403, "Forbidden", "only a node has an inventory of images"))?;
            match request.method {
                _ if !request.path.is_empty() => Err(Status::no_such_path()),
                Method::GET => stream(&store, node.to_owned(), assignments, stop),
                Method::POST => {
                    let _guard = recording.lock().await;
                    Ok(request.respond(&json!(record(&store, node, &request.body).await?)))
                }
                _ => Err(Status::method_not_allowed()),
            }
        }
        .boxed()
    });
}

/// Sends a line after each change of the node's assignment.
fn stream(
    store: &Store,
    node: String,
    assignments: watch::Receiver<Assignments>,
    stop: CancellationToken,
) -> Result<http::Response<Body>, Status> {
    let mut role = store.role();
    if *role.borrow() == Role::Disconnected {
        return Err(unavailable("this server has no quorum"));
    }
    let lines = futures::stream::unfold((assignments, node, None), |(mut assignments, node, sent)| async move {
        loop {
            let current =
                assignments.borrow_and_update().as_ref().map(|all| all.get(&node).cloned().unwrap_or_default());
            if current != sent {
                let line = Bytes::from(format!("{}\n", json!(current)));
                return Some((Ok(http_body::Frame::data(line)), (assignments, node, current)));
            }
            assignments.changed().await.ok()?;
        }
    });
    // The node then asks a server whose copy of the store is current.
    let disconnected = async move { drop(role.wait_for(|role| *role == Role::Disconnected).await) };
    let lines = lines.take_until(stop.run_until_cancelled_owned(disconnected));
    Ok(http::Response::new(StreamBody::new(lines).boxed_unsync()))
}

/// Replaces a node's inventory, and gives its pending imports their times.
async fn record(store: &Store, node: &str, body: &[u8]) -> Result<Receipt, Status> {
    if body.len() > MAX_INVENTORY_BYTES {
        let message = format!("the inventory has {} bytes, and may have {MAX_INVENTORY_BYTES}", body.len());
        return Err(Status::failure(413, "RequestEntityTooLarge", message));
    }
    let mut inventory: Inventory =
        serde_json::from_slice(body).map_err(|error| Status::bad_request(error.to_string()))?;
    let snapshot = store.read().await.map_err(unavailable)?;
    if cluster_version::of(&snapshot) < cluster_version::IMAGE_COPIES {
        return Err(Status::failure(409, "Conflict", "copies of images need all servers to run this release"));
    }
    if !records::node_exists(&snapshot, node) {
        return Err(Status::failure(409, "Conflict", format!("the node {node} is not registered")));
    }
    let is_pending = |image: &corten_admin_api::images::HeldImage| image.pending_time.is_some();
    if inventory.images.iter().any(is_pending) {
        let known = records::inventories(&snapshot);
        let own = known.get(node).map_or(&[][..], |record| &record.images);
        for image in inventory.images.iter_mut().filter(|image| is_pending(image)) {
            let floor = snapshot.get(&records::name_key(&image.name)).map_or(0, records::time);
            image.time = plan::assign_time(image, own, known.values().flat_map(|other| &other.images), floor);
        }
    }
    let key = records::node_key(node);
    let value = Bytes::from(json!(inventory).to_string());
    let unchanged = snapshot.get(&key).filter(|entry| entry.value == value).map(|entry| entry.mod_revision);
    drop(snapshot);
    let revision = match unchanged {
        Some(revision) => revision,
        None => {
            let txn = Txn { compare: Vec::new(), then: vec![Op::Put { key, value, stamp: None, lease: 0 }] };
            let (Outcome::Committed { revision, .. } | Outcome::Conflict { revision, .. }) =
                store.transact(txn).await.map_err(unavailable)?;
            revision
        }
    };
    inventory.images.retain(is_pending);
    Ok(Receipt { revision, confirmed: inventory.images })
}

/// Serves [`IMAGE_HOLDERS`]: the holders of each `key` that the cluster knows, or with `node`, those of the images in
/// use that only this node has. For a pushed image, the response also has its name by digest, with the nodes that keep a
/// copy.
pub(super) fn serve_holders(server: &Server, store: Store, nodes: Informer<Node>, registry: Arc<Names>) {
    server.add_route(IMAGE_HOLDERS, move |request| {
        let store = store.clone();
        let nodes = nodes.clone();
        let registry = Arc::clone(&registry);
        async move {
            let query = Query::parse(&request)?;
            let snapshot = store.read().await.map_err(unavailable)?;
            let find = move || query.answer(&snapshot, &nodes, &registry);
            Ok(request.respond(&json!(corten_base::blocking(find).await.map_err(Status::internal)?)))
        }
        .boxed()
    });
}

/// Warns a client that deletes the only Node with an image in use.
pub(super) fn warn_of_last_copies(server: &Server, store: Store, nodes: Informer<Node>, registry: Arc<Names>) {
    server.warn_of_node_deletion(move |node| {
        let snapshot = store.snapshot();
        let nodes = nodes.clone();
        let registry = Arc::clone(&registry);
        let query = Query { node: Some(node.clone()), ..Query::default() };
        let describe = move || describe_last_copies(&node, &query.answer(&snapshot, &nodes, &registry));
        async move { corten_base::blocking(describe).await.ok().flatten() }.boxed()
    });
}

#[derive(Default)]
struct Query {
    keys: BTreeSet<String>,
    node: Option<String>,
}

impl Query {
    fn parse(request: &RouteRequest) -> Result<Self, Status> {
        if request.method != Method::GET || !request.path.is_empty() {
            return Err(Status::no_such_path());
        }
        let mut query = Self::default();
        for (name, value) in url::form_urlencoded::parse(request.query.as_bytes()) {
            match &*name {
                "key" => drop(query.keys.insert(value.into_owned())),
                "node" => query.node = Some(value.into_owned()),
                _ => return Err(Status::bad_request(format!("unknown parameter {name:?}: use key or node"))),
            }
        }
        Ok(query)
    }

    fn answer(&self, snapshot: &Snapshot, nodes: &Informer<Node>, registry: &Names) -> BTreeMap<String, Holders> {
        let inventories = records::inventories(snapshot);
        let is_in_use = |key: &str| snapshot.get(&records::name_key(key)).is_some();
        let holders = |key: &str| -> Holders {
            let holders =
                inventories.iter().filter(|(_, held)| held.images.iter().any(|image| image.keys().contains(&key)));
            let is_ready = |node: &str| nodes.get("", node).is_some_and(|node| has_condition(&node, "Ready"));
            holders.map(|(node, _)| (node.clone(), is_ready(node))).collect()
        };
        let mut found = BTreeMap::new();
        for key in &self.keys {
            let imported = Some(holders(key)).filter(|holders| !holders.is_empty() || is_in_use(key));
            match registry.find(snapshot, key) {
                Some((by_digest, pushed)) => {
                    found.insert(key.clone(), pushed.holders);
                    found.entry(by_digest).or_default().extend(holders(&pushed.digest));
                }
                None => found.extend(imported.map(|holders| (key.clone(), holders))),
            }
        }
        if let Some(node) = &self.node {
            for image in inventories.get(node).iter().flat_map(|inventory| &inventory.images) {
                let holders = holders(&image.digest);
                let pushed = registry.find(snapshot, &image.name).map(|(_, pushed)| pushed.holders);
                let is_needed = match pushed {
                    Some(servers) => servers.is_empty(),
                    None => image.keys().into_iter().any(is_in_use),
                };
                if holders.len() == 1 && is_needed {
                    found.insert(image.name.clone(), holders);
                }
            }
            let pushed = registry.only_on(snapshot, node).into_iter();
            found.extend(pushed.map(|name| (name, Holders::from([(node.clone(), true)]))));
        }
        found
    }
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::failure(503, "ServiceUnavailable", error.to_string())
}
