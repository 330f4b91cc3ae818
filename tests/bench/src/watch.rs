//! Times pod and node events as a client observes them through a watch.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use corten_api::api::core::v1::{Node, Pod};
use futures::{Stream, StreamExt};
use kube::api::{DeleteParams, ListParams, PostParams, WatchEvent, WatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

type Events = std::pin::Pin<Box<dyn Stream<Item = kube::Result<WatchEvent<Pod>>> + Send>>;

/// The pods of the default namespace and a watch on them.
pub(super) struct Pods {
    api: Api<Pod>,
    events: Events,
    /// `terminationGracePeriodSeconds` of the created pods.
    grace: u32,
}

/// Returns a pod that serves HTTP and exits immediately on SIGTERM.
pub(super) fn serving_pod(name: &str, grace: u32) -> Value {
    json!({"metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": grace,
        "containers": [{
            "name": "c", "image": "localhost/testbox:v1", "args": ["serve"],
            "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}},
            // Exit immediately on SIGTERM.
            "env": [{"name": "DRAIN_SECONDS", "value": "0"}],
        }],
    }})
}

fn is_ready(conditions: Option<impl IntoIterator<Item = (String, String)>>) -> bool {
    conditions.into_iter().flatten().any(|(kind, status)| kind == "Ready" && status == "True")
}

fn is_pod_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.clone());
    is_ready(conditions.map(|all| all.into_iter().map(|condition| (condition.type_, condition.status))))
}

/// Waits until the node is Ready.
pub(super) async fn node_ready(client: &Client) -> Result<()> {
    let ready = |node: &Node| {
        let conditions = node.status.as_ref().and_then(|status| status.conditions.clone());
        is_ready(conditions.map(|all| all.into_iter().map(|condition| (condition.type_, condition.status))))
    };
    let api: Api<Node> = Api::all(client.clone());
    let mut events = api.watch(&WatchParams::default(), "0").await?.boxed();
    let wait = async {
        while let Some(event) = events.next().await {
            if let WatchEvent::Added(node) | WatchEvent::Modified(node) = event?
                && ready(&node)
            {
                return Ok(());
            }
        }
        bail!("the watch ended")
    };
    tokio::time::timeout(TIMEOUT, wait).await.context("timed out waiting for the node to be Ready")?
}

impl Pods {
    pub(super) async fn new(client: &Client, grace: u32) -> Result<Self> {
        let api: Api<Pod> = Api::default_namespaced(client.clone());
        let version = api.list(&ListParams::default()).await?.metadata.resource_version.unwrap_or_default();
        let events = api.watch(&WatchParams::default(), &version).await?.boxed();
        Ok(Self { api, events, grace })
    }

    /// Creates a pod, retrying while the namespace does not yet admit pods.
    pub(super) async fn create(&self, name: &str) -> Result<()> {
        let pod: Pod = serde_json::from_value(serving_pod(name, self.grace))?;
        let start = Instant::now();
        loop {
            match self.api.create(&PostParams::default(), &pod).await {
                Ok(_) => return Ok(()),
                Err(kube::Error::Api(status)) if status.code == 403 && start.elapsed() < TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits until the named pods are Ready and returns when each became so. Other pods are ignored.
    pub(super) async fn ready(&mut self, names: &[String]) -> Result<HashMap<String, Instant>> {
        let mut waiting = PendingEvents::new(names);
        let wait = async {
            while !waiting.is_done() {
                match self.events.next().await.context("the watch ended")?? {
                    WatchEvent::Added(pod) | WatchEvent::Modified(pod) if is_pod_ready(&pod) => {
                        waiting.record(&pod.name_any());
                    }
                    WatchEvent::Deleted(pod) if waiting.pending.contains(&pod.name_any()) => {
                        bail!("pod {} was deleted before it became Ready", pod.name_any());
                    }
                    _ => {}
                }
            }
            Ok::<_, anyhow::Error>(())
        };
        let result = tokio::time::timeout(TIMEOUT, wait).await;
        result.with_context(|| format!("timed out waiting for pods to be Ready: {:?}", waiting.pending))??;
        Ok(waiting.seen)
    }

    /// Waits until `count` pods with this name prefix have become Ready.
    pub(super) async fn ready_with_prefix(&mut self, prefix: &str, count: usize) -> Result<()> {
        let mut seen = BTreeSet::new();
        while seen.len() < count {
            let pod = self.next(|pod| pod.name_any().starts_with(prefix) && is_pod_ready(pod)).await?;
            seen.insert(pod.name_any());
        }
        Ok(())
    }

    /// Waits until a pod reaches this phase and returns the time.
    pub(super) async fn phase(&mut self, name: &str, phase: &str) -> Result<Instant> {
        let is_in_phase = |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some(phase));
        self.next(|pod| pod.name_any() == name && is_in_phase(pod)).await?;
        Ok(Instant::now())
    }

    /// Returns the next added or modified pod that matches the predicate.
    async fn next(&mut self, predicate: impl Fn(&Pod) -> bool) -> Result<Pod> {
        let wait = async {
            loop {
                match self.events.next().await.context("the watch ended")?? {
                    WatchEvent::Added(pod) | WatchEvent::Modified(pod) if predicate(&pod) => return Ok(pod),
                    _ => {}
                }
            }
        };
        tokio::time::timeout(TIMEOUT, wait).await.context("timed out waiting for a matching pod event")?
    }

    /// Deletes a pod and waits until it is gone.
    pub(super) async fn delete(&mut self, name: &str) -> Result<()> {
        self.delete_all(&[name.to_owned()]).await
    }

    /// Deletes all pods except `keep` and waits until they are gone.
    pub(super) async fn clear(&mut self, keep: &str) -> Result<()> {
        let all = self.api.list(&ListParams::default()).await?;
        let names: Vec<String> = all.iter().map(ResourceExt::name_any).filter(|name| name != keep).collect();
        self.delete_all(&names).await
    }

    async fn delete_all(&mut self, names: &[String]) -> Result<()> {
        let mut waiting = PendingEvents::new(names);
        for name in names {
            match self.api.delete(name, &DeleteParams::default()).await {
                // Already deleted by its owner; the watch still delivers the event.
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                result => drop(result?),
            }
        }
        let wait = async {
            while !waiting.is_done() {
                if let WatchEvent::Deleted(pod) = self.events.next().await.context("the watch ended")?? {
                    waiting.record(&pod.name_any());
                }
            }
            Ok::<_, anyhow::Error>(())
        };
        let result = tokio::time::timeout(TIMEOUT, wait).await;
        result.with_context(|| format!("timed out waiting for pods to be deleted: {:?}", waiting.pending))?
    }
}

/// Tracks which pods an event is still pending for, and when it was seen for the others.
struct PendingEvents {
    pending: BTreeSet<String>,
    seen: HashMap<String, Instant>,
}

impl PendingEvents {
    fn new(names: &[String]) -> Self {
        Self { pending: names.iter().cloned().collect(), seen: HashMap::new() }
    }

    fn record(&mut self, name: &str) {
        if self.pending.remove(name) {
            self.seen.insert(name.to_owned(), Instant::now());
        }
    }

    fn is_done(&self) -> bool {
        self.pending.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_other_pods_are_ignored() {
        let mut waiting = PendingEvents::new(&["a".to_owned(), "b".to_owned()]);
        ["other", "a", "a", "another"].iter().for_each(|name| waiting.record(name));
        assert!(!waiting.is_done());
        waiting.record("b");
        assert!(waiting.is_done());
        assert_eq!(waiting.seen.len(), 2);
    }
}
