//! Mirror pods: API objects that represent this node's static pods to users and controllers.
//!
//! A deleted mirror pod is recreated without affecting the static pod. The pod workers update the mirror pods' status.
//!
//! Behaviour: pkg/kubelet/pod/mirror_client.go of Kubernetes v1.36.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, Pod};
use corten_api::meta::{ObjectMeta, OwnerReference};
use corten_base::Backoff;
use corten_client::{Api, Client, Informer, Key, Writes, error_message};
use kube::ResourceExt;
use kube::api::{DeleteParams, PostParams, Preconditions};
use tokio::sync::Notify;

use super::StaticPods;
use crate::api_pod::is_terminal;
use crate::lookup::Lookup;

/// Annotation with the UID of the mirrored static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// Delay before recreating a deleted mirror pod. `kubectl delete` polls for the pod by name, and would wait for the
/// replacement to be deleted if it saw it.
const RECREATE_DELAY: Duration = Duration::from_secs(1);

/// Returns the UID of the static pod that `pod` mirrors, if it is a mirror pod.
pub(crate) fn mirrored_uid(pod: &Pod) -> Option<&str> {
    pod.metadata.annotations.as_ref()?.get(MIRROR_ANNOTATION).map(String::as_str)
}

/// Reconciles the mirror pods of one node.
pub(crate) struct Mirrors {
    pub(crate) client: Client,
    pub(crate) static_pods: Arc<StaticPods>,
    /// Informer of the pods bound to this node.
    pub(crate) pods: Informer<Pod>,
    /// Informer of this node.
    pub(crate) nodes: Informer<Node>,
    pub(crate) lookup: Lookup,
}

/// API write needed to reconcile a mirror pod.
#[derive(Debug, PartialEq)]
enum Action {
    Delete(Arc<Pod>),
    Create(Arc<Pod>),
}

impl Mirrors {
    /// Reconciles until the future is dropped.
    pub(crate) async fn run(self) {
        if self.static_pods.is_disabled() {
            return std::future::pending().await;
        }
        let changed = Arc::new(Notify::new());
        let (notify, mut statics, mut views) =
            (Arc::clone(&changed), self.static_pods.changes(), self.lookup.changes());
        self.pods.synced().await;
        self.pods.on_change(move |before, after| {
            if before.or(after).is_some_and(|pod| mirrored_uid(pod).is_some()) {
                notify.notify_one();
            }
        });
        let mut backoff = Backoff::new(Duration::from_millis(100), 2, Duration::from_secs(20));
        loop {
            views.mark_unchanged();
            statics.mark_unchanged();
            let running = |uid: &str| self.lookup.pods().iter().any(|view| view.uid == uid && view.is_running());
            let mut failed = false;
            let static_pods = self.static_pods.list();
            for action in plan(&static_pods, &self.pods.find(|pod| mirrored_uid(pod).is_some()), running) {
                if let Err(error) = self.apply(&action).await {
                    failed = true;
                    let (what, pod) = match &action {
                        Action::Create(pod) => ("create", pod),
                        Action::Delete(pod) => ("delete", pod),
                    };
                    tracing::warn!(pod = %Key::from_object(&**pod), error, "cannot {what} a mirror pod; retrying");
                }
            }
            let retry = async {
                if failed {
                    tokio::time::sleep(backoff.next_delay()).await;
                } else {
                    backoff.reset();
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = changed.notified() => tokio::time::sleep(RECREATE_DELAY).await,
                Ok(()) = statics.changed() => {}
                Ok(()) = views.changed(), if !static_pods.is_empty() && !failed => {}
                () = retry => {}
            }
        }
    }

    async fn apply(&self, action: &Action) -> Result<(), String> {
        let (Action::Create(pod) | Action::Delete(pod)) = action;
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default());
        match action {
            Action::Create(pod) => {
                let node = self.nodes.list().pop().ok_or("the node is not registered yet")?;
                let created = api.create(&PostParams::default(), &build_mirror(pod, &node)).await;
                let mut writes = Writes::default();
                writes.record(&self.pods, &created.map_err(|error| error_message(&error))?);
                writes.wait_for_caches().await;
                Ok(())
            }
            Action::Delete(pod) => {
                let preconditions = Preconditions { uid: pod.uid(), resource_version: None };
                let options = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
                match api.delete(&pod.name_any(), &options.grace_period(0)).await {
                    // Already deleted or replaced.
                    Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => Ok(()),
                    result => result.map(drop).map_err(|error| error_message(&error)),
                }
            }
        }
    }
}

