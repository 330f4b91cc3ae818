//! The permissions, expiry and input of `corten user`, over TLS.

use corten_apiserver::expiring_users;
use corten_base::Clock;
use corten_store::{Txn, cluster_version};
use serde_json::{Value, json};

use crate::common::{Api, NoNodes, TlsServer};

const USERS: &str = "/corten/v1/users";
const PODS: &str = "/api/v1/namespaces/shop/pods";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings";
const TOKEN: &str = "/api/v1/namespaces/shop/serviceaccounts/robot/token";
const ROBOT: &str = "system:serviceaccount:shop:robot";
const DAY: i64 = 86_400;

struct Cluster {
    api: Api,
    tls: TlsServer,
    clock: Clock,
}

impl Cluster {
    async fn new() -> Self {
        let clock = Clock::virtual_from(Clock::system().now());
        let api = Api::with_clock(None, NoNodes, clock.clone()).await;
        api.server.serve_access(&api.pki, |_| Vec::new());
        let (_, raise) = cluster_version::raise(&api.store.snapshot(), cluster_version::REVOCATION);
        api.store.transact(Txn { compare: Vec::new(), then: vec![raise] }).await.expect("the request succeeds");
        Self { tls: api.listen().await, api, clock }
    }

    /// Returns the token that the administrator gets for a change.
    async fn issue(&self, change: &Value) -> String {
        let (_, outcome) = self.api.post(USERS, change).await;
        let kubeconfig = outcome["kubeconfig"].as_str().unwrap_or_else(|| panic!("{outcome}"));
        kubeconfig.lines().find_map(|line| line.trim().strip_prefix("token: ")).expect("the response has it").to_owned()
    }

    async fn send(&self, token: &str, target: (&str, &str), body: &str) -> http::Response<Value> {
        self.tls.request(None, target, &[("authorization", &format!("Bearer {token}"))], body).await
    }

    async fn create(&self, path: &str, object: &Value) -> Value {
        let (code, created) = self.api.post(path, object).await;
        assert!(code < 300, "{created}");
        created
    }

    /// Adds the user `dev` and the service account `robot`, both with the role `edit`.
    async fn add_editors(&self) -> String {
        let dev = self.issue(&add("dev", &["shop/edit"])).await;
        self.create("/api/v1/namespaces/shop/serviceaccounts", &json!({"metadata": {"name": "robot"}})).await;
        self.create(BINDINGS, &binding("robot", &json!({"kind": "ServiceAccount", "name": "robot"}))).await;
        dev
    }

    /// Returns a string of the response to a POST, which may impersonate a user.
    async fn obtain(&self, (token, user): (&str, Option<&str>), path: &str, body: &Value, pointer: &str) -> String {
        let bearer = format!("Bearer {token}");
        let mut headers = vec![("authorization", bearer.as_str()), ("content-type", "application/json")];
        headers.extend(user.map(|user| ("impersonate-user", user)));
        let body = self.tls.request(None, ("POST", path), &headers, &body.to_string()).await.into_body();
        body.pointer(pointer).and_then(Value::as_str).unwrap_or_else(|| panic!("{body}")).to_owned()
    }

    async fn request_token(&self, token: &str, user: Option<&str>) -> String {
        self.obtain((token, user), TOKEN, &json!({"spec": {}}), "/status/token").await
    }

    async fn read(&self, token: &str) -> (u16, String) {
        summary(&self.send(token, ("GET", PODS), "").await)
    }
}

fn summary(response: &http::Response<Value>) -> (u16, String) {
    let warning = response.headers().get("warning").map_or("", |value| value.to_str().expect("it is valid"));
    (response.status().as_u16(), warning.to_owned())
}

