//! The history of changes, and undo.

use std::fs;
use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use corten_apiserver::{AuditConfig, AuditFile, AuditPolicy, HistoryConfig, Identity, JournalConfig, PeerTransport};
use corten_store::{Keyring, Op, Txn};
use expect_test::expect;
use http::Request;
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::common::{Api, NoNodes};

const HISTORY: &str = "/corten/v1/history";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

struct Server {
    api: Api,
    dir: TempDir,
}

/// Reaches one other server, at 127.0.0.2. The one at 127.0.0.3 is of an older release.
struct Transport(Option<Arc<Server>>);

#[async_trait]
impl PeerTransport for Transport {
    async fn post(&self, address: IpAddr, path: &str, body: Bytes) -> Result<(u16, Bytes), String> {
        match (address.to_string().as_str(), &self.0) {
            ("127.0.0.2", Some(other)) => {
                let (code, body) = other.api.post(path, &serde_json::from_slice(&body).unwrap()).await;
                Ok((code, body.to_string().into()))
            }
            ("127.0.0.3", _) => Ok((404, Bytes::new())),
            _ => Err("connection refused".to_owned()),
        }
    }
}

impl Server {
    async fn new() -> Self {
        Self::with(Api::new().await, None).await
    }

    async fn with(api: Api, other: Option<Arc<Self>>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let key_file = dir.path().join("keys");
        fs::write(&key_file, Keyring::generate().unwrap().export()).unwrap();
        let journal = Some(JournalConfig { dir: dir.path().join("journal"), key_file, max_bytes: 16 << 20 });
        let config = HistoryConfig { journal, node_name: "here".to_owned(), transport: Arc::new(Transport(other)) };
        api.server.start_history(config).await;
        Self { api, dir }
    }

    async fn send(&self, user: &Identity, method: &str, path: &str, body: Value) -> (u16, Value) {
        let media = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(path).header("content-type", media);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (head, body) = self.api.raw(user.clone(), request.body(Full::from(body)).unwrap()).await.into_parts();
        (head.status.as_u16(), serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap())
    }

    /// Writes as the administrator, and returns the revision.
    async fn write(&self, method: &str, path: &str, body: Value) -> u64 {
        self.write_as(&Identity::admin(), method, path, body).await
    }

    async fn write_as(&self, user: &Identity, method: &str, path: &str, body: Value) -> u64 {
        let (code, body) = self.send(user, method, path, body).await;
        assert!(code < 300, "{method} {path}: {body}");
        body["metadata"]["resourceVersion"].as_str().map_or(self.api.store.revision(), |text| text.parse().unwrap())
    }

    async fn undo(&self, user: &Identity, revision: u64, query: &str) -> (u16, Value) {
        self.send(user, "POST", &format!("{HISTORY}/{revision}/undo?{query}"), Value::Null).await
    }

    /// Returns one line for each change, the oldest first.
    async fn lines(&self, user: &Identity, query: &str) -> String {
        let (code, page) = self.send(user, "GET", &format!("{HISTORY}?{query}"), Value::Null).await;
        assert_eq!((code, &page["errors"]), (200, &json!([])), "{page}");
        let line = |item: &Value| {
            let changes = item["changes"].as_array().unwrap().iter().filter(|_| item["operation"] == "update");
            let changes: String =
                changes.map(|at| format!(" {}: {} -> {}", at["path"], at["old"], at["new"])).collect();
            format!("{} {} {}{changes}\n", item["user"], item["operation"], item["object"]["name"]).replace('"', "")
        };
        page["items"].as_array().unwrap().iter().rev().map(line).collect()
    }

    async fn bind(&self, user: &str, role: Value, namespace: &str) {
        let rbac = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}");
        self.write("POST", &format!("{rbac}/roles"), json!({"metadata": {"name": user}, "rules": [role]})).await;
        let binding = json!({"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": user}});
        self.write("POST", &format!("{rbac}/rolebindings"), binding).await;
    }
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn rule(verbs: &[&str]) -> Value {
    json!({"apiGroups": [""], "resources": ["configmaps"], "verbs": verbs})
}