/// Computes the required actions. `is_running` returns whether the static pod with a given UID has running containers.
fn plan(static_pods: &[Arc<Pod>], mirrors: &[Arc<Pod>], is_running: impl Fn(&str) -> bool) -> Vec<Action> {
    let is_stale = |mirror: &Pod, uid: &str| {
        let has_static_pod = static_pods
            .iter()
            .any(|pod| pod.uid().as_deref() == Some(uid) && Key::from_object(&**pod) == Key::from_object(mirror));
        // A terminal mirror pod cannot return to Running, for example after a node shutdown.
        !has_static_pod || mirror.metadata.deletion_timestamp.is_some() || (is_terminal(mirror) && is_running(uid))
    };
    let stale = mirrors.iter().filter(|pod| mirrored_uid(pod).is_some_and(|uid| is_stale(pod, uid)));
    let missing = static_pods
        .iter()
        .filter(|pod| !mirrors.iter().any(|other| Key::from_object(&**other) == Key::from_object(&***pod)));
    stale.map(|pod| Action::Delete(Arc::clone(pod))).chain(missing.map(|pod| Action::Create(Arc::clone(pod)))).collect()
}

/// Builds the mirror of a static pod. The node owns it, so it is garbage-collected with the node.
fn build_mirror(pod: &Pod, node: &Node) -> Pod {
    let mut annotations = pod.metadata.annotations.clone().unwrap_or_default();
    annotations.insert(MIRROR_ANNOTATION.to_owned(), pod.uid().unwrap_or_default());
    let owner = OwnerReference { controller: Some(true), ..crate::node_info::owner_reference(node) };
    let metadata = ObjectMeta {
        uid: None,
        annotations: Some(annotations),
        owner_references: Some(vec![owner]),
        ..pod.metadata.clone()
    };
    Pod { metadata, spec: pod.spec.clone(), status: None }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing;

    fn static_pod(name: &str, uid: &str) -> Arc<Pod> {
        Arc::new(testing::pod(json!({"metadata": {"name": name, "namespace": "d", "uid": uid}})))
    }

    fn mirror(uid: &str, deleted: Option<&str>, phase: &str) -> Arc<Pod> {
        let metadata = json!({"name": "a", "namespace": "d", "uid": "api", "annotations": {MIRROR_ANNOTATION: uid},
            "deletionTimestamp": deleted});
        Arc::new(testing::pod(json!({"metadata": metadata, "status": {"phase": phase}})))
    }

    #[test]
    fn each_static_pod_has_one_current_mirror() {
        let deleted = Some("2026-01-01T00:00:00Z");
        for (what, uid, existing, runs, step) in [
            ("none yet", Some("1"), None, true, "create"),
            ("up to date", Some("1"), Some(mirror("1", None, "Running")), true, ""),
            ("of another version", Some("2"), Some(mirror("1", None, "Running")), true, "delete"),
            ("orphaned", None, Some(mirror("1", None, "Running")), false, "delete"),
            ("terminating", Some("1"), Some(mirror("1", deleted, "Running")), true, "delete"),
            ("terminal while the pod runs", Some("1"), Some(mirror("1", None, "Failed")), true, "delete"),
            ("both have ended", Some("1"), Some(mirror("1", None, "Failed")), false, ""),
        ] {
            let static_pods: Vec<_> = uid.map(|uid| static_pod("a", uid)).into_iter().collect();
            let existing: Vec<_> = existing.into_iter().collect();
            let name = |step: &Action| if matches!(step, Action::Create(_)) { "create" } else { "delete" };
            let planned: Vec<&str> = plan(&static_pods, &existing, |_| runs).iter().map(name).collect();
            assert_eq!(planned.join(" "), step, "{what}");
        }
    }
}
