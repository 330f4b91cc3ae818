//! Serves a node its instructions, and records its reports. A node reads and writes only what is its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_admin_api::routes::NODE_MAINTENANCE;
use corten_admin_api::upgrades::{FILES, Instruction, NodeMessage, NodeState};
use corten_api::status::Status;
use corten_apiserver::{Body, RouteRequest, Server};
use corten_store::Role;
use futures::{FutureExt, StreamExt};
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{Maintenance, conflict, decode};
use crate::config::is_restarting_for_options;

/// A turn also depends on the health of the servers and on time, which have no events.
const TURN_INTERVAL: Duration = Duration::from_millis(300);
/// While another node restarts or has failed, only a report or a long timeout changes that.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(15);
const MAX_MESSAGE_BYTES: usize = 8 << 10;

pub(super) fn serve(server: &Server, maintenance: Arc<Maintenance>, stop: CancellationToken) {
    server.add_route(NODE_MAINTENANCE, move |request| handle(Arc::clone(&maintenance), request, stop.clone()).boxed());
}

async fn handle(
    maintenance: Arc<Maintenance>,
    request: RouteRequest,
    stop: CancellationToken,
) -> Result<http::Response<Body>, Status> {
    let node = request.user.name.strip_prefix("system:node:").filter(|_| request.user.is_in("system:nodes"));
    let node = node.ok_or_else(|| Status::failure(403, "Forbidden", "only a node has instructions"))?;
    match (&request.method, &request.path[..]) {
        (&Method::GET, []) => Ok(stream(maintenance, node.to_owned(), stop)),
        (&Method::GET, [files, digest]) if files == FILES => maintenance.files.serve_node(&maintenance.local(), digest),
        (&Method::POST, []) if request.body.len() > MAX_MESSAGE_BYTES => {
            Err(Status::failure(413, "RequestEntityTooLarge", format!("a report may have {MAX_MESSAGE_BYTES} bytes")))
        }
        (&Method::POST, []) => {
            record(&maintenance, node, decode(&request)?).await.map(|()| request.respond(&json!({})))
        }
        _ => Err(Status::no_such_path()),
    }
}

/// Sends a line now, and one after each change.
fn stream(maintenance: Arc<Maintenance>, node: String, stop: CancellationToken) -> http::Response<Body> {
    let mut role = maintenance.health.store.role();
    let lines = futures::stream::unfold((maintenance, node, None), |(maintenance, node, sent)| async move {
        loop {
            let revision = maintenance.health.store.revision();
            let current = Box::pin(instruction(&maintenance, &node)).await.ok()?;
            if sent.as_ref() != Some(&current) {
                let line = Bytes::from(format!("{}\n", json!(current)));
                return Some((Ok(http_body::Frame::data(line)), (maintenance, node, Some(current))));
            }
            let awaits_turn = current.upgrade.is_some_and(|task| task.needs_turn());
            let is_blocked = || maintenance.local().open_upgrade().is_some_and(|it| it.is_blocked(maintenance.now()));
            let interval = if awaits_turn && is_blocked() { BLOCKED_INTERVAL } else { TURN_INTERVAL };
            tokio::select! {
                () = maintenance.changed(revision) => {}
                () = tokio::time::sleep(interval), if awaits_turn => {}
            }
        }
    });
    // The node then asks a server whose copy of the store is current.
    let disconnected = async move { drop(role.wait_for(|role| *role == Role::Disconnected).await) };
    http::Response::new(StreamBody::new(lines.take_until(stop.run_until_cancelled_owned(disconnected))).boxed_unsync())
}

async fn instruction(maintenance: &Maintenance, node: &str) -> Result<Instruction, Status> {
    let local = maintenance.local();
    if local.proposal.is_none() && local.open_upgrade().is_none() && local.active_reboots().is_none() {
        return Ok(Instruction::default());
    }
    // A stale record could make the node undo a later request.
    let (record, _) = maintenance.read().await?;
    let mut task = record.open_upgrade().map(|upgrade| upgrade.task(node));
    if let Some((task, upgrade)) = task.as_mut().filter(|task| task.needs_turn()).zip(record.open_upgrade()) {
        task.may_restart = is_free(maintenance, &record)
            && upgrade.turn(&maintenance.machines().await, maintenance.now()).is_ok_and(|next| next == node);
    }
    Ok(Instruction {
        check: record.proposal.as_ref().and_then(|proposal| proposal.unchecked_by(node)),
        upgrade: task,
        reboot: record.active_reboots().and_then(|series| series.order(node)),
    })
}

/// Whether nothing but the upgrade restarts a node.
fn is_free(maintenance: &Maintenance, record: &super::Record) -> bool {
    record.active_reboots().is_none() && !is_restarting_for_options(&maintenance.health.store.snapshot())
}

async fn record(maintenance: &Maintenance, node: &str, message: NodeMessage) -> Result<(), Status> {
    let update = maintenance.update(|record, machines| {
        if !machines.iter().any(|machine| machine.name == node) {
            return Err(conflict(format!("the node {node} is not registered")));
        }
        let outdated = || conflict("the report is about an earlier request");
        let (now, is_free) = (maintenance.now(), is_free(maintenance, record));
        match message.clone() {
            NodeMessage::Checked(id, check) => {
                let proposal = record.proposal.as_mut().filter(|proposal| proposal.id == id).ok_or_else(outdated)?;
                proposal.checks.insert(node.to_owned(), check);
            }
            NodeMessage::Progress(attempt, report) => {
                let upgrade =
                    record.upgrade.as_mut().filter(|upgrade| upgrade.accepts(attempt)).ok_or_else(outdated)?;
                let has_turn = is_free && upgrade.turn(machines, now).is_ok_and(|next| next == node);
                if report.state == NodeState::Restarting && !has_turn {
                    return Err(conflict("it is not this node's turn"));
                }
                upgrade.record(node, report, now);
            }
            NodeMessage::Reboot(result) => {
                let series = record.reboots.as_mut().filter(|series| series.order(node).is_some());
                series.ok_or_else(outdated)?.record(result);
            }
        }
        Ok(())
    });
    update.await.map(drop)
}