#[tokio::test]
async fn changes_are_recorded_and_noise_is_not() {
    let (server, controller) = (Server::new().await, Identity::controller_manager());
    let (web, pods) = ("/apis/apps/v1/namespaces/default/deployments/web", "/api/v1/namespaces/default/pods");
    let spec = json!({"containers": [{"name": "app", "image": "a"}]});
    let deployment = json!({"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": spec}}});
    server.write("POST", web.trim_end_matches("/web"), deployment).await;
    server.write("PATCH", &format!("{web}/scale"), json!({"spec": {"replicas": 2}})).await;
    server.write_as(&controller, "PATCH", &format!("{web}/scale"), json!({"spec": {"replicas": 3}})).await;
    server.write("PATCH", &format!("{web}/status"), json!({"status": {"replicas": 3}})).await;
    server.write("PATCH", &format!("{web}?dryRun=All"), json!({"spec": {"replicas": 9}})).await;
    server.write("PATCH", web, json!({"metadata": {"annotations": {"deployment.kubernetes.io/revision": "7"}}})).await;
    server.write("POST", "/apis/coordination.k8s.io/v1/namespaces/default/leases", named("lease")).await;
    server.write_as(&controller, "POST", "/api/v1/namespaces/default/serviceaccounts", named("default")).await;
    for (name, user) in [("by-user", &Identity::admin()), ("by-controller", &controller)] {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "1", "controller": true});
        let pod = json!({"metadata": {"name": name, "ownerReferences": [owner]}, "spec": spec});
        server.write_as(&controller, "POST", pods, pod).await;
        server.write_as(user, "DELETE", &format!("{pods}/{name}"), Value::Null).await;
    }
    server.write_as(&controller, "DELETE", web, Value::Null).await;
    expect![[r"
        kubernetes-admin create web
        kubernetes-admin update web spec.replicas: 1 -> 2
        system:kube-controller-manager update web spec.replicas: 2 -> 3
        kubernetes-admin delete by-user
        system:kube-controller-manager delete web
    "]]
    .assert_eq(&server.lines(&Identity::admin(), "").await);
    for query in ["x=1", "limit=0", "limit=1001", "before=x", "group=apps", "name=a&name=b"] {
        assert_eq!(server.api.get(&format!("{HISTORY}?{query}")).await.0, 400, "{query}");
    }
}

#[tokio::test]
async fn undo_detects_conflicts_and_is_journaled_and_audited() {
    let (server, admin, map) = (Server::new().await, &Identity::admin(), &format!("{MAPS}/a"));
    let created = server.write("POST", MAPS, json!({"metadata": {"name": "a"}, "data": {"x": "1"}})).await;
    let changed = server.write("PATCH", map, json!({"data": {"x": "2"}})).await;
    let (_, stale) = server.undo(admin, changed, "dryRun=true").await;
    assert_eq!(stale["changes"], json!([{"path": "data.x", "old": "2", "new": "1"}]));
    server.write("PATCH", map, json!({"data": {"x": "3", "y": "1"}})).await;
    let forced =
        |preview: &Value| format!("force=true&resourceVersion={}", preview["resourceVersion"].as_str().unwrap());
    assert_eq!(server.undo(admin, changed, &forced(&stale)).await.0, 409);
    assert_eq!(server.undo(admin, changed, "").await.0, 409);
    assert_eq!(server.undo(admin, changed, "dryRun=All").await.0, 400);
    let (_, preview) = server.undo(admin, changed, "dryRun=true").await;
    assert_eq!(preview["conflicts"], json!(["data.x"]));

    // Bookkeeping does not outdate a preview.
    server.write("PATCH", map, json!({"metadata": {"finalizers": ["a.test/b"]}})).await;
    server.write("PATCH", map, json!({"metadata": {"finalizers": null}})).await;
    let path = server.dir.path().join("audit.log");
    let policy = AuditPolicy::parse(b"apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]").unwrap();
    let file = Some(AuditFile { path: path.clone(), max_bytes: 1 << 20, max_backups: None, max_age: None });
    server.api.server.start_audit_log(AuditConfig { policy, file }).unwrap();
    assert_eq!(server.undo(admin, changed, &forced(&preview)).await.0, 200);
    server.api.server.flush_audit_log().await;
    assert!(fs::read_to_string(path).unwrap().contains(r#""verb":"update""#));

    assert_eq!(server.undo(admin, created, "").await.0, 409);
    assert_eq!(server.undo(admin, created, "force=true").await.0, 200);
    let deleted = server.api.store.revision();
    assert_eq!(server.undo(admin, changed, "").await.0, 409);
    assert_eq!([server.undo(admin, deleted, "").await.0, server.undo(admin, deleted, "").await.0], [200, 409]);
    assert_eq!(server.api.get(map).await.1["data"], json!({"x": "1", "y": "1"}));
    expect![[r"
        kubernetes-admin update a data.x: 3 -> 1
        kubernetes-admin delete a
        kubernetes-admin create a
    "]]
    .assert_eq(&server.lines(admin, "resource=configmaps&namespace=default&name=a&limit=3").await);
}

#[tokio::test]
async fn users_see_and_undo_only_what_they_may() {
    let (server, maps) = (Server::new().await, "/api/v1/namespaces/team/configmaps");
    let [reader, editor, writer] = ["reader", "editor", "writer"].map(|name| Identity::new(name, &[]));
    server.write("POST", "/api/v1/namespaces", named("team")).await;
    server.write("POST", maps, named("earlier")).await;
    let earlier = server.write("DELETE", &format!("{maps}/earlier"), Value::Null).await;
    server.write("DELETE", "/api/v1/namespaces/team", Value::Null).await;
    server.write("PUT", "/api/v1/namespaces/team/finalize", named("team")).await;
    server.write("POST", "/api/v1/namespaces", named("team")).await;
    server.bind("reader", rule(&["list"]), "team").await;
    server.bind("editor", rule(&["get", "create", "delete"]), "team").await;
    server.bind("writer", rule(&["create", "delete"]), "team").await;
    server.write("POST", MAPS, named("elsewhere")).await;
    let created = server.write("POST", maps, named("current")).await;

    assert_eq!(server.lines(&reader, "").await, "kubernetes-admin create current\n");
    assert_eq!(server.lines(&writer, "").await, "");
    assert!(server.lines(&Identity::admin(), "namespace=team").await.contains("delete earlier"));
    let one = format!("{HISTORY}?resource=configmaps&namespace=team&name=current");
    assert_eq!(server.send(&writer, "GET", &one, Value::Null).await.0, 403);
    assert_eq!(server.send(&editor, "POST", &format!("{HISTORY}/local"), json!({})).await.0, 403);
    for (user, revision, code) in
        [(&editor, earlier, 404), (&writer, created, 404), (&reader, created, 403), (&editor, created, 200)]
    {
        assert_eq!(server.undo(user, revision, "").await.0, code, "{} {revision}", user.name);
    }
    assert_eq!(server.lines(&reader, "limit=1").await, "editor delete current\n");
}

#[tokio::test]
async fn secrets_are_masked_and_encrypted() {
    let (server, secrets) = (Server::new().await, "/api/v1/namespaces/default/secrets");
    let secret = |text: &str| {
        let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": text});
        json!({"metadata": {"name": "credentials", "annotations": annotations}, "data": {"password": text}})
    };
    let (path, mut annotated) = (format!("{secrets}/credentials"), secret("c2VjcmV0MDAz"));
    annotated["data"] = json!({});
    let revisions = [
        server.write("POST", secrets, secret("c2VjcmV0MDAx")).await,
        server.write("PATCH", &path, secret("c2VjcmV0MDAy")).await,
        server.write("PATCH", &path, annotated).await,
    ];
    let mut responses = Vec::new();
    for revision in revisions {
        responses.push(server.undo(&Identity::admin(), revision, "dryRun=true").await);
    }
    let deleted = server.write("DELETE", &path, Value::Null).await;
    responses.extend([server.undo(&Identity::admin(), deleted, "").await, server.api.get(HISTORY).await]);
    for (code, response) in responses {
        let text = response.to_string();
        assert!(code == 200 && text.contains(r#""masked":true"#) && !text.contains("c2VjcmV0"), "{text}");
    }
    assert_eq!(server.api.get(&path).await.1["data"]["password"], "c2VjcmV0MDAy");
    server.api.server.flush_history().await;
    let files = fs::read_dir(server.dir.path().join("journal")).unwrap();
    let bytes: Vec<u8> = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap()).collect();
    let text = String::from_utf8_lossy(&bytes);
    assert!(bytes.len() > 1000 && !text.contains("c2VjcmV0") && !text.contains("credentials"));
}

#[tokio::test]
async fn custom_objects_are_reverted_by_their_list_keys() {
    let (server, widgets) = (Server::new().await, "/apis/a.test/v1/widgets");
    let parts = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"], "items":
        {"type": "object", "required": ["id"], "properties": {"id": {"type": "string"}, "size": {"type": "integer"}}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"parts": parts}}});
    let definition = json!({"metadata": {"name": "widgets.a.test"}, "spec": {"group": "a.test", "scope": "Cluster",
        "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    server.write("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await;
    let established = async {
        while server.api.get(widgets).await.0 != 200 {
            server.api.store.wait_for_revision(server.api.store.revision() + 1).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), established).await.unwrap();
    let widget = |a: u32, b: u32| {
        let parts = json!([{"id": "a", "size": a}, {"id": "b", "size": b}]);
        json!({"apiVersion": "a.test/v1", "kind": "Widget", "metadata": {"name": "w"}, "parts": parts})
    };
    server.write("POST", widgets, widget(1, 1)).await;
    let changed = server.write("PATCH", &format!("{widgets}/w"), widget(2, 1)).await;
    server.write("PATCH", &format!("{widgets}/w"), widget(2, 2)).await;
    assert_eq!(server.undo(&Identity::admin(), changed, "").await.0, 200);
    let last = server.lines(&Identity::admin(), "group=a.test&resource=widgets&limit=1").await;
    assert_eq!(last, "kubernetes-admin update w parts[id=a].size: 2 -> 1\n");
}

#[tokio::test]
async fn the_journals_of_all_servers_are_merged() {
    let other = Arc::new(Server::new().await);
    let api = Api::with(Some((other.api.store.clone(), Arc::clone(&other.api.pki))), NoNodes).await;
    let server = Server::with(api, Some(Arc::clone(&other))).await;
    let register = async |address: &str| {
        let key = format!("/registry/masterleases/{address}").into();
        let then = vec![Op::Put { key, value: Bytes::new(), stamp: None, lease: 0 }];
        server.api.store.transact(Txn { compare: Vec::new(), then }).await.unwrap();
    };
    register("127.0.0.2").await;
    let a = other.write("POST", MAPS, named("a")).await;
    let b = server.write("POST", MAPS, named("b")).await;
    other.write("POST", MAPS, named("c")).await;
    let admin = &Identity::admin();
    assert_eq!(server.lines(admin, "limit=2").await, "kubernetes-admin create b\nkubernetes-admin create c\n");
    assert_eq!(server.api.get(&format!("{HISTORY}?limit=2")).await.1["more"], true);
    assert_eq!(server.lines(admin, &format!("before={b}")).await, "kubernetes-admin create a\n");
    assert_eq!(server.lines(&Identity::new("nobody", &[]), "").await, "");

    register("127.0.0.3").await;
    register("127.0.0.4").await;
    let errors = json!([
        {"node": "127.0.0.3", "message": "the server runs a release without history: upgrade it"},
        {"node": "127.0.0.4", "message": "the server is unreachable: connection refused"},
    ]);
    assert_eq!(server.api.get(HISTORY).await.1["errors"], errors);
    assert_eq!([server.undo(admin, a, "").await.0, server.undo(admin, a, "").await.0], [200, 409]);
    assert_eq!(server.undo(admin, 1 << 40, "").await.0, 503);
}

#[tokio::test]
async fn an_undo_that_would_delete_a_retained_volume_needs_force() {
    let server = Server::new().await;
    let path = "/api/v1/persistentvolumes/data";
    let volume = json!({"metadata": {"name": "data"}, "spec": {"persistentVolumeReclaimPolicy": "Delete",
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/x"}}});
    server.write("POST", "/api/v1/persistentvolumes", volume).await;
    let retained = server.write("PATCH", path, json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}})).await;
    server.write("PATCH", &format!("{path}/status"), json!({"status": {"phase": "Released"}})).await;
    let admin = Identity::admin();
    let (_, preview) = server.undo(&admin, retained, "dryRun=true").await;
    assert_eq!(preview["warning"], "This may delete the volume's data, which no undo restores.");
    assert_eq!(server.undo(&admin, retained, "").await.0, 409);
    assert_eq!(server.undo(&admin, retained, "force=true").await.0, 200);
}
