//! Serves a node its instructions, and records its reports. A node reads and writes only what is its own.

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::upgrades::{FILES, Instruction, NodeMessage, NodeState, Task};
use corten_api::status::Status;
use corten_apiserver::{FeedSource, Response, RouteRequest};
use corten_jobs::async_trait;
use corten_server::conflict;
use corten_server::turns::is_restarting_for_options;
use corten_store::Changes;
use http::Method;
use serde_json::{Value, json};

use crate::access::Maintenance;
use crate::plan::Record;

/// A turn also depends on the health of the servers and on time, which have no events.
const TURN_INTERVAL: Duration = Duration::from_millis(300);
/// While another node restarts or has failed, only a report or a long timeout changes that.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(15);
const MAX_MESSAGE_BYTES: usize = 8 << 10;

pub(crate) async fn handle(maintenance: Arc<Maintenance>, request: RouteRequest) -> Result<Response, Status> {
    let node = request.node("only a node has instructions")?;
    match (&request.method, &request.path[..]) {
        (&Method::GET, []) => {
            let (api, changes) = (maintenance.cx.api()?, maintenance.changes());
            api.feed(Box::new(Instructions { maintenance, node: node.to_owned(), changes, awaits_turn: false }))
        }
        (&Method::GET, [files, digest]) if files == FILES => {
            maintenance.files.serve_node(&maintenance.local()?, digest)
        }
        (&Method::POST, []) if request.body.len() > MAX_MESSAGE_BYTES => {
            Err(Status::failure(413, "RequestEntityTooLarge", format!("a report may have {MAX_MESSAGE_BYTES} bytes")))
        }
        (&Method::POST, []) => record(&maintenance, node, request.json()?).await.map(|()| request.respond(&json!({}))),
        _ => Err(Status::no_such_path()),
    }
}

/// One node's feed.
struct Instructions {
    maintenance: Arc<Maintenance>,
    node: String,
    changes: Changes,
    awaits_turn: bool,
}

#[async_trait]
impl FeedSource for Instructions {
    async fn current(&mut self) -> Result<Value, Status> {
        let current = instruction(&self.maintenance, &self.node).await?;
        self.awaits_turn = current.upgrade.as_ref().is_some_and(Task::needs_turn);
        Ok(json!(current))
    }

    async fn changed(&mut self) {
        if !self.awaits_turn {
            return self.changes.next().await;
        }
        let is_blocked = |record: Record| record.open_upgrade().is_some_and(|it| it.is_blocked(self.maintenance.now()));
        let interval = if self.maintenance.local().is_ok_and(is_blocked) { BLOCKED_INTERVAL } else { TURN_INTERVAL };
        let _ = tokio::time::timeout(interval, self.changes.next()).await;
    }
}

async fn instruction(maintenance: &Maintenance, node: &str) -> Result<Instruction, Status> {
    let local = maintenance.local()?;
    if local.proposal.is_none() && local.open_upgrade().is_none() && local.active_reboots().is_none() {
        return Ok(Instruction::default());
    }
    // A stale record could make the node undo a later request.
    let (record, _) = maintenance.read().await?;
    let mut task = record.open_upgrade().map(|upgrade| upgrade.task(node));
    if let Some((task, upgrade)) = task.as_mut().filter(|task| task.needs_turn()).zip(record.open_upgrade()) {
        task.may_restart = is_free(maintenance, &record)
            && upgrade.turn(&maintenance.machines.recent().await, maintenance.now()).is_ok_and(|next| next == node);
    }
    Ok(Instruction {
        check: record.proposal.as_ref().and_then(|proposal| proposal.unchecked_by(node)),
        upgrade: task,
        reboot: record.active_reboots().and_then(|series| series.order(node)),
    })
}

/// Whether nothing but the upgrade restarts a node.
fn is_free(maintenance: &Maintenance, record: &Record) -> bool {
    record.active_reboots().is_none() && !is_restarting_for_options(&maintenance.cx.store.snapshot())
}

#[tracing::instrument(name = "report", level = "debug", skip(maintenance, message))]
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
                tracing::debug!(attempt, state = ?report.state, "recording the progress of the upgrade");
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
