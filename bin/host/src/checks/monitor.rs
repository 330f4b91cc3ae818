//! Publishes the host's problems: in the log, at `/corten/v1/problems`, and as a node condition.
//!
//! The `Ready` condition is not affected. Clearing it would evict pods and remove endpoints that may still work. A node
//! that is cut off from other pods has the condition `NetworkUnavailable`, whose taint keeps only new pods away.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corten_admin_api::problem::{ANNOTATION, CONDITION, Problem, Severity};
use corten_api::api::core::v1::{Node, NodeCondition};
use corten_api::meta::Time;
use corten_api::node_network::{SITE_LABEL, site};
use corten_base::{Clock, Timestamp, chain};
use corten_client::{Api, Informer};
use corten_config::LiveConfig;
use corten_config::Settings;
use corten_health::Health;
use corten_join::Worker;
use corten_network::{AddressWatch, Network};
use corten_runtime::Engine;
use futures::future::OptionFuture;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::{Notify, watch};

const NETWORK_UNAVAILABLE: &str = "NetworkUnavailable";
const CUT_OFF: &str = "PeerUnreachable";
const RETRY: Duration = Duration::from_secs(1);
/// Limits the rate of checks and writes when the node object changes often.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Monitor {
    config: LiveConfig,
    network: Arc<Network>,
    engine: Option<Arc<Engine>>,
    pub(crate) nodes: Informer<Node>,
    worker: Option<Arc<Worker>>,
    server: Option<Arc<Health>>,
    node_deleted: AtomicBool,
    release: Mutex<Option<Problem>>,
    recheck: Notify,
    /// Whether the node condition has been written.
    published: watch::Sender<bool>,
}

impl Monitor {
    pub(crate) fn new(
        config: LiveConfig,
        node: &corten_roles::Node,
        nodes: Informer<Node>,
        worker: Option<Arc<Worker>>,
        server: Option<Arc<Health>>,
    ) -> Arc<Self> {
        let (network, engine) = (Arc::clone(node.network()), node.engine().cloned());
        let (node_deleted, release, recheck, published) = Default::default();
        Arc::new(Self { config, network, engine, nodes, worker, server, node_deleted, release, recheck, published })
    }

    fn settings(&self) -> &Settings {
        &self.config.started().settings
    }

    /// Returns the current problems, and brings the node condition up to date.
    pub(crate) fn recheck(&self) -> Vec<Problem> {
        self.recheck.notify_one();
        self.check()
    }

    /// Sets or clears the problem of the release that the node runs.
    pub(crate) fn report_release(&self, problem: Option<Problem>) {
        if std::mem::replace(&mut *self.release.lock(), problem.clone()) != problem {
            self.recheck.notify_one();
        }
    }

    /// Waits until the node condition has been written.
    pub(crate) async fn published(&self) {
        let _ = self.published.subscribe().wait_for(|is_published| *is_published).await;
    }

    /// Checks whenever the network, the connection, the role or the node object changes; the latter includes the periodic status
    /// update.
    pub(crate) async fn run(self: Arc<Self>, client: kube::Client, mut addresses: AddressWatch) {
        let monitor = Arc::downgrade(&self);
        self.nodes.on_change(move |before, after| {
            if let (Some(monitor), Some(node)) = (monitor.upgrade(), after.or(before))
                && node.metadata.name.as_ref() == Some(&monitor.settings().node.name)
            {
                monitor.node_deleted.store(after.is_none(), Ordering::Relaxed);
                monitor.recheck.notify_one();
            }
        });
        let (api, mut network, mut logged) = (Api::<Node>::all(client), self.network.problems(), Vec::new());
        let mut cut_off = self.network.cut_off_from();
        let mut options = self.config.problems();
        let (mut role, mut own) = self.server.as_deref().map(Health::subscribe).unzip();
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
            if let Some(node) = self.nodes.get("", &self.settings().node.name).filter(|_| is_reconciled && is_connected)
            {
                if let Err(error) = self.publish(&api, &node, &problems).await {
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
                Ok(()) = cut_off.changed() => {}
                Ok(()) = options.changed() => {}
                () = addresses.changed() => {}
                Some(()) = connection_changed => {}
                Some(Ok(())) = OptionFuture::from(role.as_mut().map(watch::Receiver::changed)) => {}
                Some(Ok(())) = OptionFuture::from(own.as_mut().map(watch::Receiver::changed)) => {}
            }
        }
    }

    fn membership_problems(&self) -> Vec<Problem> {
        let Some(worker) = &self.worker else { return Vec::new() };
        let faults = worker.problems().into_iter();
        let faults = faults.map(|error| Problem::new(Severity::Error, error.reason, error.message, error.remedy));
        let deleted = self.node_deleted.load(Ordering::Relaxed).then(|| {
            let message = format!("node {} was deleted from the cluster", self.settings().node.name);
            let remedy = "restart corten to register it again, or run `corten reset` to delete it and its volumes";
            Problem::new(Severity::Error, "NodeDeleted", message, remedy)
        });
        faults.chain(deleted).chain(self.site_problem()).collect()
    }

