//! The routes for nodes and commands: inventories, assignments, and the holders of images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_admin_api::images::{Holders, Inventory, MAX_INVENTORY_BYTES, Receipt, describe_last_copies};
use corten_api::node_state::has_condition;
use corten_api::status::Status;
use corten_apiserver::{FeedSource, Response, RouteRequest, Server};
use corten_jobs::async_trait;
use corten_server::{ServerContext, conflict, unavailable};
use corten_store::{Outcome, Snapshot, Txn, cluster_version};
use futures::FutureExt;
use http::Method;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::planner::Assignments;
use super::records::{self, INVENTORIES, NAMES};
use super::{Copies, plan};

/// A node reads and writes only what is its own.
pub(super) async fn copies(state: Arc<Copies>, request: RouteRequest) -> Result<Response, Status> {
    let node = request.node("only a node has an inventory of images")?;
    match request.method {
        _ if !request.path.is_empty() => Err(Status::no_such_path()),
        Method::GET => state.cx.api()?.feed(Box::new(Assigned(node.to_owned(), state.assignments.subscribe()))),
        Method::POST => {
            let _guard = state.recording.lock().await;
            Ok(request.respond(&json!(record(&state.cx, node, &request).await?)))
        }
        _ => Err(Status::method_not_allowed()),
    }
}

/// The feed of the node with this name.
struct Assigned(String, watch::Receiver<Assignments>);

#[async_trait]
impl FeedSource for Assigned {
    async fn current(&mut self) -> Result<Value, Status> {
        Ok(json!(self.1.borrow_and_update().as_ref().map(|all| all.get(&self.0).cloned().unwrap_or_default())))
    }

    async fn changed(&mut self) {
        // The server's route holds the sender.
        if self.1.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Replaces a node's inventory, and gives its pending imports their times.
async fn record(cx: &ServerContext, node: &str, request: &RouteRequest) -> Result<Receipt, Status> {
    let body = &request.body;
    if body.len() > MAX_INVENTORY_BYTES {
        let message = format!("the inventory has {} bytes, and may have {MAX_INVENTORY_BYTES}", body.len());
        return Err(Status::failure(413, "RequestEntityTooLarge", message));
    }
    let mut inventory: Inventory = request.json()?;
    let snapshot = cx.read().await?;
    if cluster_version::of(&snapshot) < cluster_version::IMAGE_COPIES {
        return Err(conflict("copies of images need all servers to run this release"));
    }
    if !records::node_exists(&snapshot, node) {
        return Err(conflict(format!("the node {node} is not registered")));
    }
    let is_pending = |image: &corten_admin_api::images::HeldImage| image.pending_time.is_some();
    if inventory.images.iter().any(is_pending) {
        let known = records::inventories(&snapshot);
        let own = known.get(node).map_or(&[][..], |record| &record.images);
        for image in inventory.images.iter_mut().filter(|image| is_pending(image)) {
            let floor = records::time(&snapshot, &image.name).unwrap_or(0);
            image.time = plan::assign_time(image, own, known.values().flat_map(|other| &other.images), floor);
        }
    }
    let stored = INVENTORIES.named(node);
    let is_same = stored.read(&snapshot).is_ok_and(|old| old.as_ref() == Some(&inventory));
    let unchanged = is_same.then(|| stored.revision(&snapshot));
    drop(snapshot);
    let revision = match unchanged {
        Some(revision) => revision,
        None => {
            let txn = Txn { compare: Vec::new(), then: vec![stored.put(&inventory)] };
            let (Outcome::Committed { revision, .. } | Outcome::Conflict { revision, .. }) =
                cx.store.transact(txn).await.map_err(unavailable)?;
            revision
        }
    };
    inventory.images.retain(is_pending);
    Ok(Receipt { revision, confirmed: inventory.images })
}

/// Serves the holders of each `key` that the cluster knows, or with `node`, those of the images in
/// use that only this node has. For a pushed image, the response also has its name by digest, with the nodes that keep a
/// copy.
pub(super) async fn holders(state: Arc<Copies>, request: RouteRequest) -> Result<Response, Status> {
    let (query, snapshot) = (Query::parse(&request)?, state.cx.read().await?);
    let find = move || query.answer(&snapshot, &state);
    Ok(request.respond(&json!(corten_base::blocking(find).await.map_err(Status::internal)?)))
}

/// Warns a client that deletes the only Node with an image in use.
pub(super) fn warn_of_last_copies(server: &Server, state: Arc<Copies>) {
    server.warn_of_node_deletion(move |node| {
        let (snapshot, state) = (state.cx.store.snapshot(), Arc::clone(&state));
        let query = Query { node: Some(node.clone()), ..Query::default() };
        let describe = move || describe_last_copies(&node, &query.answer(&snapshot, &state));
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

    fn answer(&self, snapshot: &Snapshot, Copies { cx, registry, .. }: &Copies) -> BTreeMap<String, Holders> {
        let inventories = records::inventories(snapshot);
        let is_in_use = |key: &str| NAMES.named(key).exists(snapshot);
        let holders = |key: &str| -> Holders {
            let holders =
                inventories.iter().filter(|(_, held)| held.images.iter().any(|image| image.keys().contains(&key)));
            let is_ready = |node: &str| cx.nodes.get("", node).is_some_and(|node| has_condition(&node, "Ready"));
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
