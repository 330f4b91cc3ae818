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

use super::status::PASSING;

/// Writes one pod's status from a separate task, so that a slow API server does not block the worker.
pub(crate) struct Writer {
    uid: String,
    wanted: watch::Sender<Option<Wanted>>,
    seen: watch::Sender<Known>,
    task: JoinHandle<()>,
}

#[derive(Clone, PartialEq)]
struct Wanted {
    status: PodStatus,
    /// Delete the pod after writing the status.
    delete: bool,
}

/// The status at the API server and its resource version.
#[derive(Clone, Default)]
struct Known {
    version: u64,
    status: PodStatus,
    /// The phase at the API server, which may differ from the one last written.
    phase: Option<String>,
}

impl Known {
    fn of(pod: &Pod) -> Self {
        let version = pod.metadata.resource_version.as_deref().and_then(|version| version.parse().ok()).unwrap_or(0);
        let status = pod.status.clone().unwrap_or_default();
        Self { version, phase: status.phase.clone(), status }
    }

    /// Returns the state after writing `status`. `pod` is the response; `None` if the write was rejected.
    fn after(&self, status: &PodStatus, pod: Option<&Pod>) -> Self {
        let now = pod.map_or_else(|| self.clone(), Self::of);
        Self { status: status.clone(), ..now }
    }
}

impl Writer {
    pub(crate) fn new(client: Client, pod: &Pod) -> Self {
        let (wanted, receiver) = watch::channel(None);
        let api = Api::namespaced(client, &pod.namespace().unwrap_or_default());
        let (seen, known) = watch::channel(Known::of(pod));
        let uid = pod.uid().unwrap_or_default();
        let target = Target { api, name: pod.name_any(), uid: uid.clone() };
        Self { uid, wanted, seen, task: tokio::spawn(run(target, known, receiver)) }
    }

    /// Whether it writes for this pod.
    pub(crate) fn is_for(&self, pod: &Pod) -> bool {
        pod.metadata.uid.as_ref() == Some(&self.uid)
    }

    /// Records the pod as seen at the API server, so that status changes by other writers are corrected.
    pub(crate) fn saw(&self, pod: &Pod) {
        self.seen.send_replace(Known::of(pod));
    }

    /// Queues this status, replacing any unwritten one.
    pub(crate) fn status(&self, status: PodStatus) {
        let wanted = Some(Wanted { status, delete: false });
        self.wanted.send_if_modified(|old| std::mem::replace(old, wanted.clone()) != wanted);
    }

    /// Writes this status, deletes the pod, and returns once it is deleted.
    pub(crate) async fn finish(mut self, status: PodStatus) {
        self.wanted.send_replace(Some(Wanted { status, delete: true }));
        let _ = (&mut self.task).await;
    }
}