fn binding(name: &str, subject: &Value) -> Value {
    json!({"metadata": {"name": name}, "subjects": [subject],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"}})
}

fn kubeconfig() -> Value {
    json!({"server": "https://localhost:6443", "ttlSeconds": 90 * DAY})
}

/// A grant is `NAMESPACE/ROLE` or `ROLE`.
fn add(name: &str, grants: &[&str]) -> Value {
    let grant = |text: &&str| json!({"role": text.rsplit('/').next(), "namespace": text.rsplit('/').nth(1)});
    json!({"name": name, "action": {"add": {"grants": Vec::from_iter(grants.iter().map(grant)), "kubeconfig": kubeconfig()}}})
}

fn renew(name: &str, revoke_old: bool) -> Value {
    json!({"name": name, "action": {"renew": {"kubeconfig": kubeconfig(), "revokeOld": revoke_old}}})
}

fn revoke(name: &str) -> Value {
    json!({"name": name, "action": {"revoke": {"force": true}}})
}

#[tokio::test]
async fn a_manager_gains_no_permission() {
    let cluster = Cluster::new().await;
    let lead = cluster.issue(&add("lead", &["shop/admin", "corten:user-manager"])).await;
    let other = cluster.issue(&add("other", &["blog/admin"])).await;
    let binding = json!({"metadata": {"name": "ops"}, "subjects": [{"kind": "User", "name": "ops"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    assert_eq!(cluster.api.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await.0, 201);
    cluster.create(USERS, &revoke("certified")).await;
    for (token, change, code) in [
        (&lead, add("certified", &["shop/view"]), 403),
        (&other, add("dev", &["blog/view"]), 403),
        (&lead, add("dev", &["shop/cluster-admin"]), 403),
        (&lead, add("dev", &["shop/view", "blog/view"]), 403),
        (&lead, add("dev", &["view"]), 403),
        (&lead, add("ops", &["shop/view"]), 403),
        (&lead, renew("other", false), 403),
        (&lead, renew("lead", false), 403),
        (&lead, revoke("other"), 403),
        (&lead, revoke("admin.conf"), 403),
        (&lead, revoke("dev@example.com"), 403),
        (&lead, add("dev", &["shop/edit"]), 200),
        (&lead, renew("dev", true), 200),
        (&lead, revoke("dev"), 200),
        (&lead, renew("dev", false), 409),
        (&lead, json!({"name": "dev", "action": "unblock"}), 403),
    ] {
        let response = cluster.send(token, ("POST", USERS), &change.to_string()).await;
        assert_eq!(response.status(), code, "{change}: {}", response.body());
    }
    let warnings = cluster.api.post(USERS, &add("ops", &["shop/view"])).await.1["warnings"].to_string();
    assert!(warnings.contains("ClusterRoleBinding ops"), "{warnings}");
    for (name, grant, warns) in [("a", "default/edit", true), ("b", "default/view", false), ("c", "shop/edit", false)] {
        let (_, outcome) = cluster.api.post(USERS, &add(name, &[grant])).await;
        assert_eq!(outcome["warnings"].to_string().contains("become root"), warns, "{grant}");
        assert_eq!(outcome["warnings"].to_string().contains("confined=true"), warns, "{grant}");
    }
    let level = json!({"name": "earlier", "labels": {"pod-security.kubernetes.io/enforce": "baseline"}});
    cluster.api.post("/api/v1/namespaces", &json!({"metadata": level})).await;
    let warnings = cluster.api.post(USERS, &add("d", &["earlier/edit"])).await.1["warnings"].to_string();
    assert!(warnings.contains("system priority class") && !warnings.contains("become root"), "{warnings}");
}

#[tokio::test]
async fn a_credential_warns_expires_and_is_renewed() {
    let cluster = Cluster::new().await;
    let findings = || expiring_users(&cluster.api.store.snapshot(), cluster.clock.now()).len();
    let first = cluster.issue(&add("dev", &["shop/edit"])).await;
    assert_eq!((cluster.read(&first).await, findings()), ((200, String::new()), 0));
    assert_eq!(cluster.read(&format!("{first}0")).await, (401, String::new()));
    cluster.clock.jump(80 * DAY);
    assert_eq!(findings(), 1);
    let second = cluster.issue(&renew("dev", false)).await;
    std::assert_matches!(cluster.read(&first).await, (200, warning) if warning.contains("expires at"));
    assert_eq!((cluster.read(&second).await, findings()), ((200, String::new()), 0));
    cluster.clock.jump(11 * DAY);
    std::assert_matches!(cluster.read(&first).await, (401, warning) if warning.contains("expired at"));

    // The revocation is earlier than the token that it ends.
    cluster.clock.jump(-91 * DAY);
    let third = cluster.issue(&renew("dev", true)).await;
    std::assert_matches!(cluster.read(&second).await, (401, warning) if warning.contains("was revoked"));
    assert_eq!(cluster.read(&third).await.0, 200);

    for (days, code, text) in [(350, 200, "expires at"), (20, 401, "expired at")] {
        cluster.clock.jump(days * DAY);
        let found = summary(&cluster.tls.request(Some(&cluster.api.pki.admin()), ("GET", PODS), &[], "").await);
        assert!(found.0 == code && found.1.contains(text), "{found:?}");
    }
}

#[tokio::test]
async fn a_refused_change_leaves_nothing_behind() {
    let cluster = Cluster::new().await;
    cluster.issue(&add("first", &["shop/view", "terminating/view"])).await;
    cluster.api.delete("/api/v1/namespaces/terminating").await;
    let state = async || {
        (cluster.api.get(USERS).await, cluster.api.store.snapshot().prefix(b"/registry/rolebindings/").count())
    };
    let before = state().await;
    let with = |field: &str, value: Value| {
        let mut change = add("dev", &["shop/view"]);
        change["action"]["add"]["kubeconfig"][field] = value;
        change
    };
    for (change, text) in [
        (add("first", &["shop/edit"]), "exists"),
        (add("kubernetes-admin", &["view"]), "reserved"),
        (add("system:node:a", &["view"]), "reserved"),
        (add("dev@example.com", &["view"]), "not a valid user name"),
        (add("dev", &[]), "role bindings"),
        (add("dev", &["shop/editor"]), "no role"),
        (add("dev", &["Shop?/edit"]), "name of a namespace"),
        (add("dev", &["shop/edit", "terminating/edit"]), "being terminated"),
        (with("server", "http://localhost".into()), "--server"),
        (with("server", "https://localhost:99999".into()), "--server"),
        (with("ttlSeconds", 0.into()), "--ttl"),
        (with("ttlSeconds", u64::MAX.into()), "--ttl"),
        (renew("dev", false), "no user"),
        (revoke("kube-apiserver-kubelet-client"), "part of the cluster"),
        (revoke("system:node:a"), "corten node remove"),
    ] {
        let (_, status) = cluster.api.post(USERS, &change).await;
        assert!(status["message"].to_string().contains(text), "{change}: {status}");
        assert_eq!(state().await, before, "{change}");
    }
}

#[tokio::test]
async fn service_account_tokens_end_with_their_requester() {
    let cluster = Cluster::new().await;
    let dev = cluster.add_editors().await;
    let ops = cluster.issue(&add("ops", &["shop/edit"])).await;
    let unrelated = cluster.request_token(&ops, None).await;
    let direct = cluster.request_token(&dev, None).await;
    let mut tokens = Vec::new();
    for (token, user) in [(&dev, None), (&dev, Some(ROBOT)), (&direct, None), (&direct, Some(ROBOT))] {
        let code = cluster.obtain((token, user), "/corten/v1/dashboard", &json!({}), "/code").await;
        let session = cluster.obtain((token, None), "/ui/session", &json!({"code": code}), "/token").await;
        tokens.extend([cluster.request_token(token, user).await, cluster.request_token(&session, None).await, session]);
    }
    let expect = async |code: u16| {
        for (index, token) in tokens.iter().enumerate() {
            assert_eq!(cluster.read(token).await.0, code, "{index}");
        }
        assert_eq!(cluster.read(&unrelated).await.0, 200);
    };
    expect(200).await;
    let secret = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"name": "lasting", "annotations": {"kubernetes.io/service-account.name": "robot"}}});
    for namespace in ["shop", "default"] {
        cluster.create(&format!("/api/v1/namespaces/{namespace}/secrets"), &secret).await;
    }
    let warnings = cluster.create(USERS, &revoke("dev")).await["warnings"].to_string();
    assert!(warnings.contains("shop/lasting") && !warnings.contains("default/"), "{warnings}");
    expect(401).await;
    assert!(cluster.read(&direct).await.1.ends_with("with those of dev\""));

    let again = cluster.issue(&add("dev", &["shop/edit"])).await;
    let later = cluster.request_token(&again, None).await;
    assert_eq!(cluster.read(&later).await.0, 200);
    expect(401).await;
    cluster.issue(&renew("dev", true)).await;
    assert_eq!(cluster.read(&later).await.0, 401);
}

#[tokio::test]
async fn the_tokens_of_a_removed_node_do_not_depend_on_its_object() {
    let cluster = Cluster::new().await;
    cluster.add_editors().await;
    // The Node outlasts its removal, as it does in a snapshot.
    cluster.create("/api/v1/nodes", &json!({"metadata": {"name": "n", "finalizers": ["example.com/keep"]}})).await;
    let spec =
        json!({"nodeName": "n", "serviceAccountName": "robot", "containers": [{"name": "c", "image": "localhost/c"}]});
    cluster.create(PODS, &json!({"metadata": {"name": "web"}, "spec": spec})).await;
    let request = json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "web"}}});
    let token = async || cluster.create(TOKEN, &request).await["status"]["token"].as_str().unwrap().to_owned();
    let earlier = token().await;
    assert_eq!(cluster.read(&earlier).await.0, 200);
    let removal = json!({"name": "n", "force": false, "keepTokens": false});
    cluster.create(corten_admin_api::routes::REMOVE_NODE.path(), &removal).await;
    assert_eq!(cluster.read(&earlier).await.0, 401);
    assert_eq!(cluster.read(&token().await).await.0, 200);
}

