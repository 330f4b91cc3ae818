//! Serves the progress of a rotation, and advances it.

use std::sync::Arc;

use corten_admin_api::ca_rotation::{Advance, Hold, Progress};
use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_base::blocking;
use corten_pki::Rotation;
use corten_server::{ServerContext, unavailable};
use http::Method;

use crate::record::{ROTATION, Record};
use crate::{keys, progress};

pub(crate) async fn handle(cx: Arc<ServerContext>, request: RouteRequest) -> Result<Response, Status> {
    cx.require_administrator(&request.user, "rotate the CA")?;
    let progress = match request.method {
        _ if !request.path.is_empty() => return Err(Status::no_such_path()),
        Method::GET => observe(&cx).await?.0,
        Method::POST => {
            let _guard = cx.restart_lock.lock().await;
            advance(&cx, request.json()?, &request.user.name).await?
        }
        _ => return Err(Status::method_not_allowed()),
    };
    Ok(request.respond(&serde_json::json!(progress)))
}

/// Returns the progress, with the record and the revision from which it derives.
async fn observe(cx: &Arc<ServerContext>) -> Result<(Progress, Option<Record>, u64), Status> {
    let (state, cx) = (cx.membership(cx.read().await?).await?, Arc::clone(cx));
    let snapshot = cx.store.snapshot();
    let (record, revision) = (ROTATION.read(&snapshot).map_err(unavailable)?, ROTATION.revision(&snapshot));
    drop(snapshot);
    let assess = move || Ok((progress::assess(&cx, &state, record.as_ref())?, record, revision));
    blocking(assess).await.map_err(Status::internal)?
}

async fn advance(cx: &Arc<ServerContext>, Advance { from, force }: Advance, user: &str) -> Result<Progress, Status> {
    let (progress, record, revision) = observe(cx).await?;
    let is_held = progress.dependents.iter().any(|dependent| !force || dependent.hold == Hold::Required);
    if progress.position != from || is_held {
        return Ok(progress);
    }
    let now = cx.clock.now();
    let next = match record.and_then(|record| record.next(now)) {
        Some(next) => next,
        None => Record::of(&Rotation::begin(&cx.pki, now).map_err(Status::internal)?, now),
    };
    let left_behind = progress.dependents.len();
    tracing::info!(stage = %next.position.stage, user, left_behind, "advancing the rotation of the CA");
    keys::enter(&cx.store, &next, revision).await.map_err(unavailable)?;
    Ok(observe(cx).await?.0)
}
