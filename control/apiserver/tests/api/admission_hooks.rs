//! When admission runs in the write pipeline, and what it sees.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use corten_api::status::Status;
use corten_apiserver::{AdmissionHook, AdmissionRequest, Identity};
use http::{Method, Request};
use http_body_util::Full;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::common::Api;

const PODS: &str = "/api/v1/namespaces/default/pods";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MERGE: &str = "application/merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

/// Records validating calls, and acts on objects by their name.
#[derive(Default)]
struct Hook {
    mutations: Mutex<usize>,
    validations: Mutex<Vec<String>>,
    /// Makes the next validation wait for `resume`.
    pause: AtomicBool,
    paused: Notify,
    resume: Notify,
    reject: AtomicBool,
}

#[async_trait]
impl AdmissionHook for Hook {
    async fn mutate(&self, request: &AdmissionRequest<'_>, object: Option<&mut Value>) -> Result<(), Status> {
        *self.mutations.lock() += 1;
        match (request.name, object) {
            ("labelled", Some(object)) => object["metadata"]["labels"] = json!({"hook": "yes"}),
            ("broken", Some(object)) => object["metadata"]["labels"] = json!({"not a key": ""}),
            _ => {}
        }
        Ok(())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: Option<&Value>) -> Result<(), Status> {
        let AdmissionRequest { operation, subresource, name, old, dry_run, .. } = request;
        let subresource = subresource.map(|subresource| format!("/{subresource:?}")).unwrap_or_default();
        let flags = [(old.is_some(), " old"), (object.is_some(), " new"), (*dry_run, " dry-run")];
        let flags: String = flags.iter().filter(|(set, _)| *set).map(|(_, flag)| *flag).collect();
        self.validations.lock().push(format!("{operation:?} {name}{subresource}{flags}"));
        if self.pause.swap(false, Ordering::SeqCst) {
            self.paused.notify_one();
            self.resume.notified().await;
        }
        request.warnings.extend(vec!["checked".to_owned()]);
        if self.reject.load(Ordering::SeqCst) {
            Err(Status::forbidden(request.kind.names(), name, "rejected"))
        } else {
            Ok(())
        }
    }
}

impl Hook {
    /// Returns the validating calls since the last call, after checking that each followed one mutating call.
    fn calls(&self) -> Vec<String> {
        let validations = std::mem::take(&mut *self.validations.lock());
        assert_eq!(std::mem::take(&mut *self.mutations.lock()), validations.len(), "{validations:?}");
        validations
    }

    /// Runs `second` while `first` waits in validating admission.
    async fn interleave<A, B>(&self, first: impl Future<Output = A>, second: impl Future<Output = B>) -> (A, B) {
        self.pause.store(true, Ordering::SeqCst);
        tokio::join!(first, async {
            self.paused.notified().await;
            let result = second.await;
            self.resume.notify_one();
            result
        })
    }
}

async fn api() -> (Api, Arc<Hook>) {
    let (api, hook) = (Api::new().await, Arc::new(Hook::default()));
    let account = json!({"metadata": {"name": "default"}});
    assert_eq!(api.post("/api/v1/namespaces/default/serviceaccounts", &account).await.0, 201);
    api.server.add_admission_hook(hook.clone());
    (api, hook)
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "app", "image": "app"}]}})
}

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
}

async fn limit_config_maps(api: &Api, limit: u32) {
    let quota = json!({"metadata": {"name": "quota"}, "spec": {"hard": {"configmaps": limit.to_string()}}});
    assert_eq!(api.post("/api/v1/namespaces/default/resourcequotas", &quota).await.0, 201);
}

#[tokio::test]
async fn every_operation_and_subresource_is_admitted_once() {
    let (api, hook) = api().await;
    let web = format!("{PODS}/web");
    let patch = async |path: &str, body: Value| api.send(Method::PATCH, path, MERGE, body.to_string()).await.0;
    assert_eq!(api.post(&format!("{PODS}?dryRun=All"), &pod("web")).await.0, 201);
    assert_eq!(api.post(PODS, &pod("web")).await.0, 201);
    assert_eq!(patch(&web, json!({"metadata": {"labels": {"a": "b"}}})).await, 200);
    assert_eq!(patch(&web, json!({})).await, 200);
    assert_eq!(patch(&format!("{web}/status"), json!({"status": {"message": "starting"}})).await, 200);
    assert_eq!(api.get(&format!("{web}/exec?command=sh")).await.0, 400, "the pod has no node");
    assert_eq!(api.post(&format!("{web}/binding"), &json!({"target": {"name": "node"}})).await.0, 201);
    assert_eq!(api.delete(&web).await.0, 200);
    assert_eq!(
        hook.calls(),
        [
            "Create web new dry-run",
            "Create web new",
            "Update web old new",
            "Update web old new",
            "Update web/Status old new",
            "Connect web/Exec",
            "Create web/Binding new",
            "Delete web old",
        ]
    );
}

