//! Publishes the host's problems: in the log, at `/corten/v1/problems`, and as a node condition.
//!
//! The `Ready` condition is not affected. Clearing it would evict pods and remove endpoints that may still work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corten_api::api::core::v1::{Node, NodeCondition};
use corten_api::meta::Time;
use corten_base::{Clock, Timestamp, chain};
use corten_client::{Api, Informer};
use corten_join::Worker;
use corten_network::{AddressWatch, Network};
use corten_runtime::Engine;
use corten_store::Role;
use futures::future::OptionFuture;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::sync::{Notify, watch};

use super::{Problem, Severity};
use crate::settings::Settings;

/// Name of the document under `/corten/v1/`.
pub(crate) const PROBLEMS: &str = "problems";
/// Reason of the problem of a server whose store is unavailable.
pub(crate) const NO_QUORUM: &str = "NoQuorum";
const CONDITION: &str = "HostProblem";
const RETRY: Duration = Duration::from_secs(1);
/// Limits the rate of checks and writes when the node object changes often.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Monitor {
    settings: Arc<Settings>,
    network: Arc<Network>,
    engine: Option<Arc<Engine>>,
    nodes: Informer<Node>,
    worker: Option<Arc<Worker>>,
    /// A server's role in the store.
    store: Option<watch::Receiver<Role>>,
    node_deleted: AtomicBool,
    recheck: Notify,
    /// The problems in the node condition; `None` before the first write.
    published: watch::Sender<Option<Vec<Problem>>>,
}

impl Monitor {
    pub(crate) fn new(
        settings: Arc<Settings>,
        node: &corten_roles::Node,
        nodes: Informer<Node>,
        worker: Option<Arc<Worker>>,
        store: Option<watch::Receiver<Role>>,
    ) -> Arc<Self> {
        let (network, engine) = (Arc::clone(node.network()), node.engine().cloned());
        let (node_deleted, recheck, published) = Default::default();
        Arc::new(Self { settings, network, engine, nodes, worker, store, node_deleted, recheck, published })
    }

    /// Returns the current problems, and brings the node condition up to date.
    pub(crate) fn recheck(&self) -> Vec<Problem> {
        self.recheck.notify_one();
        self.check()
    }

    /// Waits until the node condition has been written.
    pub(crate) async fn published(&self) -> Vec<Problem> {
        let mut published = self.published.subscribe();
        published.wait_for(Option::is_some).await.ok().and_then(|problems| problems.clone()).unwrap_or_default()
    }

    /// Checks whenever the network, the connection or the node object changes; the latter includes the periodic status
    /// update.
    pub(crate) async fn run(self: Arc<Self>, client: kube::Client, mut addresses: AddressWatch) {
        let monitor = Arc::downgrade(&self);
        self.nodes.on_change(move |before, after| {
            if let (Some(monitor), Some(node)) = (monitor.upgrade(), after.or(before))
                && node.metadata.name.as_ref() == Some(&monitor.settings.node_name)
            {
                monitor.node_deleted.store(after.is_none(), Ordering::Relaxed);
                monitor.recheck.notify_one();
            }
        });
        let (api, mut network, mut logged) = (Api::<Node>::all(client), self.network.problems(), Vec::new());
        // Without the API server the network is never reconciled, and the reason must still be logged.
        let mut is_reconciled = false;
        loop {
            let connection_changed = OptionFuture::from(self.worker.as_deref().map(Worker::problems_changed));
            let problems = if is_reconciled { self.check() } else { self.membership_problems() };
            for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
                tracing::warn!(reason = problem.reason, remedy = problem.remedy, "{}", problem.message);
            }
            logged.clone_from(&problems);
            let is_connected = self.worker.as_ref().is_none_or(|worker| worker.disconnected().is_none());
            if let Some(node) = self.nodes.get("", &self.settings.node_name).filter(|_| is_reconciled && is_connected) {
                if let Err(error) = self.publish(&api, &node, problems).await {
                    tracing::warn!(error = chain(&error), "cannot update the {CONDITION} condition; retrying");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                tokio::time::sleep(MIN_INTERVAL).await;
            }
            tokio::select! {
                () = self.network.reconciled(), if !is_reconciled => is_reconciled = true,
                () = self.recheck.notified() => {}
                Ok(()) = network.changed() => {}
                () = addresses.changed() => {}
                Some(()) = connection_changed => {}
            }
        }
    }

