//! Serves the options: to `corten config`, to workers, and to joining nodes.

use std::sync::Arc;

use bytes::Bytes;
use corten_admin_api::config::{Changes, Report};
use corten_admin_api::routes;
use corten_api::status::Status;
use corten_apiserver::{Body, RouteRequest, Server};
use corten_config::Configuration;
use corten_config::cluster::{CONFIG_MAP, NAMESPACE, Source};
use corten_config::network::NetworkDocument;
use corten_config::options;
use corten_store::Role;
use corten_store::cluster_version::CLUSTER_OPTIONS;
use futures::{FutureExt, StreamExt};
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::ca_rotation::{self, NodeTrust};
use super::guard;
use super::servers::{Servers, State};
use super::worker::NodeOptions;

/// A change is repeated this often while others get in first.
const MAX_ATTEMPTS: usize = 8;

pub(super) fn serve(server: &Server, servers: &Arc<Servers>, stop: CancellationToken) {
    let shared = Arc::clone(servers);
    server.add_route(routes::CONFIG, move |request| {
        let servers = Arc::clone(&shared);
        // A task, because a change should not stop halfway if its client goes away.
        let task =
            tokio::spawn(async move { Ok(request.respond(&json!(Box::pin(handle(&servers, &request)).await?))) });
        task.map(|result| result.map_err(Status::internal).flatten()).boxed()
    });
    let live = servers.live.clone();
    server.add_route(routes::CLUSTER_CONFIG, move |request| {
        std::future::ready(cluster_config(&live.current(), &request).map(|document| request.respond(&document))).boxed()
    });
    let shared = Arc::clone(servers);
    server.add_route(routes::NODE_CONFIG, move |request| {
        std::future::ready(stream_to_worker(&shared, &request, stop.clone())).boxed()
    });
}

/// Returns the network options, and the addresses from which a joining machine detects NAT.
fn cluster_config(config: &corten_config::Configuration, request: &RouteRequest) -> Result<serde_json::Value, Status> {
    if ![Method::GET, Method::HEAD].contains(&request.method) {
        return Err(Status::method_not_allowed());
    }
    if !request.path.is_empty() {
        return Err(Status::no_such_path());
    }
    let node = config.node();
    let mut document = json!(NetworkDocument::from(*config.network()));
    document["addresses"] = json!(corten_join::Addresses {
        client: request.peer,
        server: node.api_address(),
        second: node.second_ip.filter(|_| config.listen_address().is_unspecified()),
        external: node.external_ip.map(Into::into),
    });
    Ok(document)
}

async fn handle(servers: &Servers, request: &RouteRequest) -> Result<Report, Status> {
    if !request.path.is_empty() {
        return Err(Status::no_such_path());
    }
    let caller = servers.server()?.caller(request.user.clone());
    caller.authorize("get", "", "configmaps", NAMESPACE, CONFIG_MAP).map_err(guard::forbidden)?;
    match request.method {
        Method::GET => {
            // Without a quorum, the options that this server knows are still of use.
            let is_connected = *servers.store.role().borrow() != Role::Disconnected;
            let state =
                if is_connected { read(servers).await? } else { servers.observe(servers.store.snapshot()).await? };
            Ok(report(servers, &state))
        }
        Method::POST => {
            let _writing = servers.writing.lock().await;
            change(servers, request).await?;
            Ok(report(servers, &servers.observe(servers.store.snapshot()).await?))
        }
        _ => Err(Status::method_not_allowed()),
    }
}

pub(super) async fn read(servers: &Servers) -> Result<State, Status> {
    servers.read().await.map_err(|error| Status::failure(503, "ServiceUnavailable", format!("{error:#}")))
}

async fn change(servers: &Servers, request: &RouteRequest) -> Result<(), Status> {
    let changes: Changes =
        serde_json::from_slice(&request.body).map_err(|error| Status::bad_request(error.to_string()))?;
    for name in changes.keys() {
        options::cluster_option(name).map_err(|error| Status::failure(422, "Invalid", error.to_string()))?;
        guard::authorize(servers, &request.user, name)?;
    }
    for _ in 0..MAX_ATTEMPTS {
        let state = read(servers).await?;
        require_upgrade(&state)?;
        let document = state.after(&changes, &Source::User(request.user.name.clone()), &servers.live.current());
        if Some(&document) == state.document.as_ref() || servers.write(&state, document, request.user.clone()).await? {
            return Ok(());
        }
    }
    Err(Status::failure(409, "Conflict", "someone else keeps changing the options: try again"))
}

fn require_upgrade(state: &State) -> Result<(), Status> {
    if state.cluster_version >= CLUSTER_OPTIONS {
        return Ok(());
    }
    let old = state.members.iter().filter(|member| member.version() < CLUSTER_OPTIONS);
    let names: Vec<&str> = old.map(|member| member.name.as_str()).collect();
    let message = match names.is_empty() {
        true => "the cluster is still starting: try again".to_owned(),
        false => format!(
            "cluster options need all servers to run this release: upgrade {}, or remove a lost server with `corten \
             member remove`",
            names.join(" and ")
        ),
    };
    Err(Status::failure(409, "Conflict", message))
}

fn report(servers: &Servers, state: &State) -> Report {
    let current = servers.live.current();
    // The reconciler may not have seen this state yet, or may be unable to apply it.
    let mut cache = current.cache.clone();
    cache.observe(state.document.clone(), &current.own);
    let config = Configuration::new(current.settings.clone(), current.own.clone(), cache);
    Report {
        node: servers.name().to_owned(),
        cluster_version: Some(state.cluster_version),
        revision: state.revision,
        options: config.as_ref().unwrap_or(&current).describe(),
        servers: state
            .members
            .iter()
            .map(|member| member.progress(state.revision, state.restarting.as_deref()))
            .collect(),
    }
}

/// Sends a line now, and one after each change.
fn stream_to_worker(
    servers: &Arc<Servers>,
    request: &RouteRequest,
    stop: CancellationToken,
) -> Result<http::Response<Body>, Status> {
    if request.method != Method::GET || !request.path.is_empty() {
        return Err(Status::no_such_path());
    }
    if !request.user.is_in("system:nodes") {
        return Err(guard::forbidden("these options have credentials: only nodes can read them".to_owned()));
    }
    let lines = futures::stream::unfold((Arc::clone(servers), Bytes::new()), |(servers, sent)| async move {
        // A server that has just started may have missed a change.
        servers.live.reconciled().await;
        let mut updates = servers.live.subscribe();
        loop {
            let revision = servers.store.revision();
            let trust = NodeTrust::read(&servers).await.ok()?;
            let line = Bytes::from(format!("{}\n", json!(NodeOptions::of(&updates.borrow_and_update(), trust))));
            if line != sent {
                return Some((Ok(http_body::Frame::data(line.clone())), (servers, line)));
            }
            tokio::select! {
                changed = updates.changed() => changed.ok()?,
                () = crate::records::changed(&servers.store, ca_rotation::KEY, revision) => {}
            }
        }
    });
    // The worker then asks a server whose copy of the store is current.
    let mut role = servers.store.role();
    let disconnected = async move { drop(role.wait_for(|role| *role == Role::Disconnected).await) };
    Ok(http::Response::new(
        StreamBody::new(lines.take_until(stop.run_until_cancelled_owned(disconnected))).boxed_unsync(),
    ))
}
