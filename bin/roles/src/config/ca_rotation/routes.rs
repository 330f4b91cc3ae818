//! Serves the progress of a rotation, and advances it.

use std::sync::Arc;

use corten_admin_api::ca_rotation::{Advance, Hold, Progress};
use corten_admin_api::routes::CA_ROTATION;
use corten_api::status::Status;
use corten_apiserver::{RouteRequest, Server};
use corten_base::{blocking, chain};
use corten_pki::Rotation;
use futures::FutureExt;
use http::Method;

use super::record::Record;
use super::{progress, server};
use crate::config::guard::forbidden;
use crate::config::routes::read;
use crate::config::servers::Servers;

pub(in crate::config) fn serve(server: &Server, servers: Arc<Servers>) {
    server.add_route(CA_ROTATION, move |request| {
        let servers = Arc::clone(&servers);
        async move { Ok(request.respond(&serde_json::json!(handle(&servers, &request).await?))) }.boxed()
    });
}

async fn handle(servers: &Arc<Servers>, request: &RouteRequest) -> Result<Progress, Status> {
    if servers.server()?.caller(request.user.clone()).authorize("*", "*", "*", "", "").is_err() {
        return Err(forbidden("only system:masters and cluster-admin may rotate the CA".to_owned()));
    }
    if !request.path.is_empty() {
        return Err(Status::no_such_path());
    }
    match request.method {
        Method::GET => Ok(observe(servers).await?.0),
        Method::POST => {
            let wanted =
                serde_json::from_slice(&request.body).map_err(|error| Status::bad_request(error.to_string()))?;
            let _writing = servers.writing.lock().await;
            advance(servers, wanted, &request.user.name).await
        }
        _ => Err(Status::method_not_allowed()),
    }
}

/// Returns the progress, with the record and the revision from which it derives.
async fn observe(servers: &Arc<Servers>) -> Result<(Progress, Option<Record>, u64), Status> {
    let state = read(servers).await?;
    let (record, revision) = Record::read(&servers.store.snapshot());
    let server = servers.server()?;
    let servers = Arc::clone(servers);
    let assess = move || (progress::assess(&servers, &server, &state, record.as_ref()), record, revision);
    blocking(assess).await.map_err(Status::internal)
}

async fn advance(servers: &Arc<Servers>, Advance { from, force }: Advance, user: &str) -> Result<Progress, Status> {
    let (progress, record, revision) = observe(servers).await?;
    let is_held = progress.dependents.iter().any(|dependent| !force || dependent.hold == Hold::Required);
    if progress.position != from || is_held {
        return Ok(progress);
    }
    let now = servers.clock.now();
    let next = match record.and_then(|record| record.next(now)) {
        Some(next) => next,
        None => Record::of(&Rotation::begin(&servers.pki, now).map_err(Status::internal)?, now),
    };
    let left_behind = progress.dependents.len();
    tracing::info!(stage = %next.position.stage, user, left_behind, "advancing the rotation of the CA");
    let entered = server::enter(&servers.store, &next, revision).await;
    entered.map_err(|error| Status::failure(503, "ServiceUnavailable", chain(&error)))?;
    Ok(observe(servers).await?.0)
}
