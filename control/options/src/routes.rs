//! Serves the options: to `corten config`, to workers, and to joining nodes.

use std::sync::Arc;

use corten_admin_api::config::{Changes, Report};
use corten_admin_api::routes;
use corten_api::status::Status;
use corten_apiserver::{FeedSource, Response, RouteRequest};
use corten_config::cluster::{CONFIG_MAP, NAMESPACE, Source};
use corten_config::network::NetworkDocument;
use corten_config::{Configuration, NodeOptions};
use corten_jobs::async_trait;
use corten_server::{ServerContext, conflict, forbidden, require_method, require_no_path, unavailable, uninterrupted};
use corten_store::cluster_version::CLUSTER_OPTIONS;
use http::Method;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::state::{ClusterOptions, State};
use crate::{agreement, guard};

/// A change is repeated this often while others get in first.
const MAX_ATTEMPTS: usize = 8;

pub(crate) fn serve(options: &Arc<ClusterOptions>) {
    let cx = &options.cx;
    cx.serve(routes::CONFIG, options, |options, request| uninterrupted(handle(options, request)));
    cx.serve(routes::CLUSTER_CONFIG, cx, cluster_config);
    cx.serve(routes::NODE_CONFIG, cx, node_config);
}

/// Returns the network options, and the addresses from which a joining machine detects NAT.
async fn cluster_config(cx: Arc<ServerContext>, request: RouteRequest) -> Result<Response, Status> {
    require_method(&request, &[Method::GET, Method::HEAD])?;
    require_no_path(&request)?;
    let config = cx.config.current();
    let node = config.node();
    let mut document = json!(NetworkDocument::from(*config.network()));
    document["addresses"] = json!(corten_join::Addresses {
        client: request.peer,
        server: node.api_address(),
        second: node.second_ip.filter(|_| config.listen_address().is_unspecified()),
        external: node.external_ip.map(Into::into),
    });
    Ok(request.respond(&document))
}

async fn handle(options: Arc<ClusterOptions>, request: RouteRequest) -> Result<Response, Status> {
    require_no_path(&request)?;
    let cx = &options.cx;
    let caller = cx.api()?.caller(request.user.clone());
    caller.authorize("get", "", "configmaps", NAMESPACE, CONFIG_MAP).map_err(forbidden)?;
    let state = match request.method {
        // Without a quorum, the options that this server knows are still of use.
        Method::GET if cx.is_disconnected() => options.observe(cx.store.snapshot()).await?,
        Method::GET => options.read().await?,
        Method::POST => {
            let _guard = cx.restart_lock.lock().await;
            Box::pin(change(&options, &request)).await?;
            options.observe(cx.store.snapshot()).await?
        }
        _ => return Err(Status::method_not_allowed()),
    };
    Ok(request.respond(&json!(report(cx, &state))))
}

async fn change(options: &ClusterOptions, request: &RouteRequest) -> Result<(), Status> {
    let changes: Changes = request.json()?;
    for name in changes.keys() {
        corten_config::options::cluster_option(name)
            .map_err(|error| Status::failure(422, "Invalid", error.to_string()))?;
        guard::authorize(options, &request.user, name)?;
    }
    for _ in 0..MAX_ATTEMPTS {
        let state = options.read().await?;
        require_upgrade(&state)?;
        let document = state.after(&changes, &Source::User(request.user.name.clone()), &options.cx.config.current());
        if Some(&document) == state.document.as_ref() || options.write(&state, document, request.user.clone()).await? {
            return Ok(());
        }
    }
    Err(conflict("someone else keeps changing the options: try again"))
}

fn require_upgrade(state: &State) -> Result<(), Status> {
    if state.cluster_version >= CLUSTER_OPTIONS {
        return Ok(());
    }
    let old = state.servers.members.iter().filter(|member| member.version() < CLUSTER_OPTIONS);
    let names: Vec<&str> = old.map(|member| member.name.as_str()).collect();
    let message = match names.is_empty() {
        true => "the cluster is still starting: try again".to_owned(),
        false => format!(
            "cluster options need all servers to run this release: upgrade {}, or remove a lost server with `corten \
             member remove`",
            names.join(" and ")
        ),
    };
    Err(conflict(message))
}

fn report(cx: &ServerContext, state: &State) -> Report {
    let current = cx.config.current();
    // The reconciler may not have seen this state yet, or may be unable to apply it.
    let mut cache = current.cache.clone();
    cache.observe(state.document.clone(), &current.own);
    let config = Configuration::new(current.settings.clone(), current.own.clone(), cache);
    Report {
        node: cx.name().to_owned(),
        cluster_version: Some(state.cluster_version),
        revision: state.revision,
        options: config.as_ref().unwrap_or(&current).describe(),
        servers: state
            .servers
            .members
            .iter()
            .map(|member| agreement::progress(member, state.revision, state.servers.restarting.as_deref()))
            .collect(),
    }
}

async fn node_config(cx: Arc<ServerContext>, request: RouteRequest) -> Result<Response, Status> {
    if request.method != Method::GET || !request.path.is_empty() {
        return Err(Status::no_such_path());
    }
    if !request.user.is_in("system:nodes") {
        return Err(forbidden("these options have credentials: only nodes can read them"));
    }
    let rotation = corten_store::Changes::of(&cx.store, &[corten_ca_rotation::KEY]);
    cx.api()?.feed(Box::new(WorkerFeed { updates: cx.config.subscribe(), rotation, cx }))
}

struct WorkerFeed {
    cx: Arc<ServerContext>,
    updates: watch::Receiver<Arc<Configuration>>,
    rotation: corten_store::Changes,
}

#[async_trait]
impl FeedSource for WorkerFeed {
    async fn current(&mut self) -> Result<Value, Status> {
        // A server that has just started may have missed a change.
        self.cx.config.reconciled().await;
        let trust = corten_ca_rotation::node_trust(&self.cx).await.map_err(unavailable)?;
        Ok(json!(NodeOptions::of(&self.updates.borrow_and_update(), trust)))
    }

    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.updates.changed() => {}
            () = self.rotation.next() => {}
        }
    }
}
