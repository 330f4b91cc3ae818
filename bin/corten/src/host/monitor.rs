//! Publishes the host's problems: in the log, at `/corten/v1/problems`, and as a node condition.
//!
//! The `Ready` condition is not affected. Clearing it would evict pods and remove endpoints that may still work.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, NodeCondition};
use corten_api::meta::Time;
use corten_base::{Clock, Timestamp, chain};
use corten_client::{Api, Informer};
use corten_network::{AddressWatch, Network};
use corten_runtime::Engine;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::sync::{Notify, watch};

use super::{Problem, Severity};
use crate::settings::Settings;

const CONDITION: &str = "HostProblem";
const RETRY: Duration = Duration::from_secs(1);
/// Limits the rate of checks and writes when the node object changes often.
const MIN_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Monitor {
    settings: Arc<Settings>,
    network: Arc<Network>,
    engine: Option<Arc<Engine>>,
    recheck: Arc<Notify>,
    /// The problems in the node condition; `None` before the first write.
    published: watch::Sender<Option<Vec<Problem>>>,
}

impl Monitor {
    pub(crate) fn new(
        settings: Arc<Settings>,
        network: Arc<Network>,
        engine: Option<Arc<Engine>>,
        server: &corten_apiserver::Server,
    ) -> Arc<Self> {
        let monitor =
            Arc::new(Self { settings, network, engine, recheck: Arc::default(), published: watch::Sender::new(None) });
        let shared = Arc::clone(&monitor);
        server.add_document("problems", move |path| {
            shared.recheck.notify_one();
            path.is_empty().then(|| json!(shared.check()))
        });
        monitor
    }

    /// Waits until the node condition has been written.
    pub(crate) async fn published(&self) -> Vec<Problem> {
        let mut published = self.published.subscribe();
        published.wait_for(Option::is_some).await.ok().and_then(|problems| problems.clone()).unwrap_or_default()
    }

    /// Checks whenever the network or the node object changes; the latter includes the periodic status update.
    pub(crate) async fn run(self: Arc<Self>, client: kube::Client, nodes: Informer<Node>, mut addresses: AddressWatch) {
        let name = &self.settings.node_name;
        let (recheck, watched) = (Arc::clone(&self.recheck), name.clone());
        nodes.on_change(move |_, node| {
            if node.is_some_and(|node| node.metadata.name.as_ref() == Some(&watched)) {
                recheck.notify_one();
            }
        });
        let (api, mut network) = (Api::<Node>::all(client), self.network.problems());
        self.network.reconciled().await;
        loop {
            if let Some(node) = nodes.get("", name) {
                if let Err(error) = self.publish(&api, &node).await {
                    tracing::warn!(error = chain(&error), "cannot update the {CONDITION} condition; retrying");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                tokio::time::sleep(MIN_INTERVAL).await;
            }
            tokio::select! {
                () = self.recheck.notified() => {}
                Ok(()) = network.changed() => {}
                () = addresses.changed() => {}
            }
        }
    }

    fn check(&self) -> Vec<Problem> {
        let mut problems = super::check(&self.settings);
        problems.extend(self.network.problems().borrow().iter().cloned().map(Problem::from));
        problems.extend(self.engine.as_ref().and_then(|engine| engine.self_test_failure()).map(|error| {
            let remedy = "remove the restriction behind this error, such as a sandboxed service, an enclosing container, \
                          a security module or an unsuitable --data-dir, and restart corten";
            Problem::new(Severity::Error, "ContainersCannotStart", format!("a test container failed: {error}"), remedy)
        }));
        problems.sort_by_key(|problem| problem.severity);
        problems
    }

    async fn publish(&self, api: &Api<Node>, node: &Node) -> Result<(), kube::Error> {
        let problems = self.check();
        if let Some(condition) = changed_condition(node, &problems, Clock::system().now()) {
            let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
            api.patch_status(&self.settings.node_name, &PatchParams::default(), &patch).await?;
        }
        let known = self.published.send_replace(Some(problems.clone())).unwrap_or_default();
        for problem in problems.iter().filter(|problem| !known.contains(problem)) {
            tracing::warn!(reason = problem.reason, remedy = problem.remedy, "{}", problem.message);
        }
        Ok(())
    }
}

/// The problems of a running cluster.
pub(crate) async fn fetch(client: &kube::Client) -> anyhow::Result<Vec<Problem>> {
    match client.request(http::Request::get("/corten/v1/problems").body(Vec::new())?).await {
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
