//! Details of requests and responses. The expected values are the responses of kube-apiserver 1.34.

use bytes::Bytes;
use corten_apiserver::Identity;
use futures::StreamExt;
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use serde_json::{Value, json};

use crate::common::Api;

const DEFAULT: &str = "/api/v1/namespaces/default";

#[tokio::test]
async fn yaml_bodies_are_read_as_yaml_1_1() {
    let api = Api::new().await;
    let body = "apiVersion: v1\nkind: PodTemplate\nmetadata: {name: t}\ntemplate:\n  spec:\n    hostIPC: yes\n    \
        terminationGracePeriodSeconds: 30.0\n    volumes: [{name: a, downwardAPI: {defaultMode: 0644}}]\n    \
        containers:\n    - name: c\n      image: i\n      args:\n      - 12e34567\n      - |\n        x";
    for (method, path, content_type, end, last) in [
        (Method::POST, "?dryRun=All", "application/yaml", "", "x"),
        (Method::PATCH, "/t?fieldManager=a&fieldValidation=Strict", "application/apply-patch+yaml", "\n---\n", "x\n"),
    ] {
        let path = format!("{DEFAULT}/podtemplates{path}");
        let (code, created) = api.send(method, &path, content_type, format!("{body}{end}")).await;
        assert_eq!(code, 201, "{created}");
        let spec = &created["template"]["spec"];
        assert_eq!((&spec["hostIPC"], &spec["terminationGracePeriodSeconds"]), (&json!(true), &json!(30)));
        assert_eq!(spec["volumes"][0]["downwardAPI"]["defaultMode"], 420);
        assert_eq!(spec["containers"][0]["args"], json!(["12e34567", last]));
    }
}

#[tokio::test]
async fn dry_run_create_has_no_resource_version() {
    let api = Api::new().await;
    let (code, created) =
        api.post(&format!("{DEFAULT}/configmaps?dryRun=All"), &json!({"metadata": {"name": "a"}})).await;
    assert_eq!((code, &created["metadata"]["name"]), (201, &json!("a")));
    assert_eq!(created["metadata"].get("resourceVersion"), None);
}

#[tokio::test]
async fn invalid_timeout_is_rejected_unless_the_request_is_long_running() {
    let api = Api::new().await;
    for (timeout, why) in [
        ("x", r#"invalid duration "x""#),
        ("5", r#"missing unit in duration "5""#),
        ("1d", r#"unknown unit "d" in duration "1d""#),
    ] {
        for path in [&format!("{DEFAULT}/configmaps"), "/version"] {
            let (code, status) = api.get(&format!("{path}?timeout={timeout}")).await;
            let expected = format!("invalid timeout specified in the request URL - time: {why}");
            assert_eq!((code, &status["message"]), (400, &json!(expected)));
        }
    }
    for timeout in ["", "0", "-1s", "1h2m", "32s"] {
        assert_eq!(api.get(&format!("{DEFAULT}/configmaps?timeout={timeout}")).await.0, 200, "{timeout}");
    }
    assert_eq!(api.get(&format!("{DEFAULT}/pods/none/log?timeout=x")).await.0, 404);
}

#[tokio::test]
async fn negative_grace_period_becomes_one_second_in_pods_only() {
    let api = Api::new().await;
    api.post(&format!("{DEFAULT}/serviceaccounts"), &json!({"metadata": {"name": "default"}})).await;
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "terminationGracePeriodSeconds": -1});
    let (_, pod) = api.post(&format!("{DEFAULT}/pods"), &json!({"metadata": {"name": "a"}, "spec": spec})).await;
    assert_eq!(pod["spec"]["terminationGracePeriodSeconds"], 1, "{pod}");
    let template = json!({"metadata": {"name": "a"}, "template": {"spec": spec}});
    let admin = corten_apiserver::Identity::admin();
    let (_, template, warnings) =
        crate::webhook_server::post_as(&api, admin, &format!("{DEFAULT}/podtemplates"), &template).await;
    assert!(warnings.concat().contains("terminationGracePeriodSeconds: must be >= 0"), "{warnings:?}");
    assert_eq!(template["template"]["spec"]["terminationGracePeriodSeconds"], -1, "{template}");
}

#[tokio::test]
async fn tls_secret_with_an_invalid_key_pair_gets_a_warning() {
    let api = Api::new().await;
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let certificate = &*CertificateParams::default().self_signed(&pair).expect("a certificate").pem();
    let other = |algorithm| KeyPair::generate_for(algorithm).expect("a key").serialize_pem();
    let block = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
    let key = &*pair.serialize_pem();
    for (certificate, key, expected) in [
        (certificate, key, None),
        (certificate, &(block("EC PARAMETERS") + key), None),
        ("oops", "oops", Some("tls: failed to find any PEM data in certificate input")),
        (key, certificate, Some("PEM inputs may have been switched")),
        (&(block("FOO") + &block("BAR")), key, Some("of the following types: [FOO BAR]")),
        (certificate, "", Some("tls: failed to find any PEM data in key input")),
        (certificate, certificate, Some("tls: found a certificate rather than a key")),
        (&block("CERTIFICATE"), key, Some("x509: malformed certificate")),
        (certificate, &block("PRIVATE KEY"), Some("tls: failed to parse private key")),
        (certificate, &other(&rcgen::PKCS_ED25519), Some("tls: private key type does not match public key type")),
        (certificate, &other(&rcgen::PKCS_ECDSA_P256_SHA256), Some("tls: private key does not match public key")),
    ] {
        let data = json!({"tls.crt": certificate, "tls.key": key});
        let secret = json!({"metadata": {"name": "a"}, "type": "kubernetes.io/tls", "stringData": data});
        let request = Request::post(format!("{DEFAULT}/secrets?dryRun=All"));
        let request = request.body(Full::new(Bytes::from(secret.to_string()))).expect("a request");
        let response = api.raw(Identity::admin(), request).await;
        let warning = response.headers().get(header::WARNING).map(|value| value.to_str().expect("text"));
        assert_eq!((response.status().as_u16(), warning.is_some()), (201, expected.is_some()), "{warning:?}");
        assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()), "{warning:?}, not {expected:?}");
    }
}