#[tokio::test]
async fn a_rejection_stops_deletions_status_writes_and_connections() {
    let (api, hook) = api().await;
    let (web, created) = (format!("{PODS}/web"), api.post(PODS, &pod("web")).await.1);
    hook.reject.store(true, Ordering::SeqCst);
    let status = json!({"status": {"message": "starting"}}).to_string();
    assert_eq!(api.send(Method::PATCH, &format!("{web}/status"), MERGE, status).await.0, 403);
    assert_eq!(api.delete(&web).await.0, 403);
    assert_eq!(api.delete(PODS).await.0, 403);
    assert_eq!(api.post(&format!("{web}/eviction"), &json!({"metadata": {"name": "web"}})).await.0, 403);
    for connection in ["exec?command=sh", "attach", "portforward", "proxy/"] {
        assert_eq!(api.get(&format!("{web}/{connection}")).await.0, 403, "{connection}");
    }
    assert_eq!(api.get(&web).await.1, created);
}

#[tokio::test]
async fn a_mutation_is_validated_and_stored() {
    let (api, _) = api().await;
    assert_eq!(api.post(CONFIG_MAPS, &config_map("labelled")).await.1["metadata"]["labels"], json!({"hook": "yes"}));
    assert_eq!(api.post(CONFIG_MAPS, &config_map("broken")).await.0, 422);
}

#[tokio::test]
async fn apply_returns_the_warnings_of_admission() {
    let (api, _) = api().await;
    for code in [201, 200] {
        let request = Request::patch(format!("{CONFIG_MAPS}/a?fieldManager=test")).header("content-type", APPLY);
        let request = request.body(Full::from(config_map("a").to_string())).expect("a request");
        let response = api.raw(Identity::admin(), request).await;
        assert_eq!(response.status(), code);
        assert_eq!(response.headers()["warning"], "299 - \"checked\"");
    }
}

#[tokio::test]
async fn slow_admission_blocks_no_write_under_the_same_quota() {
    let (api, hook) = api().await;
    limit_config_maps(&api, 1).await;
    hook.calls();
    let (slow, fast) = (config_map("slow"), config_map("fast"));
    let (slow, fast) = hook.interleave(api.post(CONFIG_MAPS, &slow), api.post(CONFIG_MAPS, &fast)).await;
    assert_eq!((slow.0, fast.0), (403, 201), "quota is charged at commit: {}", slow.1);
    assert_eq!(hook.calls(), ["Create slow new", "Create fast new"]);
}

#[tokio::test]
async fn writes_that_queue_for_a_quota_are_admitted_once() {
    let (api, hook) = api().await;
    limit_config_maps(&api, 30).await;
    hook.calls();
    let create = async |index: usize| api.post(CONFIG_MAPS, &config_map(&format!("map-{index}"))).await.0;
    let codes = futures::future::join_all((0..40).map(create)).await;
    let count = |expected: u16| codes.iter().filter(|code| **code == expected).count();
    assert_eq!((count(201), count(403), hook.calls().len()), (30, 10, 40));
}

#[tokio::test]
async fn a_conflict_during_admission_starts_a_new_attempt() {
    let (api, hook) = api().await;
    assert_eq!(api.post(CONFIG_MAPS, &config_map("a")).await.0, 201);
    hook.calls();
    let path = format!("{CONFIG_MAPS}/a");
    let set = |key: &str| api.send(Method::PATCH, &path, MERGE, json!({"data": {key: ""}}).to_string());
    let (slow, _) = hook.interleave(set("slow"), set("fast")).await;
    assert_eq!(slow.1["data"], json!({"fast": "", "slow": ""}));
    assert_eq!(hook.calls().len(), 3);
}

#[tokio::test]
async fn nothing_is_created_in_a_namespace_that_was_deleted_during_admission() {
    let (api, hook) = api().await;
    assert_eq!(api.post("/api/v1/namespaces", &json!({"metadata": {"name": "team"}})).await.0, 201);
    let object = config_map("late");
    let create = api.post("/api/v1/namespaces/team/configmaps", &object);
    let (created, deleted) = hook.interleave(create, api.delete("/api/v1/namespaces/team")).await;
    assert_eq!((created.0, deleted.0), (403, 200));
    assert_eq!(created.1["details"]["causes"][0]["reason"], "NamespaceTerminating");
}
