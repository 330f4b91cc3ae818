//! Detects the exit of containers and sandboxes.
//!
//! Main processes are watched through pidfds, as runtimes do themselves. This needs no polling and no runtime event
//! support, and no exit is missed while the runtime is down. Without a process to watch, as with VM-based runtimes, the
//! status is polled every second. External removal also counts as an exit.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use corten_agent::ports::{Exit, RuntimeEvent};
use corten_base::Clock;
use corten_grpc::cri::{PodSandboxState, PodSandboxStatusRequest};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::client::{Client, call_optional};
use crate::container::exit_of;
use crate::containers;
use crate::process::Process;

/// Initial and maximum poll interval. The runtime notices an exit at about the same time as the agent.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Exit code reported when the real one is unknown: most likely SIGKILL.
const KILLED: i32 = 137;

/// Watches containers and sandboxes until they exit. Clones share their state.
#[derive(Clone)]
pub(crate) struct Watcher {
    client: Client,
    clock: Clock,
    events: mpsc::UnboundedSender<RuntimeEvent>,
    /// IDs being watched.
    watched: Arc<Mutex<HashSet<String>>>,
}

/// Type of a watched object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Container,
    /// The pod sandbox (pause container).
    Sandbox,
}

impl Watcher {
    pub(crate) fn new(client: Client, clock: Clock, events: mpsc::UnboundedSender<RuntimeEvent>) -> Self {
        Self { client, clock, events, watched: Arc::default() }
    }

    /// Returns whether an ID is still being watched.
    pub(crate) fn is_watching(&self, id: &str) -> bool {
        self.watched.lock().contains(id)
    }

    /// Stops watching an ID without sending an event. Call before removing the object.
    pub(crate) fn unwatch(&self, id: &str) {
        self.watched.lock().remove(id);
    }

    /// Sends one event when the object exits, or immediately if it already has. `pid` is its main process.
    pub(crate) fn watch(&self, kind: Kind, pod_uid: &str, id: &str, pid: Option<i32>) {
        if !self.watched.lock().insert(id.to_owned()) {
            return;
        }
        let (watcher, pod_uid, id) = (self.clone(), pod_uid.to_owned(), id.to_owned());
        tokio::spawn(async move {
            let mut process = pid.and_then(|pid| Process::find(pid, &id));
            let mut pause = MIN_POLL_INTERVAL;
            while watcher.is_watching(&id) {
                if let Some(event) = watcher.exit_event(kind, &pod_uid, &id).await {
                    if watcher.watched.lock().remove(&id) {
                        let _ = watcher.events.send(event);
                    }
                    return;
                }
                if let Some(process) = process.take() {
                    let _ = process.wait().await;
                } else {
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(MAX_POLL_INTERVAL);
                }
            }
        });
    }

    /// Returns the exit event if the object has exited. Returns `None` while the runtime is down, because the container
    /// may still be running.
    async fn exit_event(&self, kind: Kind, pod_uid: &str, id: &str) -> Option<RuntimeEvent> {
        let pod_uid = pod_uid.to_owned();
        match kind {
            Kind::Container => {
                let exit = match containers::status(&self.client, id, false).await.ok()? {
                    Some(response) => exit_of(&response.status?)?,
                    None => Exit { code: KILLED, signal: 0, oom_killed: false, at: self.clock.now() },
                };
                Some(RuntimeEvent::Exited { pod_uid, id: id.to_owned(), exit })
            }
            Kind::Sandbox => {
                let request = PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: false };
                let response =
                    call_optional("RuntimeError", self.client.runtime().pod_sandbox_status(request)).await.ok()?;
                let ready = match response {
                    Some(response) => response.status?.state() == PodSandboxState::SandboxReady,
                    None => false,
                };
                (!ready).then_some(RuntimeEvent::PodLost { pod_uid })
            }
        }
    }
}
