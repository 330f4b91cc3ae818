//! Sends this process's writes and reads to the leader, and retries them across elections where that is safe.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc};

use super::Node;
use super::client::{CallError, Lane};
use super::pending::BatchOutcome;
use super::protocol::{Request, Response};
use crate::command::{Batch, Command};
use crate::error::StoreError;
use crate::proposal::{MAX_BATCH_BYTES, MAX_BATCH_COMMANDS, Proposal, REQUEST_TIMEOUT, Responder};

/// Commands that arrive while a batch is in flight form the next one. Only a batch that takes longer than this is
/// overtaken.
const SLOW_BATCH: Duration = Duration::from_millis(50);
const MAX_BATCHES: usize = 4;
/// A batch costs every member a sync and several messages. After one with this many commands, the next waits a moment
/// for more.
const BUSY_COMMANDS: usize = 8;
const BUSY_DELAY: Duration = Duration::from_millis(1);
/// Pause before a request is repeated, unless the leader changes first.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Groups the queued commands into batches.
pub(super) async fn propose_all(node: Arc<Node>, mut queue: mpsc::UnboundedReceiver<Proposal>) {
    let slots = Arc::new(Semaphore::new(MAX_BATCHES));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await
        && let Some(first) = queue.recv().await
    {
        let (mut bytes, mut proposals) = (first.responder.bytes(), vec![first]);
        while bytes < MAX_BATCH_BYTES
            && proposals.len() < MAX_BATCH_COMMANDS
            && let Ok(proposal) = queue.try_recv()
        {
            bytes += proposal.responder.bytes();
            proposals.push(proposal);
        }
        let (node, is_busy) = (Arc::clone(&node), proposals.len() >= BUSY_COMMANDS);
        let batch = tokio::spawn(async move {
            // Slightly later than the proposers' own timeouts.
            let _ = tokio::time::timeout(REQUEST_TIMEOUT + RETRY_DELAY, node.propose(proposals)).await;
            drop(slot);
        });
        let _ = tokio::time::timeout(SLOW_BATCH, batch).await;
        if is_busy && queue.len() < MAX_BATCH_COMMANDS {
            tokio::time::sleep(BUSY_DELAY).await;
        }
    }
}

impl Node {
    /// Proposes a batch until it is applied or its outcome is unknown.
    async fn propose(&self, mut proposals: Vec<Proposal>) {
        loop {
            let (term, leader) = self.leader().await;
            proposals.retain(|proposal| !proposal.responder.is_abandoned());
            if proposals.is_empty() {
                return;
            }
            let Some((sequence, mut outcome)) = self.pending.register(term) else {
                self.pause().await;
                continue;
            };
            let (commands, responders): (Vec<Command>, Vec<Responder>) =
                proposals.into_iter().map(|proposal| (proposal.command, proposal.responder)).unzip();
            let at_millis = self.clock.now().as_millisecond();
            let batch = Arc::new(Batch { origin: self.pending.origin, sequence, at_millis, commands });
            let sent = self.call(
                leader,
                Lane::Proposals,
                Request::Propose { from: self.identity.member, term, batch: Arc::clone(&batch) },
            );
            let outcome = tokio::select! {
                biased;
                outcome = &mut outcome => outcome.unwrap_or(BatchOutcome::Unknown),
                Ok(Response::Retry) | Err(CallError::NotSent(_)) = sent => BatchOutcome::Dropped,
            };
            match outcome {
                BatchOutcome::Applied(results) => {
                    return responders.into_iter().zip(results).for_each(|(responder, result)| responder.send(result));
                }
                BatchOutcome::Unknown => {
                    let error = || StoreError::Unknown("this server caught up from a snapshot".to_owned());
                    return responders.into_iter().for_each(|responder| responder.send(Err(error())));
                }
                BatchOutcome::Dropped => {}
            }
            let commands = Arc::unwrap_or_clone(batch).commands.into_iter();
            proposals = commands.zip(responders).map(|(command, responder)| Proposal { command, responder }).collect();
            if self.state.borrow().leader == Some((term, leader)) {
                self.pause().await;
            }
        }
    }

    /// Sends a request that may be repeated to the leader. Returns `None`, after a pause, if it must be.
    pub(super) async fn ask_leader(&self, lane: Lane, request: Request) -> Option<Response> {
        let (current, mut state) = (self.leader().await, self.state.subscribe());
        let response = tokio::select! {
            response = self.call(current.1, lane, request) => response.ok(),
            _ = state.wait_for(|state| state.leader != Some(current)) => return None,
        };
        if let Some(Response::Retry | Response::Failed(_)) | None = response {
            self.pause().await;
            return None;
        }
        response
    }

    /// Sends a request to a member, which may be this one.
    pub(super) async fn call(&self, member: u64, lane: Lane, request: Request) -> Result<Response, CallError> {
        if member == self.identity.member {
            return Ok(self.handle(request).await);
        }
        self.clients.get(member, lane).call(request).await
    }

    /// Waits until a leader is known, and returns its term and ID.
    async fn leader(&self) -> (u64, u64) {
        let mut state = self.state.subscribe();
        loop {
            if let Some(leader) = state.borrow_and_update().leader {
                return leader;
            }
            // The sender is a field of this node.
            let _ = state.changed().await;
        }
    }

    async fn pause(&self) {
        let _ = tokio::time::timeout(RETRY_DELAY, self.state.subscribe().changed()).await;
    }
}