#[tokio::test]
async fn a_streamed_table_ends_with_a_row_whose_object_has_the_marker() {
    let api = Api::new().await;
    let query = "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    for kind in corten_kinds::KINDS.iter().filter(|kind| kind.verbs().contains(&"watch")) {
        let names = kind.names();
        let root = if names.group.is_empty() { "api" } else { "apis" };
        for (include, expected) in [("None", "PartialObjectMetadata"), ("Object", names.kind)] {
            let path = format!("/{root}/{}/{}", names.api_version(), names.plural);
            let request = Request::get(format!("{path}?{query}&labelSelector=none&includeObject={include}"));
            let request = request.header(header::ACCEPT, "application/json;as=Table;v=v1;g=meta.k8s.io");
            let response = api.raw(Identity::admin(), request.body(Full::default()).expect("a request")).await;
            let chunk = response.into_body().into_data_stream().next().await.expect("an event").expect("bytes");
            let event: Value = serde_json::from_slice(&chunk).expect("JSON");
            let (table, object) = (&event["object"], &event["object"]["rows"][0]["object"]);
            assert_eq!((&event["type"], &object["kind"]), (&json!("BOOKMARK"), &json!(expected)), "{path}: {event}");
            assert_eq!(object["metadata"]["annotations"], json!({"k8s.io/initial-events-end": "true"}), "{path}");
            assert_eq!(table["metadata"], json!({"resourceVersion": object["metadata"]["resourceVersion"]}), "{path}");
        }
    }
}

#[tokio::test]
async fn the_only_regular_container_is_the_default_and_an_unscheduled_pod_has_an_empty_log() {
    let api = Api::new().await;
    api.post(&format!("{DEFAULT}/serviceaccounts"), &json!({"metadata": {"name": "default"}})).await;
    let container = |name: &str| json!({"name": name, "image": "i"});
    let ambiguous = "a container name must be specified for pod two, choose one of: [init a b]";
    for (name, containers, expected) in [
        ("one", json!([container("a")]), (204, None)),
        ("two", json!([container("a"), container("b")]), (400, Some(ambiguous))),
    ] {
        let spec = json!({"initContainers": [container("init")], "containers": containers});
        api.post(&format!("{DEFAULT}/pods"), &json!({"metadata": {"name": name}, "spec": spec})).await;
        let (code, body) = api.get(&format!("{DEFAULT}/pods/{name}/log")).await;
        assert_eq!((code, body["message"].as_str()), expected);
    }
}

#[tokio::test]
async fn the_path_of_a_webhook_loses_its_trailing_slash() {
    use crate::webhook_server::{WebhookServer, allow, create, register};

    let api = Api::new().await;
    let server = WebhookServer::start(&api, |_, _| allow()).await;
    let webhook = server.webhook("check/", &["configmaps"], json!({"name": "check.example.com"}));
    register(&api, "validating", &[webhook]).await;
    create(&api, &format!("{DEFAULT}/configmaps"), json!({"metadata": {"name": "a"}})).await;
    assert_eq!(server.paths(), ["check"]);
}
