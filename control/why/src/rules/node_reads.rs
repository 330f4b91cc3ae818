//! The reads that go to a node: logs and listening sockets. A pass of the rules makes a limited number of them.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};

use corten_api::well_known::HOLLOW_NODE_LABEL;

use super::{Context, NODE};
use crate::log::{Log, LogTail};
use crate::object::{Listeners, Object};
use crate::report::{Cause, Finding};

pub(super) const MAX_LOGS: usize = 100;
const MAX_SOCKET_LISTS: usize = 500;

#[derive(Default)]
pub(super) struct NodeReads {
    /// By the UID of the pod's owner and the summary of the finding, or by the pod and its ready container.
    logs: RefCell<HashMap<(String, String), Log>>,
    /// The UIDs of pods.
    sockets: RefCell<HashSet<String>>,
    lacks_logs: Cell<bool>,
    lacks_sockets: Cell<bool>,
}

impl NodeReads {
    /// Says what the limits have left unchecked.
    pub(super) fn incomplete(&self) -> Option<String> {
        let checked = match () {
            () if self.lacks_sockets.get() => format!("the ports of only {MAX_SOCKET_LISTS} pods"),
            () if self.lacks_logs.get() => format!("only {MAX_LOGS} logs"),
            () => return None,
        };
        Some(format!("{checked} were checked; examine one namespace or object"))
    }
}

impl<'a> Context<'a> {
    /// Returns the log of a pod's finding. The first replica that has the finding stands for the others.
    pub(super) fn failure_log(&self, pod: &Object, finding: &Finding) -> Option<&'a LogTail> {
        let log = finding.log.clone()?;
        let is_ready = matches!(finding.cause, Cause::ConnectionFailed | Cause::AccessDenied | Cause::ErrorsLogged);
        let key = match is_ready {
            true => (pod.uid.clone(), log.container.clone()),
            false => (pod.replica_key().to_owned(), finding.summary.clone()),
        };
        let mut logs = self.node_reads.logs.borrow_mut();
        if logs.len() == MAX_LOGS && !logs.contains_key(&key) {
            self.node_reads.lacks_logs.set(self.is_targeted);
            self.misses.set(self.misses.get() + usize::from(self.is_targeted));
            return None;
        }
        self.log(logs.entry(key).or_insert(log).clone())
    }

    /// Returns the listening sockets of a pod. Without them, the diagnosis is partial.
    pub(super) fn listeners(&self, pod: &Object, protocol: &str) -> Option<Listeners<'a>> {
        // A simulated node has no server to ask.
        let node = self.is_listed(NODE).then(|| self.get(NODE, "", &pod.pod.node).found()).flatten();
        let is_hollow = node.is_some_and(|node| node.labels.contains_key(HOLLOW_NODE_LABEL));
        let mut known = self.node_reads.sockets.borrow_mut();
        let listeners = if is_hollow {
            None
        } else if known.len() == MAX_SOCKET_LISTS && !known.contains(&pod.uid) {
            self.node_reads.lacks_sockets.set(true);
            None
        } else {
            known.insert(pod.uid.clone());
            self.sockets(pod).and_then(|sockets| sockets.of(protocol))
        };
        self.misses.set(self.misses.get() + usize::from(listeners.is_none()));
        listeners
    }
}
