//! Pod status writer: writes the latest status to the API server, and finally deletes the pod.

use std::time::Duration;

use corten_api::api::core::v1::{Pod, PodStatus};
use corten_base::{Backoff, chain};
use corten_client::Api;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::Instrument;

use super::status::TRANSIENT_CONDITIONS;

/// Writes one pod's status from a separate task, so that a slow API server does not block the worker.
pub(crate) struct StatusWriter {
    uid: String,
    desired: watch::Sender<Option<Desired>>,
    seen: watch::Sender<ServerStatus>,
    task: JoinHandle<()>,
}

#[derive(Clone, PartialEq)]
struct Desired {
    status: PodStatus,
    /// Delete the pod after writing the status.
    delete: bool,
}

/// The status at the API server and its resource version.
#[derive(Clone, Default)]
struct ServerStatus {
    version: u64,
    status: PodStatus,
    /// The phase at the API server, which may differ from the one last written.
    phase: Option<String>,
}

impl ServerStatus {
    fn from_pod(pod: &Pod) -> Self {
        let version = pod.metadata.resource_version.as_deref().and_then(|version| version.parse().ok()).unwrap_or(0);
        let status = pod.status.clone().unwrap_or_default();
        Self { version, phase: status.phase.clone(), status }
    }

    /// Returns the state after writing `status`. `pod` is the response; `None` if the write was rejected.
    fn after_write(&self, status: &PodStatus, pod: Option<&Pod>) -> Self {
        let now = pod.map_or_else(|| self.clone(), Self::from_pod);
        Self { status: status.clone(), ..now }
    }
}

impl StatusWriter {
    pub(crate) fn new(client: Client, pod: &Pod) -> Self {
        let (desired, receiver) = watch::channel(None);
        let api = Api::namespaced(client, &pod.namespace().unwrap_or_default());
        let (seen, server) = watch::channel(ServerStatus::from_pod(pod));
        let uid = pod.uid().unwrap_or_default();
        let target = Target { api, name: pod.name_any(), uid: uid.clone() };
        Self { uid, desired, seen, task: tokio::spawn(run(target, server, receiver).in_current_span()) }
    }

    /// Whether it writes for this pod.
    pub(crate) fn is_for(&self, pod: &Pod) -> bool {
        pod.metadata.uid.as_ref() == Some(&self.uid)
    }

    /// Records the pod as seen at the API server, so that status changes by other writers are corrected.
    pub(crate) fn observe(&self, pod: &Pod) {
        self.seen.send_replace(ServerStatus::from_pod(pod));
    }

    /// Queues this status, replacing any unwritten one.
    pub(crate) fn set_status(&self, status: PodStatus) {
        let desired = Some(Desired { status, delete: false });
        self.desired.send_if_modified(|old| std::mem::replace(old, desired.clone()) != desired);
    }

    /// Writes this status, deletes the pod, and returns once it is deleted.
    pub(crate) async fn finish(mut self, status: PodStatus) {
        self.desired.send_replace(Some(Desired { status, delete: true }));
        let _ = (&mut self.task).await;
    }
}

impl Drop for StatusWriter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A pod at the API server.
struct Target {
    api: Api<Pod>,
    name: String,
    uid: String,
}

async fn run(target: Target, mut seen: watch::Receiver<ServerStatus>, mut desired: watch::Receiver<Option<Desired>>) {
    let mut backoff = Backoff::new(Duration::from_millis(20), 2, Duration::from_secs(10));
    let mut written = seen.borrow_and_update().clone();
    loop {
        let now_desired = desired.borrow_and_update().clone();
        if seen.borrow_and_update().version > written.version {
            written = seen.borrow().clone();
        }
        let Some(Desired { status, delete }) = now_desired else {
            if desired.changed().await.is_err() {
                return;
            }
            continue;
        };
        // Boxed, so that an idle pod does not keep the memory of the requests.
        let result = Box::pin(target.write(&status, &mut written, delete)).await;
        drop(status);
        match result {
            Ok(()) if delete => return,
            Ok(()) => {
                backoff.reset();
                tokio::select! {
                    changed = desired.changed() => if changed.is_err() { return },
                    changed = seen.changed() => if changed.is_err() { return },
                }
            }
            Err(error) => {
                // The pod was deleted or replaced by one of the same name.
                if Box::pin(target.is_deleted(&error)).await {
                    return;
                }
                let delay = backoff.next_delay();
                tracing::warn!(pod = target.name, error = chain(&error), ?delay, "cannot update pod status");
                tokio::time::sleep(delay).await;
            }
        }
    }
}

impl Target {
    async fn is_deleted(&self, error: &kube::Error) -> bool {
        match error {
            kube::Error::Api(response) if response.code == 404 => true,
            // A conflict with another writer, unless the name now belongs to another pod. A pod that the node may
            // neither write nor read is not on this node.
            kube::Error::Api(response) if [403, 409].contains(&response.code) => {
                match self.api.get_opt(&self.name).await {
                    Ok(pod) => pod.is_none_or(|pod| pod.uid().as_deref() != Some(&*self.uid)),
                    Err(kube::Error::Api(response)) => response.code == 403,
                    Err(_) => false,
                }
            }
            _ => false,
        }
    }

