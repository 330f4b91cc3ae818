//! Serves `corten node reboot`.

use std::sync::Arc;

use corten_admin_api::reboots::Request;
use corten_api::status::Status;
use corten_apiserver::{Response, RouteRequest};
use corten_server::{conflict, require_no_path};
use http::Method;

use crate::access::Maintenance;
use crate::plan::Record;
use crate::plan::reboots::Series;

const MAX_TIMEOUT_SECONDS: u64 = 24 * 3600;

pub(crate) async fn handle(maintenance: Arc<Maintenance>, request: RouteRequest) -> Result<Response, Status> {
    require_no_path(&request)?;
    if request.method != Method::GET {
        maintenance.cx.require_administrator(&request.user, "restart nodes")?;
    }
    let record = match request.method {
        Method::GET => maintenance.read().await?.0,
        Method::POST => start(&maintenance, request.json()?, &request.user.name).await?,
        Method::DELETE => {
            let cancel = |record: &mut Record, _: &[_]| {
                let series = record.reboots.as_mut().filter(|series| series.progress.is_active());
                series.ok_or_else(|| conflict("no node is being rebooted"))?.fail("the reboots were cancelled");
                Ok(())
            };
            maintenance.update(cancel).await?
        }
        _ => return Err(Status::method_not_allowed()),
    };
    Ok(request.respond(&serde_json::json!(record.reboots.map(|series| series.progress).unwrap_or_default())))
}

async fn start(maintenance: &Maintenance, request: Request, user: &str) -> Result<Record, Status> {
    if !(1..=MAX_TIMEOUT_SECONDS).contains(&request.timeout_seconds) {
        let message = format!("the timeout is {} s, and must be between 1 s and 24 h", request.timeout_seconds);
        return Err(Status::failure(422, "Invalid", message));
    }
    let start = |record: &mut Record, machines: &[_]| {
        if record.active_reboots().is_some() {
            return Err(conflict("nodes are being rebooted already: add --status to follow that, or --cancel"));
        }
        if record.open_upgrade().is_some_and(|upgrade| upgrade.is_moving(machines, maintenance.now())) {
            return Err(conflict("an upgrade is in progress: see `corten upgrade status`"));
        }
        record.reboots = Some(Series::new(&request, machines).map_err(conflict)?);
        Ok(())
    };
    let record = maintenance.update(start).await?;
    tracing::info!(nodes = ?request.nodes, user, "rebooting nodes");
    Ok(record)
}