#[tokio::test]
async fn a_reused_name_does_not_get_a_role_that_a_finalizer_keeps() {
    let cluster = Cluster::new().await;
    cluster.issue(&add("dev", &["shop/admin"])).await;
    let mut kept = binding("corten:user:dev:edit", &json!({"kind": "User", "name": "dev"}));
    kept["metadata"]["finalizers"] = json!(["example.com/keep"]);
    cluster.create(BINDINGS, &kept).await;
    let outcome = cluster.create(USERS, &revoke("dev")).await;
    assert!(outcome["errors"].to_string().contains("example.com/keep"), "{outcome}");
    assert_eq!(cluster.api.post(USERS, &add("dev", &["shop/view"])).await.0, 409);
    let (_, status) = cluster.api.post(USERS, &renew("dev", false)).await;
    assert!(status["message"].to_string().contains("is revoked"), "{status}");
}

#[tokio::test]
async fn a_running_server_stores_a_lost_revocation_again() {
    let cluster = Cluster::new().await;
    let store = &cluster.api.store;
    let mut changes = cluster.api.server.revocations().subscribe();
    cluster.create(USERS, &revoke("dev")).await;
    changes.changed().await.unwrap();
    let key = format!("{}dev", corten_store::REVOCATIONS_PREFIX);
    let mut watch = store.watch(key.clone().into(), store.revision()).unwrap();
    store
        .transact(Txn { compare: Vec::new(), then: vec![corten_store::Op::Delete { key: key.into() }] })
        .await
        .unwrap();
    while corten_apiserver::stored_revocation(&store.snapshot(), "dev").is_none() {
        let _ = tokio::time::timeout(std::time::Duration::from_secs(10), watch.next()).await.unwrap();
    }
}

#[tokio::test]
async fn unreadable_users_and_revocations_admit_nobody_and_are_not_replaced() {
    for prefix in [corten_store::REVOCATIONS_PREFIX, "/registry/corten-access/v1/users/"] {
        let cluster = Cluster::new().await;
        let token = cluster.issue(&add("dev", &["shop/view"])).await;
        assert_eq!(cluster.send(&token, ("GET", PODS), "").await.status(), 200);
        let (store, later) = (&cluster.api.store, corten_store::Record::<String>::new("", prefix, 2).named("dev"));
        later.write(store, &"a later format".to_owned(), later.revision(&store.snapshot())).await.unwrap();

        let code = cluster.send(&token, ("GET", PODS), "").await.status().as_u16();
        assert!([401, 503].contains(&code), "{prefix}: {code}");
        let (code, status) = cluster.api.post(USERS, &renew("dev", true)).await;
        assert!(code == 503 && status["message"].to_string().contains("cannot read the record"), "{prefix}: {status}");
        assert_eq!(later.read(&store.snapshot()).unwrap().unwrap(), "a later format");
    }
}