    fn membership_problems(&self) -> Vec<Problem> {
        let Some(worker) = &self.worker else { return Vec::new() };
        let faults = worker.problems().into_iter();
        let faults = faults.map(|error| Problem::new(Severity::Error, error.reason, error.message, error.remedy));
        let deleted = self.node_deleted.load(Ordering::Relaxed).then(|| {
            let message = format!("node {} was deleted from the cluster", self.settings.node_name);
            let remedy = "restart corten to register it again, or run `corten reset` to delete it and its volumes";
            Problem::new(Severity::Error, "NodeDeleted", message, remedy)
        });
        faults.chain(deleted).collect()
    }

    fn check(&self) -> Vec<Problem> {
        let mut problems = self.membership_problems();
        if self.store.as_ref().is_some_and(|role| *role.borrow() == Role::Disconnected) {
            problems.push(no_quorum(self.settings.datastore.is_external()));
        }
        problems.extend(super::check(&self.settings));
        problems.extend(self.network.problems().borrow().iter().cloned().map(Problem::from));
        problems.extend(self.engine.as_ref().and_then(|engine| engine.self_test_failure()).map(|error| {
            let remedy = "remove the restriction behind this error, such as a sandboxed service, an enclosing container, \
                          a security module or an unsuitable --data-dir, and restart corten";
            Problem::new(Severity::Error, "ContainersCannotStart", format!("a test container failed: {error}"), remedy)
        }));
        problems.sort_by_key(|problem| problem.severity);
        problems
    }

    async fn publish(&self, api: &Api<Node>, node: &Node, problems: Vec<Problem>) -> Result<(), kube::Error> {
        if let Some(condition) = changed_condition(node, &problems, Clock::system().now()) {
            let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
            api.patch_status(&self.settings.node_name, &PatchParams::default(), &patch).await?;
        }
        self.published.send_replace(Some(problems));
        Ok(())
    }
}

fn no_quorum(is_external: bool) -> Problem {
    let (message, remedy) = match is_external {
        true => ("the external etcd is unreachable or has no quorum", "check it with `etcdctl endpoint health`"),
        false => (
            "this server has no quorum, because it cannot reach a majority of the servers; it keeps trying",
            "start the others, and open --peer-port between them (see `corten member list`); if their addresses have \
             changed, stop this one and run `corten join NEW-URL --server`; if they are lost, run `corten member recover`",
        ),
    };
    Problem::new(Severity::Error, NO_QUORUM, message, remedy)
}

/// The problems of a running cluster.
pub(crate) async fn fetch(client: &kube::Client) -> anyhow::Result<Vec<Problem>> {
    match client.request(http::Request::get(format!("/corten/v1/{PROBLEMS}")).body(Vec::new())?).await {
        // The process is still starting, or belongs to an earlier release.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
        response => Ok(response?),
    }
}

/// The condition to write, unless the node has it already.
fn changed_condition(node: &Node, problems: &[Problem], now: Timestamp) -> Option<NodeCondition> {
    let lines: Vec<String> =
        problems.iter().map(|problem| format!("{}: {}", problem.message, problem.remedy)).collect();
    let (status, reason, message) = match problems.first() {
        Some(first) => ("True", first.reason.clone(), lines.join("; ")),
        None => ("False", "HostChecksPassed".to_owned(), "the host passed all checks".to_owned()),
    };
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let current = conditions.find(|condition| condition.type_ == CONDITION && condition.status == status);
    current.is_none_or(|current| current.message.as_ref() != Some(&message)).then(|| NodeCondition {
        type_: CONDITION.to_owned(),
        status: status.to_owned(),
        reason: Some(reason),
        message: Some(message),
        last_heartbeat_time: Some(Time(now)),
        last_transition_time: current.and_then(|current| current.last_transition_time.clone()).or(Some(Time(now))),
    })
}
