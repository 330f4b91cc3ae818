//! API aggregation, against a real HTTPS backend.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_apiserver::Identity;
use corten_base::Clock;
use corten_pki::{Credentials, Pki, PkiOptions};
use expect_test::expect;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256,
};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::Api;
use crate::extension_server::{self, AUTHENTICATION, LoopbackPods, wait_for};

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
const FLUNDERS: &str = "/apis/wardle.example/v1/namespaces/default/flunders";
const HOST: &str = "backend.default.svc";

fn api_service(name: &str, ca: &str) -> Value {
    let (version, group) = name.split_once('.').expect("a version");
    json!({"metadata": {"name": name}, "spec": {
        "group": group, "version": version, "groupPriorityMinimum": 2000, "versionPriority": 10,
        "service": {"namespace": "default", "name": "backend"}, "caBundle": STANDARD.encode(ca),
    }})
}

fn slice(port: u16) -> Value {
    json!({
        "metadata": {"name": "backend", "labels": {"kubernetes.io/service-name": "backend"}}, "addressType": "IPv4",
        "ports": [{"name": "https", "port": port}], "endpoints": [{"addresses": ["10.42.0.5"]}],
    })
}

async fn create(api: &Api, path: &str, object: &Value) {
    let (code, body) = api.post(path, object).await;
    assert_eq!(code, 201, "{body}");
}

async fn patch(api: &Api, path: &str, name: &str, patch: &Value) {
    let (code, body) =
        api.send(Method::PATCH, &format!("{path}/{name}"), "application/merge-patch+json", patch.to_string()).await;
    assert_eq!(code, 200, "{body}");
}

/// Waits for a reason of the `Available` condition, and returns its message.
async fn condition(api: &Api, name: &str, reason: &str) -> String {
    let has_reason = |_, object: &Value| object["status"]["conditions"][0]["reason"] == reason;
    let object = wait_for(api, &format!("{API_SERVICES}/{name}"), has_reason).await;
    object["status"]["conditions"][0]["message"].as_str().expect("a message").to_owned()
}

async fn start_backend(api: &Api) -> u16 {
    let credentials = api.pki.issue_server("backend", &[HOST.to_owned()], &[], Clock::system().now());
    extension_server::start(api, &credentials.expect("a certificate")).await
}

/// A cluster with the Service `backend`, and an available APIService for each of `names`.
async fn cluster(names: &[&str]) -> Api {
    let api = Api::with(None, LoopbackPods).await;
    create(
        &api,
        SERVICES,
        &json!({"metadata": {"name": "backend"}, "spec": {"ports": [{"name": "https", "port": 443}]}}),
    )
    .await;
    create(&api, SLICES, &slice(start_backend(&api).await)).await;
    for name in names {
        create(&api, API_SERVICES, &api_service(name, api.pki.ca_pem())).await;
        assert_eq!(condition(&api, name, "Passed").await, "all checks passed");
    }
    api
}

async fn send(api: &Api, user: Identity, request: http::request::Builder) -> (u16, Value) {
    let response = api.raw(user, request.body(Full::default()).expect("a request")).await;
    let code = response.status().as_u16();
    (code, serde_json::from_slice(&response.into_body().collect().await.expect("a body").to_bytes()).expect("JSON"))
}

/// Returns the versions of a group in aggregated discovery.
async fn discovered(api: &Api, group: &str) -> Value {
    let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let (_, list) = send(api, Identity::admin(), Request::get("/apis").header("accept", accept)).await;
    let found = list["items"].as_array().expect("groups").iter().find(|item| item["metadata"]["name"] == group);
    found.map_or(Value::Null, |item| item["versions"].clone())
}