    async fn write(&self, status: &PodStatus, written: &mut ServerStatus, delete: bool) -> Result<(), kube::Error> {
        if *status != written.status {
            let patch = Patch::Strategic(patch(&self.uid, status, written));
            let pod = match self.api.patch_status(&self.name, &PatchParams::default(), &patch).await {
                Ok(pod) => {
                    tracing::debug!(phase = status.phase, "updated pod status");
                    Some(pod)
                }
                // Retrying would fail again; the next status may be valid.
                Err(kube::Error::Api(response)) if response.code == 422 => {
                    tracing::error!(pod = self.name, why = response.message, "pod status rejected as invalid");
                    None
                }
                Err(error) => return Err(error),
            };
            *written = written.after_write(status, pod.as_ref());
        }
        if delete {
            let preconditions = Preconditions { uid: Some(self.uid.clone()), resource_version: None };
            let options =
                DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() }.grace_period(0);
            self.api.delete(&self.name, &options).await?;
        }
        Ok(())
    }
}

/// Builds the status patch. Conditions are merged by type, which preserves those of other writers; IP lists are
/// replaced. `server` is the status at the API server.
fn patch(uid: &str, status: &PodStatus, server: &ServerStatus) -> Value {
    let mut body = json!({"metadata": {"uid": uid}, "status": status});
    for list in ["podIPs", "hostIPs"] {
        if let Some(items) = body["status"].get_mut(list).and_then(Value::as_array_mut) {
            items.insert(0, json!({"$patch": "replace"}));
        }
    }
    // Another writer may have set a terminal phase, which is final.
    let is_terminal = matches!(server.phase.as_deref(), Some("Succeeded" | "Failed"));
    if let Some(fields) = body["status"].as_object_mut().filter(|_| is_terminal || status.phase == server.phase) {
        fields.shift_remove("phase");
    }
    // Only for conditions: the pod's own `reason` may record an eviction that this status does not reflect yet.
    let unset = |part: &mut Value| {
        for field in ["reason", "message"] {
            if part.get(field).is_none() {
                part[field] = Value::Null;
            }
        }
    };
    let conditions = body["status"].get_mut("conditions").and_then(Value::as_array_mut);
    if let Some(conditions) = conditions {
        conditions.iter_mut().for_each(unset);
        let has =
            |status: &PodStatus, type_| status.conditions.iter().flatten().any(|condition| condition.type_ == type_);
        for type_ in
            TRANSIENT_CONDITIONS.into_iter().filter(|type_| has(&server.status, *type_) && !has(status, *type_))
        {
            conditions.push(json!({"$patch": "delete", "type": type_}));
        }
    }
    body
}

#[cfg(test)]
mod tests {
    use corten_api::api::core::v1::PodCondition;

    use super::*;

    #[test]
    fn stale_fields_and_conditions_are_removed() {
        let ready = PodCondition { type_: "Ready".to_owned(), status: "True".to_owned(), ..PodCondition::default() };
        let status = PodStatus { conditions: Some(vec![ready]), ..PodStatus::default() };
        let condition = json!({"type": "Ready", "status": "True", "reason": null, "message": null});
        let expected = json!({"conditions": [condition]});
        let server = ServerStatus::default();
        assert_eq!(patch("u", &status, &server), json!({"metadata": {"uid": "u"}, "status": expected}));
        let passed = PodCondition {
            type_: TRANSIENT_CONDITIONS[0].to_owned(),
            status: "True".to_owned(),
            ..PodCondition::default()
        };
        let server = PodStatus { conditions: Some(vec![passed]), ..PodStatus::default() };
        let server = ServerStatus { status: server, ..ServerStatus::default() };
        let removed = json!({"$patch": "delete", "type": "PodResizePending"});
        assert_eq!(patch("u", &status, &server)["status"]["conditions"][1], removed);
    }

    #[test]
    fn a_terminal_phase_is_never_overwritten() {
        let with_phase = |phase: &str| PodStatus { phase: Some(phase.to_owned()), ..PodStatus::default() };
        let at = |phase: &str| ServerStatus::from_pod(&Pod { status: Some(with_phase(phase)), ..Pod::default() });
        let sent = |server: &ServerStatus| patch("u", &with_phase("Running"), server)["status"]["phase"].clone();
        let seen = ["Pending", "Running", "Failed"].map(|phase| sent(&at(phase)));
        assert_eq!(seen, [json!("Running"), Value::Null, Value::Null]);
        let ended = Pod { status: Some(with_phase("Failed")), ..Pod::default() };
        let written = at("Pending").after_write(&with_phase("Running"), Some(&ended));
        let last = patch("u", &with_phase("Succeeded"), &written);
        assert_eq!(last["status"]["phase"], Value::Null, "another writer set a terminal phase first");
        assert_eq!(last["status"].get("reason"), None, "its reason is preserved");
        let refused = at("Pending").after_write(&with_phase("Running"), None);
        assert_eq!(sent(&refused), "Running", "the phase was never written");
    }
}