impl Drop for Writer {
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

async fn run(target: Target, mut seen: watch::Receiver<Known>, mut wanted: watch::Receiver<Option<Wanted>>) {
    let mut backoff = Backoff::new(Duration::from_millis(20), 2, Duration::from_secs(10));
    let mut written = seen.borrow_and_update().clone();
    loop {
        let now_wanted = wanted.borrow_and_update().clone();
        let now_seen = seen.borrow_and_update().clone();
        if now_seen.version > written.version {
            written = now_seen;
        }
        let Some(Wanted { status, delete }) = now_wanted else {
            if wanted.changed().await.is_err() {
                return;
            }
            continue;
        };
        match target.write(&status, &mut written, delete).await {
            Ok(()) if delete => return,
            Ok(()) => {
                backoff.reset();
                tokio::select! {
                    changed = wanted.changed() => if changed.is_err() { return },
                    changed = seen.changed() => if changed.is_err() { return },
                }
            }
            Err(error) => {
                // The pod was deleted or replaced by one of the same name.
                if target.is_gone(&error).await {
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
    async fn is_gone(&self, error: &kube::Error) -> bool {
        match error {
            kube::Error::Api(answer) if answer.code == 404 => true,
            // A conflict with another writer, unless the name now belongs to another pod. A pod that the node may
            // neither write nor read is not on this node.
            kube::Error::Api(answer) if [403, 409].contains(&answer.code) => match self.api.get_opt(&self.name).await {
                Ok(pod) => pod.is_none_or(|pod| pod.uid().as_deref() != Some(&*self.uid)),
                Err(kube::Error::Api(answer)) => answer.code == 403,
                Err(_) => false,
            },
            _ => false,
        }
    }

    async fn write(&self, status: &PodStatus, written: &mut Known, delete: bool) -> Result<(), kube::Error> {
        if *status != written.status {
            let patch = Patch::Strategic(patch(&self.uid, status, written));
            let pod = match self.api.patch_status(&self.name, &PatchParams::default(), &patch).await {
                Ok(pod) => Some(pod),
                // Retrying would fail again; the next status may be valid.
                Err(kube::Error::Api(answer)) if answer.code == 422 => {
                    tracing::error!(pod = self.name, why = answer.message, "pod status rejected as invalid");
                    None
                }
                Err(error) => return Err(error),
            };
            *written = written.after(status, pod.as_ref());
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
fn patch(uid: &str, status: &PodStatus, known: &Known) -> Value {
    let mut body = json!({"metadata": {"uid": uid}, "status": status});
    for list in ["podIPs", "hostIPs"] {
        if let Some(items) = body["status"].get_mut(list).and_then(Value::as_array_mut) {
            items.insert(0, json!({"$patch": "replace"}));
        }
    }
    // Another writer may have set a terminal phase, which is final.
    let is_over = matches!(known.phase.as_deref(), Some("Succeeded" | "Failed"));
    if let Some(said) = body["status"].as_object_mut().filter(|_| is_over || status.phase == known.phase) {
        said.shift_remove("phase");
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
        let has = |status: &PodStatus, type_| status.conditions.iter().flatten().any(|own| own.type_ == type_);
        for type_ in PASSING.into_iter().filter(|type_| has(&known.status, *type_) && !has(status, *type_)) {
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
    fn what_no_longer_holds_is_removed_from_conditions() {
        let ready = PodCondition { type_: "Ready".to_owned(), status: "True".to_owned(), ..PodCondition::default() };
        let status = PodStatus { conditions: Some(vec![ready]), ..PodStatus::default() };
        let condition = json!({"type": "Ready", "status": "True", "reason": null, "message": null});
        let wanted = json!({"conditions": [condition]});
        let known = Known::default();
        assert_eq!(patch("u", &status, &known), json!({"metadata": {"uid": "u"}, "status": wanted}));
        let passed =
            PodCondition { type_: PASSING[0].to_owned(), status: "True".to_owned(), ..PodCondition::default() };
        let known = PodStatus { conditions: Some(vec![passed]), ..PodStatus::default() };
        let known = Known { status: known, ..Known::default() };
        let removed = json!({"$patch": "delete", "type": "PodResizePending"});
        assert_eq!(patch("u", &status, &known)["status"]["conditions"][1], removed);
    }

    #[test]
    fn nobody_else_is_contradicted_about_the_end() {
        let says = |phase: &str| PodStatus { phase: Some(phase.to_owned()), ..PodStatus::default() };
        let at = |phase: &str| Known::of(&Pod { status: Some(says(phase)), ..Pod::default() });
        let sent = |known: &Known| patch("u", &says("Running"), known)["status"]["phase"].clone();
        let seen = ["Pending", "Running", "Failed"].map(|phase| sent(&at(phase)));
        assert_eq!(seen, [json!("Running"), Value::Null, Value::Null]);
        let ended = Pod { status: Some(says("Failed")), ..Pod::default() };
        let answered = at("Pending").after(&says("Running"), Some(&ended));
        let last = patch("u", &says("Succeeded"), &answered);
        assert_eq!(last["status"]["phase"], Value::Null, "another writer set a terminal phase first");
        assert_eq!(last["status"].get("reason"), None, "its reason is preserved");
        let refused = at("Pending").after(&says("Running"), None);
        assert_eq!(sent(&refused), "Running", "the phase was never written");
    }
}