    /// Reports options that came too late, because they apply only when the Node is created.
    fn registration_problem(&self) -> Option<Problem> {
        let name = &self.settings().node.name;
        let mut missing = self.config.started().options.registration().missing_from(&*self.nodes.get("", name)?);
        // It has a problem of its own.
        missing.labels.remove(SITE_LABEL);
        let commands = Some(missing.commands(name)).filter(|commands| !commands.is_empty())?;
        let message = format!("node {name} existed before its options for labels, taints or a cloud provider were set");
        let remedy = format!("run `{}`, or remove those options", commands.join("; "));
        Some(Problem::new(Severity::Warning, "NodeOptionsNotApplied", message, remedy))
    }

    fn site_problem(&self) -> Option<Problem> {
        let given = self.config.started().options.node_site.as_deref()?;
        let name = &self.settings().node.name;
        let node = self.nodes.get("", name).filter(|node| site(node) != given)?;
        let message = format!("node {name} is at the site {:?}, so --node-site {given:?} has no effect", site(&node));
        let remedy = format!(
            "run `kubectl label --overwrite node {name} {SITE_LABEL}={given}`, or start corten with --node-site={}",
            site(&node)
        );
        Some(Problem::new(Severity::Warning, "NodeSiteDiffers", message, remedy))
    }

    fn check(&self) -> Vec<Problem> {
        let mut problems = self.membership_problems();
        problems.extend(self.server.iter().flat_map(|health| health.problems()));
        problems.extend(self.config.problems().borrow().iter().cloned());
        problems.extend(self.registration_problem());
        problems.extend(self.release.lock().clone());
        problems.extend(super::check(self.settings()));
        problems.extend(self.network.problems().borrow().iter().cloned().map(super::network_problem));
        problems.extend(self.engine.as_ref().and_then(|engine| engine.self_test_failure()).map(|error| {
            let remedy = "remove the restriction behind this error, such as a sandboxed service, an enclosing container, \
                          a security module or an unsuitable --data-dir, and restart corten";
            Problem::new(Severity::Error, "ContainersCannotStart", format!("a test container failed: {error}"), remedy)
        }));
        problems.sort_by_key(|problem| problem.severity);
        problems
    }

    async fn publish(&self, api: &Api<Node>, node: &Node, problems: &[Problem]) -> Result<(), kube::Error> {
        let conditions =
            changed_conditions(node, problems, &self.network.cut_off_from().borrow(), Clock::system().now());
        if !conditions.is_empty() {
            let mut patch = json!({"status": {"conditions": conditions}});
            let listed = (!problems.is_empty()).then(|| json!(problems).to_string());
            if listed.as_ref() != node.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION)) {
                patch["metadata"] = json!({"annotations": {ANNOTATION: listed}});
            }
            let patch = Patch::Strategic(patch);
            api.patch_status(&self.settings().node.name, &PatchParams::default(), &patch).await?;
        }
        self.published.send_replace(true);
        Ok(())
    }
}

/// The conditions to write. `cut_off_from` names the peers for whose sake the node gets no new pods.
fn changed_conditions(
    node: &Node,
    problems: &[Problem],
    cut_off_from: &[String],
    now: Timestamp,
) -> Vec<NodeCondition> {
    let host = match problems.first() {
        Some(first) => ("True", first.reason.as_str(), Problem::condition_message(problems)),
        None => ("False", "HostChecksPassed", "the host passed all checks".to_owned()),
    };
    let network = if cut_off_from.is_empty() {
        // A cloud controller may own the condition.
        let is_ours = condition(node, NETWORK_UNAVAILABLE).is_some_and(|it| it.reason.as_deref() == Some(CUT_OFF));
        is_ours.then(|| ("False", "NotCutOff", "the node is no longer cut off from a running node".to_owned()))
    } else {
        Some(("True", CUT_OFF, format!("pods cannot reach those of these running nodes: {}", cut_off_from.join(", "))))
    };
    let network = network.and_then(|wanted| changed_condition(node, NETWORK_UNAVAILABLE, wanted, now));
    changed_condition(node, CONDITION, host, now).into_iter().chain(network).collect()
}

fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

/// The condition to write, unless the node has it already.
fn changed_condition(
    node: &Node,
    kind: &str,
    (status, reason, message): (&str, &str, String),
    now: Timestamp,
) -> Option<NodeCondition> {
    let current = condition(node, kind).filter(|condition| condition.status == status);
    current.is_none_or(|current| current.message.as_ref() != Some(&message)).then(|| NodeCondition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_heartbeat_time: Some(Time(now)),
        last_transition_time: current.and_then(|current| current.last_transition_time.clone()).or(Some(Time(now))),
    })
}