#[tokio::test]
async fn requests_carry_the_authenticated_user_and_no_client_credentials() {
    let api = cluster(&["v1.wardle.example"]).await;
    let mut user = Identity::new("jane", &["system:masters"]);
    user.uid = "u-1".to_owned();
    user.extra.insert("example.com/scope".to_owned(), vec!["a".to_owned(), "b".to_owned()]);
    let request = Request::get(format!("{FLUNDERS}/a%2Fb?limit=1"))
        .header("authorization", "Bearer secret")
        .header("x-remote-user", "root")
        .header("x-remote-group", "forged")
        .header("x-remote-extra-forged", "1")
        .header("connection", "x-remote-user");
    let (_, echo) = send(&api, user, request).await;
    assert_eq!(echo["subject"], "CN=front-proxy-client");
    assert_eq!(echo["request"], format!("GET {FLUNDERS}/a%2Fb?limit=1"));
    let expected = json!({
        "host": "backend.default.svc:443", "x-forwarded-proto": "https", "x-forwarded-uri": format!("{FLUNDERS}/a%2Fb"),
        "x-remote-user": "jane", "x-remote-uid": "u-1", "x-remote-group": "system:masters,system:authenticated",
        "x-remote-extra-example.com%2fscope": "a,b",
    });
    assert_eq!(echo["headers"], expected);

    let (_, echo) = send(
        &api,
        Identity::admin(),
        Request::get("/apis/wardle.example/v1/x")
            .header("impersonate-user", "joe")
            .header("impersonate-group", "system:masters"),
    )
    .await;
    assert_eq!(
        (&echo["headers"]["x-remote-user"], &echo["headers"]["impersonate-user"]),
        (&json!("joe"), &Value::Null)
    );
    assert_eq!(send(&api, Identity::new("joe", &[]), Request::get(FLUNDERS)).await.0, 403);
    assert_eq!(api.post(FLUNDERS, &json!({"a": 1})).await.1["body"], r#"{"a":1}"#);
    assert_eq!(api.get(&format!("{FLUNDERS}/redirect")).await.0, 502);
}

#[tokio::test]
async fn watches_and_upgrades_are_streamed() {
    let api = cluster(&["v1.wardle.example"]).await;
    assert_eq!(api.watch_events(&format!("{FLUNDERS}?watch=true"), 1).await, ["ADDED a"]);

    let server = api.listen().await;
    let mut stream = server.connect(Some(&api.pki.admin())).await;
    let request =
        format!("GET {FLUNDERS}/a/upgrade HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    assert!(head.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&head));
    stream.write_u32(7).await.unwrap();
    assert_eq!(stream.read_u32().await.unwrap(), 7);

    let watch = Request::get(format!("{FLUNDERS}?watch=true")).body(Full::default()).unwrap();
    let watch = api.raw(Identity::admin(), watch).await;
    api.delete(&format!("{API_SERVICES}/v1.wardle.example")).await;
    watch.into_body().collect().await.expect("the watch ends with its APIService");
    assert_eq!(api.get(FLUNDERS).await.0, 404);
}

#[tokio::test]
async fn connections_are_reused_and_follow_the_endpoints() {
    let api = cluster(&["v1.wardle.example"]).await;
    let mut peers = std::collections::HashSet::new();
    for _ in 0..20 {
        peers.insert(api.get(FLUNDERS).await.1["peer"].as_str().unwrap().to_owned());
    }
    assert!(peers.len() < 5, "{peers:?}");
    let port = start_backend(&api).await;
    patch(&api, SLICES, "backend", &slice(port)).await;
    assert_eq!(api.get(FLUNDERS).await.1["port"], port);

    let external =
        json!({"spec": {"type": "ExternalName", "externalName": "localhost", "clusterIP": null, "clusterIPs": null}});
    patch(&api, SERVICES, "backend", &external).await;
    let port = start_backend(&api).await;
    patch(&api, API_SERVICES, "v1.wardle.example", &json!({"spec": {"service": {"port": port}}})).await;
    wait_for(&api, FLUNDERS, |_, echo| echo["port"] == port).await;
}

#[tokio::test]
async fn the_available_condition_follows_the_service() {
    let (api, name) = (Api::with(None, LoopbackPods).await, "v1.wardle.example");
    create(&api, API_SERVICES, &api_service(name, api.pki.ca_pem())).await;
    let mut messages = vec![condition(&api, name, "ServiceNotFound").await];
    let (code, status) = api.get(FLUNDERS).await;
    messages.push(format!("{code} {}", status["message"].as_str().unwrap()));
    assert_eq!(discovered(&api, "wardle.example").await, json!([{"version": "v1", "freshness": "Stale"}]));
    create(
        &api,
        SERVICES,
        &json!({"metadata": {"name": "backend"}, "spec": {"ports": [{"name": "https", "port": 444}]}}),
    )
    .await;
    messages.push(condition(&api, name, "ServicePortError").await);
    patch(&api, SERVICES, "backend", &json!({"spec": {"ports": [{"name": "https", "port": 443}]}})).await;
    messages.push(condition(&api, name, "EndpointsNotFound").await);
    let mut unready = slice(start_backend(&api).await);
    unready["endpoints"][0]["conditions"] = json!({"ready": false});
    create(&api, SLICES, &unready).await;
    messages.push(condition(&api, name, "MissingEndpoints").await);
    patch(&api, SLICES, "backend", &json!({"endpoints": [{"addresses": ["10.42.0.5"]}]})).await;
    condition(&api, name, "Passed").await;
    assert_eq!(api.get(FLUNDERS).await.0, 200);
    expect![[r#"
        service/backend in "default" is not present
        503 service unavailable: APIService v1.wardle.example: ServiceNotFound: service/backend in "default" is not present
        service/backend in "default" is not listening on port 443
        cannot find endpointslices for service/backend in "default"
        endpointslices for service/backend in "default" have no addresses with port name "https""#]]
    .assert_eq(&messages.join("\n"));

    patch(&api, API_SERVICES, name, &json!({"spec": {"service": null, "caBundle": null}})).await;
    condition(&api, name, "Local").await;
}

#[tokio::test]
async fn an_outage_shows_in_the_metrics() {
    let name = "v1.wardle.example";
    let api = cluster(&[name]).await;
    let series = async || {
        let (_, text) = api.get("/metrics").await;
        text.as_str().unwrap().lines().filter(|line| line.starts_with("aggregator_")).collect::<Vec<_>>().join("\n")
    };
    expect![[r#"aggregator_unavailable_apiservice{name="v1.wardle.example"} 0"#]].assert_eq(&series().await);

    // The second failure continues the same outage.
    api.delete(&format!("{SLICES}/backend")).await;
    condition(&api, name, "EndpointsNotFound").await;
    api.delete(&format!("{SERVICES}/backend")).await;
    condition(&api, name, "ServiceNotFound").await;
    expect![[r#"
        aggregator_unavailable_apiservice{name="v1.wardle.example"} 1
        aggregator_unavailable_apiservice_total{name="v1.wardle.example",reason="EndpointsNotFound"} 1"#]]
    .assert_eq(&series().await);
}

#[tokio::test]
async fn a_hanging_backend_is_named_and_blocks_nothing_else() {
    let api = cluster(&["v1.wardle.example"]).await;
    create(&api, API_SERVICES, &api_service("v1.hang.example", api.pki.ca_pem())).await;
    let (code, status) = api.get(&format!("{FLUNDERS}/hang?timeout=100ms")).await;
    assert_eq!(
        (code, &status["message"]),
        (504, &json!("Timeout: APIService v1.wardle.example did not respond within 100ms"))
    );
    assert_eq!(discovered(&api, "hang.example").await[0]["freshness"], "Stale");
    assert_eq!(api.get("/apis/hang.example/v1/things").await.0, 503);
    assert_eq!(api.get(FLUNDERS).await.0, 200);
    let message = condition(&api, "v1.hang.example", "FailedDiscoveryCheck").await;
    assert!(message.ends_with("/apis/hang.example/v1\": context deadline exceeded"), "{message}");
}

#[tokio::test]
async fn remote_groups_are_discovered_by_priority() {
    let api = cluster(&["v1.wardle.example", "v1beta1.wardle.example"]).await;
    assert_eq!(api.get("/apis/wardle.example").await.1["preferredVersion"]["version"], "v1");
    let priorities = json!({"spec": {"versionPriority": 400, "groupPriorityMinimum": 20000}});
    patch(&api, API_SERVICES, "v1beta1.wardle.example", &priorities).await;
    let list = wait_for(&api, "/apis", |_, list| list["groups"][0]["name"] == "wardle.example").await;
    assert_eq!(list["groups"][0]["preferredVersion"]["groupVersion"], "wardle.example/v1beta1");
    let kind = json!({"group": "", "version": "", "kind": "Flunder"});
    let expected = json!({"version": "v1", "freshness": "Current", "resources": [{
        "resource": "flunders", "responseKind": kind, "scope": "Namespaced", "singularResource": "flunder",
        "verbs": ["get", "list"], "shortNames": ["fl"],
        "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["get"]}],
    }]});
    assert_eq!(discovered(&api, "wardle.example").await[1], expected);
    assert_eq!(api.get("/apis/wardle.example/v1").await.1["resources"][1]["name"], "flunders");

    let (_, index) = api.get("/openapi/v3").await;
    let url = index["paths"]["apis/wardle.example/v1"]["serverRelativeURL"].as_str().unwrap();
    assert_eq!(api.get(url).await.1["request"], "GET /openapi/v3/apis/wardle.example/v1?hash=AB12");
}

#[tokio::test]
async fn a_metrics_server_replaces_the_built_in_metrics_until_it_is_removed() {
    let (name, nodes) = ("v1beta1.metrics.k8s.io", "/apis/metrics.k8s.io/v1beta1/nodes");
    let api = cluster(&[name]).await;
    assert_eq!(api.get(nodes).await.1["subject"], "CN=front-proxy-client");
    let versions = discovered(&api, "metrics.k8s.io").await;
    assert_eq!((&versions[0]["resources"][0]["resource"], &versions[1]), (&json!("flunders"), &Value::Null));
    api.delete(&format!("{API_SERVICES}/{name}")).await;
    wait_for(&api, nodes, |_, list| list["kind"] == "NodeMetricsList").await;
    assert_eq!(discovered(&api, "metrics.k8s.io").await[0]["resources"][0]["resource"], "nodes");
}

#[tokio::test]
async fn the_built_in_metrics_api_service_gives_way_to_an_installer() {
    let (api, path) = (Api::new().await, format!("{API_SERVICES}/v1beta1.metrics.k8s.io"));
    let as_helm = async |path: &str| {
        let request = http::Request::get(path).header("user-agent", "Helm/4.0.0").body(Default::default());
        let response = api.raw(corten_apiserver::Identity::admin(), request.expect("a request")).await;
        let (code, body) = (response.status().as_u16(), http_body_util::BodyExt::collect(response.into_body()).await);
        (code, String::from_utf8_lossy(&body.expect("a body").to_bytes()).contains("\"group\":\"metrics.k8s.io\""))
    };
    let own = json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": "v1beta1.metrics.k8s.io"},
        "spec": {"group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 200, "versionPriority": 5,
            "service": {"namespace": "kube-system", "name": "metrics-server"}},
    });
    for applies in [false, true] {
        wait_for(&api, &path, |_, object| object["status"]["conditions"][0]["reason"] == "Local").await;
        assert_eq!((as_helm(&path).await, as_helm(API_SERVICES).await), ((404, false), (200, false)));
        let (_, installed) = match applies {
            true => crate::custom_resources::apply(&api, &path, "helm", &own).await,
            false => api.post(API_SERVICES, &own).await,
        };
        assert_eq!(
            (&installed["spec"]["versionPriority"], &installed["metadata"]["labels"]),
            (&json!(5), &Value::Null)
        );
        assert_eq!((as_helm(&path).await, as_helm(API_SERVICES).await), ((200, true), (200, true)));
        assert_eq!(api.post(API_SERVICES, &own).await.0, 409);
        api.delete(&path).await;
    }
}

#[tokio::test]
async fn custom_group_versions_are_registered() {
    let api = Api::new().await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let version =
        json!({"name": "v2", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let spec = json!({"group": "a.example", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}, "versions": [version]});
    create(&api, definitions, &json!({"metadata": {"name": "things.a.example"}, "spec": spec})).await;
    let path = format!("{API_SERVICES}/v2.a.example");
    let object = wait_for(&api, &path, |code, _| code == 200).await;
    assert_eq!(object["metadata"]["labels"], json!({"kube-aggregator.kubernetes.io/automanaged": "true"}));
    assert_eq!(
        object["spec"],
        json!({"group": "a.example", "version": "v2", "groupPriorityMinimum": 1000, "versionPriority": 100})
    );
    api.delete(&format!("{definitions}/things.a.example")).await;
    wait_for(&api, &path, |code, _| code == 404).await;
}

#[tokio::test]
async fn the_authentication_config_map_is_restored() {
    let api = Api::new().await;
    let (_, before) = api.get(AUTHENTICATION).await;
    assert_eq!(before["data"]["client-ca-file"], api.pki.ca_pem());
    assert_eq!(before["data"]["requestheader-allowed-names"], r#"["front-proxy-client"]"#);
    assert_eq!(api.delete(AUTHENTICATION).await.0, 200);
    wait_for(&api, AUTHENTICATION, |_, after| after["data"] == before["data"]).await;
}

#[test]
fn servers_with_the_same_cluster_ca_derive_the_same_front_proxy_ca() {
    let [first, second, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let options = PkiOptions {
        node_name: "n".to_owned(),
        addresses: vec![],
        service_address: [10, 43, 0, 1].into(),
        names: vec![],
    };
    let now = Clock::system().now();
    let pki = Pki::open(first.path(), &options, now).unwrap();
    for name in corten_pki::SHARED_FILES {
        std::fs::copy(first.path().join(name), second.path().join(name)).unwrap();
    }
    let later = now + std::time::Duration::from_hours(24 * 300);
    assert_eq!(Pki::open(second.path(), &options, later).unwrap().front_proxy_ca_pem(), pki.front_proxy_ca_pem());
    assert_ne!(Pki::open(other.path(), &options, now).unwrap().front_proxy_ca_pem(), pki.front_proxy_ca_pem());

    let certificate = || pki.front_proxy_client().resolve(&[], &[]).unwrap().cert[0].clone();
    let before = certificate();
    assert!(
        pki.client_verifier().unwrap().verify_client_cert(&before, &[], rustls_pki_types::UnixTime::now()).is_err()
    );
    assert!(pki.renew(later).unwrap());
    assert_ne!(certificate(), before);
}

#[tokio::test]
async fn serving_certificates_are_verified_as_go_does() {
    let params = |name: &str, is_ca: bool| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
        params
    };
    let new_ca = || {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        (params("ca", true).self_signed(&key).unwrap().pem(), Issuer::new(params("ca", true), key))
    };
    let ((ca, issuer), (other_ca, _), key) =
        (new_ca(), new_ca(), KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap());
    let signed = |params: CertificateParams| params.signed_by(&key, &issuer).unwrap().pem();
    let own_bundle = |params: CertificateParams| params.self_signed(&key).map(|cert| (cert.pem(), cert.pem())).unwrap();
    let (mut expired, mut client_only, mut no_names) = (params(HOST, true), params(HOST, false), params(HOST, false));
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    client_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    no_names.subject_alt_names.clear();
    let leaf = signed(params(HOST, false));
    let cases = [
        (own_bundle(params(HOST, false)), "all checks passed"),
        (own_bundle(params(HOST, true)), "all checks passed"),
        ((signed(params(HOST, true)), ca.clone()), "all checks passed"),
        ((format!("{leaf}{ca}"), format!("{other_ca}{ca}")), "all checks passed"),
        ((leaf.clone(), leaf.clone()), "all checks passed"),
        ((leaf.clone(), other_ca.clone()), "x509: certificate signed by unknown authority"),
        ((signed(params(HOST, true)), other_ca), "x509: certificate signed by unknown authority"),
        (own_bundle(params("other", true)), "x509: certificate is valid for other, not backend.default.svc"),
        (own_bundle(no_names), "x509: certificate relies on legacy Common Name field, use SANs instead"),
        (own_bundle(client_only), "x509: certificate specifies an incompatible key usage"),
        (own_bundle(expired), "is after 2001-01-01T00:00:00Z"),
        ((leaf, "not PEM".to_owned()), "unable to load root certificates: unable to parse bytes as PEM block"),
    ];
    let api = cluster(&[]).await;
    for (index, ((certificate, bundle), expected)) in cases.into_iter().enumerate() {
        let port = extension_server::start(&api, &Credentials { certificate, key: key.serialize_pem() }).await;
        patch(&api, SLICES, "backend", &slice(port)).await;
        let name = format!("v1.case{index}.example");
        create(&api, API_SERVICES, &api_service(&name, &bundle)).await;
        let message =
            condition(&api, &name, if expected.ends_with("passed") { "Passed" } else { "FailedDiscoveryCheck" }).await;
        assert!(message.ends_with(expected), "{name}: {message}");
        api.delete(&format!("{API_SERVICES}/{name}")).await;
    }
}
