//! The audit log. The expected events have the fields that kube-apiserver logs for the same requests.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use bytes::Bytes;
use corten_apiserver::{AuditConfig, AuditFile, AuditPolicy, Identity};
use expect_test::expect;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::common::Api;

const HEAD: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\n";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

struct Audited {
    api: Api,
    dir: TempDir,
}

impl Audited {
    async fn new(policy: &str) -> Self {
        Self::with(policy, tempfile::tempdir().expect("a directory"), |_| {}).await
    }

    async fn with(policy: &str, dir: TempDir, adjust: impl FnOnce(&mut AuditFile)) -> Self {
        let mut file =
            AuditFile { path: dir.path().join("audit.log"), max_bytes: 1 << 30, max_backups: None, max_age: None };
        adjust(&mut file);
        let policy = AuditPolicy::parse(format!("{HEAD}{policy}").as_bytes()).expect("a policy");
        let api = Api::new().await;
        api.server.start_audit_log(AuditConfig { policy, file: Some(file) }).expect("a log");
        Self { api, dir }
    }

    /// Returns the new events, and removes the file as an external log rotation would.
    async fn take(&self) -> Vec<Value> {
        self.api.server.flush_audit_log().await;
        let path = self.dir.path().join("audit.log");
        let text = fs::read_to_string(&path).unwrap_or_default();
        let _ = fs::remove_file(path);
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    async fn send(&self, user: Identity, request: http::request::Builder, body: impl Into<Bytes>) -> Bytes {
        let response = self.api.raw(user, request.body(Full::new(body.into())).expect("a request")).await;
        response.into_body().collect().await.expect("a body").to_bytes()
    }
}

fn stages(events: &[Value]) -> Vec<&str> {
    events.iter().filter_map(|event| event["stage"].as_str()).collect()
}

#[tokio::test]
async fn events_have_the_upstream_format() {
    let log = Audited::new("omitManagedFields: true\nrules: [{level: RequestResponse}]").await;
    let request = Request::post(MAPS).header("user-agent", "curl").header("x-forwarded-for", "192.0.2.1");
    let response =
        log.api.raw(Identity::admin(), request.body(Full::from(r#"{"metadata":{"name":"a"}}"#)).unwrap()).await;
    let id = response.headers()["audit-id"].to_str().unwrap().to_owned();
    let mut created: Value = serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap();
    created["metadata"].as_object_mut().unwrap().remove("managedFields");
    let events = log.take().await;
    assert_eq!(stages(&events), ["RequestReceived", "ResponseComplete"]);
    assert_eq!(events[0]["stageTimestamp"].as_str().unwrap().len(), "2026-01-01T00:00:00.000000Z".len());
    let expected = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "RequestResponse", "auditID": id,
        "stage": "ResponseComplete", "requestURI": MAPS, "verb": "create",
        "user": {"username": "kubernetes-admin", "groups": ["system:masters", "system:authenticated"]},
        "sourceIPs": ["192.0.2.1"], "userAgent": "curl",
        "objectRef": {"resource": "configmaps", "namespace": "default", "name": "a", "apiVersion": "v1"},
        "responseStatus": {"metadata": {}, "code": 201},
        "requestObject": {"metadata": {"name": "a"}}, "responseObject": created,
        "requestReceivedTimestamp": events[0]["stageTimestamp"], "stageTimestamp": events[1]["stageTimestamp"],
        "annotations": {"authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": ""},
    });
    assert_eq!(events[1], expected);

    let protobuf = "application/vnd.kubernetes.protobuf";
    let encoded = log.send(Identity::admin(), Request::get(format!("{MAPS}/a")).header("accept", protobuf), "").await;
    log.send(Identity::admin(), Request::put(format!("{MAPS}/a")).header("content-type", protobuf), encoded).await;
    log.send(Identity::admin(), Request::get(MAPS).header("accept", protobuf), "").await;
    log.api.send(Method::PATCH, &format!("{MAPS}/a"), "application/json-patch+json", "[]").await;
    let events = log.take().await;
    assert_eq!(events[1]["responseObject"]["metadata"]["name"], "a");
    assert_eq!(events[3]["requestObject"]["metadata"]["uid"], created["metadata"]["uid"]);
    assert_eq!(events[3]["objectRef"]["uid"], created["metadata"]["uid"]);
    assert_eq!(events[5]["responseObject"]["items"][0]["metadata"]["name"], "a");
    assert_eq!(events[7]["requestObject"], json!([]));
}

#[tokio::test]
async fn the_metadata_level_logs_no_bodies() {
    let log = Audited::new("omitStages: [RequestReceived]\nrules: [{level: Metadata}]").await;
    let secret = json!({"metadata": {"name": "a"}, "data": {"key": "c2VjcmV0"}});
    for _ in 0..2 {
        log.api.post("/api/v1/namespaces/default/secrets", &secret).await;
    }
    log.api.delete("/api/v1/namespaces/default/secrets/a").await;
    let events = log.take().await;
    assert!(!json!(events).to_string().contains("c2VjcmV0"));
    assert_eq!(events[0]["objectRef"]["name"], "a");
    let conflict = json!({"metadata": {}, "status": "Failure", "message": "secrets \"a\" already exists",
        "reason": "AlreadyExists", "details": {"name": "a", "kind": "secrets"}, "code": 409});
    assert_eq!((&events[1]["responseStatus"], &events[1]["responseObject"]), (&conflict, &Value::Null));
    assert_eq!(events[2]["responseStatus"]["status"], "Success");
}

#[tokio::test]
async fn denials_impersonation_and_failed_authentication_are_logged() {
    let log = Audited::new("rules: [{level: Metadata, omitStages: [RequestReceived]}]").await;
    let bob = || Identity::new("bob", &[]);
    log.send(bob(), Request::get("/apis").header("audit-id", "mine"), "").await;
    log.send(Identity::admin(), Request::get(MAPS).header("impersonate-user", "x"), "").await;
    log.send(bob(), Request::get(MAPS).header("impersonate-user", "x"), "").await;
    assert_eq!(log.api.listen().await.list_nodes_status(None, Some("invalid")).await, "401");
    let events = log.take().await;
    let show = |event: &Value| {
        let (user, other) = (&event["user"]["username"], &event["impersonatedUser"]["username"]);
        format!("{} {user} {other} {} {}", event["stage"], event["responseStatus"]["code"], event["annotations"])
    };
    expect![[r#"
        "ResponseComplete" "bob" null 200 {"authorization.k8s.io/decision":"allow","authorization.k8s.io/reason":"RBAC: allowed by ClusterRoleBinding \"system:discovery\" of ClusterRole \"system:discovery\" to Group \"system:authenticated\""}
        "ResponseComplete" "kubernetes-admin" "x" 403 {"authorization.k8s.io/decision":"forbid","authorization.k8s.io/reason":""}
        "ResponseComplete" "bob" null 403 null
        "ResponseStarted" null null 401 null"#]]
    .assert_eq(&events.iter().map(show).collect::<Vec<_>>().join("\n"));
    assert_eq!((&events[0]["auditID"], &events[3]["sourceIPs"]), (&json!("mine"), &json!(["127.0.0.1"])));
}

#[tokio::test]
async fn pod_security_violations_are_annotated() {
    let log = Audited::new("rules: [{level: Metadata, omitStages: [RequestReceived]}]").await;
    let labels = json!({"pod-security.kubernetes.io/audit": "baseline"});
    log.api.post("/api/v1/namespaces", &json!({"metadata": {"name": "web", "labels": labels}})).await;
    log.api.post("/api/v1/namespaces/web/serviceaccounts", &json!({"metadata": {"name": "default"}})).await;
    let spec = json!({"hostPID": true, "containers": [{"name": "c", "image": "web"}]});
    let (code, _) =
        log.api.post("/api/v1/namespaces/web/pods", &json!({"metadata": {"name": "a"}, "spec": spec})).await;
    assert_eq!(code, 201);
    let annotations = &log.take().await[2]["annotations"];
    assert_eq!(annotations["pod-security.kubernetes.io/enforce-policy"], "privileged:latest");
    let violation = "would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true)";
    assert_eq!(annotations["pod-security.kubernetes.io/audit-violations"], violation);
}

#[tokio::test]
async fn a_watch_is_complete_when_it_ends() {
    let log = Audited::new("rules: [{level: RequestResponse}]").await;
    let watch =
        log.api.raw(Identity::admin(), Request::get(format!("{MAPS}?watch=1")).body(Full::default()).unwrap()).await;
    assert_eq!(stages(&log.take().await), ["RequestReceived", "ResponseStarted"]);
    drop(watch);
    assert_eq!(stages(&log.take().await), ["ResponseComplete"]);
}

#[tokio::test]
async fn an_oversized_response_is_left_out() {
    let log = Audited::new("rules: [{level: RequestResponse, verbs: [list], omitStages: [RequestReceived]}]").await;
    for name in ["a", "b", "c", "d", "e"] {
        log.api.post(MAPS, &json!({"metadata": {"name": name}, "data": {"a": "x".repeat(1_000_000)}})).await;
    }
    assert_eq!(log.api.get(MAPS).await.1["items"].as_array().unwrap().len(), 5);
    let events = log.take().await;
    assert_eq!(
        (&events[0]["responseObject"], &events[0]["annotations"]["audit.k8s.io/truncated"]),
        (&Value::Null, &json!("true"))
    );
}

#[tokio::test]
async fn the_first_matching_rule_decides() {
    let log = Audited::new(
        "omitStages: [ResponseComplete]
rules:
- {level: None, users: [quiet]}
- {level: None, userGroups: [robots], verbs: [list]}
- {level: RequestResponse, nonResourceURLs: ['/healthz*', /version]}
- {level: Request, resources: [{resources: [pods/log, '*/status', 'services/*']}]}
- {level: Request, resources: [{resources: [configmaps], resourceNames: [a]}, {group: apps}], namespaces: [web, '']}
- {level: Metadata, resources: [{group: '', resources: [pods]}]}",
    )
    .await;
    for (user, path, expected) in [
        ("quiet", "/version", None),
        ("robot", "/api/v1/pods", None),
        ("robot", "/api/v1/namespaces/web/pods/a", Some("Metadata")),
        ("jane", "/healthz/ping", Some("RequestResponse")),
        ("jane", "/version/x", None),
        ("jane", "/api/v1/namespaces/web/pods/a/log", Some("Request")),
        ("jane", "/api/v1/namespaces/web/pods/a/exec", None),
        ("jane", "/api/v1/nodes/a/status", Some("Request")),
        ("jane", "/api/v1/namespaces/web/services/a/proxy", Some("Request")),
        ("jane", "/api/v1/namespaces/web/configmaps/a", Some("Request")),
        ("jane", "/api/v1/namespaces/web/configmaps/b", None),
        ("jane", "/apis/apps/v1/deployments", Some("Request")),
        ("jane", "/apis/apps/v1/namespaces/other/deployments", None),
    ] {
        log.send(Identity::new(user, &[&format!("{user}s")]), Request::get(path), "").await;
        assert_eq!(log.take().await.first().and_then(|event| event["level"].as_str()), expected, "{user} {path}");
    }
}

#[tokio::test]
async fn files_are_private_rotated_and_pruned() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["audit-2001-01-01T00-00-00.000.log", "audit-notes.log"] {
        fs::write(dir.path().join(name), "").unwrap();
    }
    let limits = |file: &mut AuditFile| {
        (file.max_bytes, file.max_backups, file.max_age) = (2000, Some(2), Some(Duration::from_hours(24)));
    };
    let log = Audited::with("rules: [{level: Metadata}]", dir, limits).await;
    assert!(!log.dir.path().join("audit-2001-01-01T00-00-00.000.log").exists());
    fs::remove_file(log.dir.path().join("audit-notes.log")).expect("other files are kept");
    for _ in 0..30 {
        log.api.get(MAPS).await;
    }
    log.api.server.flush_audit_log().await;
    let files: Vec<_> = fs::read_dir(log.dir.path()).unwrap().map(|entry| entry.unwrap().metadata().unwrap()).collect();
    assert_eq!(files.len(), 3);
    assert!(files.iter().all(|file| file.len() <= 2000 && file.permissions().mode() & 0o777 == 0o600), "{files:?}");
    let (_, metrics) = log.api.get("/metrics").await;
    assert!(metrics.as_str().unwrap().contains("apiserver_audit_event_total 61\n"));
}

#[test]
fn invalid_policies_name_the_field() {
    let errors = [
        "",
        "rules: [{levels: None}]",
        "rules: [{users: [a]}]",
        "rules: [{level: metadata}]",
        "rules: [{level: None, verbs: get}]",
        "omitStages: [Received]\nrules: [{level: None}]",
        "rules: [{level: None, nonResourceURLs: [healthz]}]",
        "rules: [{level: None, nonResourceURLs: ['/*/x']}]",
        "rules: [{level: None, nonResourceURLs: ['*'], namespaces: [a]}]",
        "rules: [{level: None}, {level: None, resources: [{resourceNames: [a]}]}]",
        "rules: [{level: None, resources: [pods]}]",
        "rules: [{level: None, level: Metadata}]",
        "rules: [{level: None}]\n---\nrules: [{level: Metadata}]",
    ]
    .map(|policy| AuditPolicy::parse(format!("{HEAD}{policy}").as_bytes()).map(drop).expect_err(policy).to_string());
    expect![[r#"
        rules: at least one rule is required
        rules[0].levels: unknown field; the fields are level, users, userGroups, verbs, resources, namespaces, nonResourceURLs, omitStages, omitManagedFields
        rules[0].level: is required: None, Metadata, Request or RequestResponse
        rules[0].level: unknown variant `metadata`, expected one of `None`, `Metadata`, `Request`, `RequestResponse`
        rules[0].verbs: invalid type: string "get", expected a sequence
        omitStages: unknown variant `Received`, expected one of `RequestReceived`, `ResponseStarted`, `ResponseComplete`, `Panic`
        rules[0].nonResourceURLs: "healthz": non-resource URL rules must begin with a '/' character
        rules[0].nonResourceURLs: "/*/x": non-resource URL wildcards '*' must be the final character of the rule
        rules[0].nonResourceURLs: rules cannot apply to both regular resources and non-resource URLs
        rules[1].resources[0].resourceNames: using resourceNames requires at least one resource
        rules[0].resources[0] must be a mapping with the fields group, resources, resourceNames
        line 3: key "level" already set in map
        line 5: only the first YAML document is read"#]].assert_eq(&errors.join("\n"));
}
