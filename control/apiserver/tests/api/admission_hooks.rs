//! When admission runs in the write pipeline, and what it sees.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corten_apiserver::Identity;
use http::{Method, Request};
use http_body_util::Full;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::common::Api;
use crate::webhook_server::{self, CONFIG_MAPS, MERGE, PODS, WebhookServer, add, allow, config_map, pod, register};

const APPLY: &str = "application/apply-patch+yaml";

/// A pair of webhooks that records validating calls, and acts on objects by their name.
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

impl Hook {
    fn mutate(&self, request: &Value) -> Value {
        *self.mutations.lock() += 1;
        match request["name"].as_str() {
            Some("labelled") => add("/metadata/labels", json!({"hook": "yes"})),
            Some("broken") => add("/metadata/labels", json!({"not a key": ""})),
            _ => allow(),
        }
    }

    async fn validate(&self, request: &Value) -> Value {
        let text = |field: &str| request[field].as_str().unwrap_or_default();
        let subresource = request["subResource"].as_str().map(|name| format!("/{name}")).unwrap_or_default();
        let flags = [("oldObject", " old"), ("object", " new"), ("dryRun", " dry-run")];
        let is_set = |field: &str| request[field].is_object() || request[field] == true;
        let flags: String = flags.iter().filter(|(field, _)| is_set(field)).map(|(_, flag)| *flag).collect();
        self.validations.lock().push(format!("{} {}{subresource}{flags}", text("operation"), text("name")));
        if self.pause.swap(false, Ordering::SeqCst) {
            self.paused.notify_one();
            self.resume.notified().await;
        }
        json!({"allowed": !self.reject.load(Ordering::SeqCst), "status": {"code": 403}, "warnings": ["checked"]})
    }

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

async fn api() -> (Api, Arc<Hook>, WebhookServer) {
    let (api, hook) = (webhook_server::api().await, Arc::new(Hook::default()));
    let shared = Arc::clone(&hook);
    let server = WebhookServer::start_async(&api, move |path, request| {
        let hook = Arc::clone(&shared);
        async move { if path == "mutating" { hook.mutate(&request) } else { hook.validate(&request).await } }
    })
    .await;
    for phase in ["mutating", "validating"] {
        register(&api, phase, &[server.webhook(phase, &["*/*"], json!({}))]).await;
    }
    (api, hook, server)
}

async fn limit_config_maps(api: &Api, limit: u32) {
    let quota = json!({"metadata": {"name": "quota"}, "spec": {"hard": {"configmaps": limit.to_string()}}});
    assert_eq!(api.post("/api/v1/namespaces/default/resourcequotas", &quota).await.0, 201);
}

#[tokio::test]
async fn every_operation_and_subresource_is_admitted_once() {
    let (api, hook, _server) = api().await;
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
            "CREATE web new dry-run",
            "CREATE web new",
            "UPDATE web old new",
            "UPDATE web old new",
            "UPDATE web/status old new",
            "CONNECT web/exec new",
            "CREATE web/binding new",
            "DELETE web old",
        ]
    );
}

#[tokio::test]
async fn a_rejection_stops_deletions_status_writes_and_connections() {
    let (api, hook, _server) = api().await;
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
    let (api, _, _server) = api().await;
    assert_eq!(api.post(CONFIG_MAPS, &config_map("labelled")).await.1["metadata"]["labels"], json!({"hook": "yes"}));
    assert_eq!(api.post(CONFIG_MAPS, &config_map("broken")).await.0, 422);
}

#[tokio::test]
async fn apply_returns_the_warnings_of_admission() {
    let (api, _, _server) = api().await;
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
    let (api, hook, _server) = api().await;
    limit_config_maps(&api, 1).await;
    hook.calls();
    let (slow, fast) = (config_map("slow"), config_map("fast"));
    let (slow, fast) = hook.interleave(api.post(CONFIG_MAPS, &slow), api.post(CONFIG_MAPS, &fast)).await;
    assert_eq!((slow.0, fast.0), (403, 201), "quota is charged at commit: {}", slow.1);
    assert_eq!(hook.calls(), ["CREATE slow new", "CREATE fast new"]);
}

#[tokio::test]
async fn writes_that_queue_for_a_quota_are_admitted_once() {
    let (api, hook, _server) = api().await;
    limit_config_maps(&api, 30).await;
    hook.calls();
    let create = async |index: usize| api.post(CONFIG_MAPS, &config_map(&format!("map-{index}"))).await.0;
    let codes = futures::future::join_all((0..40).map(create)).await;
    let count = |expected: u16| codes.iter().filter(|code| **code == expected).count();
    assert_eq!((count(201), count(403), hook.calls().len()), (30, 10, 40));
}

#[tokio::test]
async fn a_conflict_during_admission_starts_a_new_attempt() {
    let (api, hook, _server) = api().await;
    assert_eq!(api.post(CONFIG_MAPS, &config_map("a")).await.0, 201);
    hook.calls();
    let path = format!("{CONFIG_MAPS}/a");
    let set = |key: &str| api.send(Method::PATCH, &path, MERGE, json!({"data": {key: ""}}).to_string());
    let (slow, _) = hook.interleave(set("slow"), set("fast")).await;
    assert_eq!(slow.1["data"], json!({"start": "yes", "fast": "", "slow": ""}));
    assert_eq!(hook.calls().len(), 3);
}

#[tokio::test]
async fn nothing_is_created_in_a_namespace_that_was_deleted_during_admission() {
    let (api, hook, _server) = api().await;
    assert_eq!(api.post("/api/v1/namespaces", &json!({"metadata": {"name": "team"}})).await.0, 201);
    let object = config_map("late");
    let create = api.post("/api/v1/namespaces/team/configmaps", &object);
    let (created, deleted) = hook.interleave(create, api.delete("/api/v1/namespaces/team")).await;
    assert_eq!((created.0, deleted.0), (403, 200));
    assert_eq!(created.1["details"]["causes"][0]["reason"], "NamespaceTerminating");
}
