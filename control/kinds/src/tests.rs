//! Tests of defaulting, validation and table columns.

mod golden;
mod networking;
mod pods;
mod resize;
mod services;
mod status;
mod storage;
mod stored;
mod strategies;
mod workloads;

use std::net::IpAddr;

use corten_api::status::Status;
use serde_json::{Value, json};

use crate::{AnyKind, Cidr, Claims, Deletion, KINDS, Operation, Warnings, WriteContext};

struct FakeClaims;

impl Claims for FakeClaims {
    fn is_free(&self, claim: &str) -> bool {
        claim != "clusterip/10.43.1.1"
    }

    fn random(&self, _bound: usize) -> usize {
        0
    }

    fn service_ranges(&self) -> Vec<Cidr> {
        vec![(IpAddr::from([10, 43, 0, 0]), 16)]
    }

    fn service_families(&self) -> &[&'static str] {
        &["IPv4"]
    }
}

fn kind(name: &str) -> &'static dyn AnyKind {
    &**KINDS.iter().find(|kind| kind.names().kind == name).expect("a kind")
}

fn process(name: &str, new: Value, operation: Operation<'_>) -> Result<Value, Status> {
    let now = "2026-01-01T00:00:00Z".parse().expect("a time");
    kind(name).process(
        new,
        operation,
        &WriteContext { now, claims: &FakeClaims, user: None, warnings: &Warnings::default() },
    )
}

fn create(name: &str, new: Value) -> Value {
    process(name, new, Operation::Create).expect("the write succeeds")
}

fn message(result: Result<Value, Status>) -> String {
    result.expect_err("the write is rejected").message
}

fn pod() -> Value {
    json!({"metadata": {"name": "a", "namespace": "default"}, "spec": {"containers": [{"name": "c", "image": "web:1"}]}})
}

fn deployment() -> Value {
    let labels = json!({"app": "web"});
    json!({"metadata": {"name": "web", "namespace": "default"}, "spec": {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "web:1"}]}},
    }})
}

#[test]
fn every_kind_fills_its_columns_and_fields() {
    let now = "2026-01-01T00:00:00Z".parse().expect("a time");
    for kind in KINDS.iter() {
        let names = kind.stored();
        let empty = json!({"apiVersion": names.api_version(), "kind": names.kind, "metadata": {"name": "a"},
            "involvedObject": {}, "addressType": "IPv4", "endpoints": []});
        let cells = kind.row(empty.to_string().as_bytes(), now).expect("a row of an empty object").cells;
        assert_eq!(cells.len(), kind.columns().len(), "{names}");
        assert_eq!(kind.fields(&empty).len(), kind.field_names().len(), "{names}");
    }
}

#[test]
fn kinds_declare_delete_response_and_orphaning() {
    let shown = KINDS.iter().filter(|kind| kind.returns_deleted_object()).map(|kind| kind.names().plural);
    let orphaning = KINDS.iter().filter(|kind| kind.orphans_dependents()).map(|kind| kind.names().plural);
    let mut shown: Vec<&str> = shown.collect();
    shown.sort_unstable();
    expect_test::expect!["csidrivers csinodes deviceclasses persistentvolumeclaims persistentvolumes pods podtemplates resourceclaims resourceclaimtemplates resourcequotas resourceslices serviceaccounts services storageclasses volumeattachments volumeattributesclasses"].assert_eq(&shown.join(" "));
    expect_test::expect!["replicationcontrollers jobs"].assert_eq(&orphaning.collect::<Vec<_>>().join(" "));
    assert!(kind("Job").orphan_warning().is_some_and(|text| text.starts_with("child pods are preserved by default")));
}

#[test]
fn pod_defaults_are_applied() {
    expect_test::expect![[r#"
        {
          "apiVersion": "v1",
          "kind": "Pod",
          "metadata": {
            "generation": 1,
            "name": "a",
            "namespace": "default"
          },
          "spec": {
            "containers": [
              {
                "image": "web:1",
                "imagePullPolicy": "IfNotPresent",
                "name": "c",
                "resources": {},
                "terminationMessagePath": "/dev/termination-log",
                "terminationMessagePolicy": "File"
              }
            ],
            "dnsPolicy": "ClusterFirst",
            "enableServiceLinks": true,
            "restartPolicy": "Always",
            "schedulerName": "default-scheduler",
            "securityContext": {},
            "terminationGracePeriodSeconds": 30
          },
          "status": {
            "phase": "Pending",
            "qosClass": "BestEffort"
          }
        }"#]]
    .assert_eq(&serde_json::to_string_pretty(&create("Pod", pod())).expect("JSON"));
}

#[test]
fn processing_is_idempotent() {
    let objects = [
        ("Pod", pod()),
        ("Deployment", deployment()),
        ("ReplicaSet", deployment()),
        ("Namespace", json!({"metadata": {"name": "a"}})),
        ("Secret", json!({"metadata": {"name": "a"}, "stringData": {"k": "v"}})),
        ("Service", json!({"metadata": {"name": "a"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}})),
        ("ConfigMap", json!({"metadata": {"name": "a"}, "data": {"k": "v"}})),
    ];
    for (name, object) in objects {
        let once = create(name, object);
        let twice = process(name, once.clone(), Operation::Update { old: &once }).expect("the update succeeds");
        assert_eq!(twice, once, "{name}");
    }
}

#[test]
fn validation_errors_include_field_paths() {
    let mut lines = Vec::new();
    let mut check = |name: &str, object: Value| lines.push(message(process(name, object, Operation::Create)));
    check("Pod", json!({"metadata": {"name": "A_b"}, "spec": {"containers": []}}));
    check(
        "Pod",
        json!({"metadata": {"name": "a"}, "spec": {"restartPolicy": "Sometimes", "containers": [
            {"name": "c", "image": "x", "volumeMounts": [{"name": "v", "mountPath": "/v"}], "ports": [{"containerPort": 70000}]},
            {"name": "c"},
        ]}}),
    );
    let mut wrong = deployment();
    wrong["spec"]["template"]["metadata"]["labels"]["app"] = "other".into();
    wrong["spec"]["replicas"] = (-1).into();
    check("Deployment", wrong);
    check("Service", json!({"metadata": {"name": "1.a"}, "spec": {"ports": [{"port": 0, "protocol": "ICMP"}]}}));
    check("ConfigMap", json!({"metadata": {"name": "a"}, "data": {"a/b": "x"}}));
    check("Secret", json!({"metadata": {"name": "a"}, "type": "kubernetes.io/tls"}));
    let owner = |kind: &str| json!({"apiVersion": "v1", "kind": kind, "name": "a", "uid": "u", "controller": true});
    let owned = json!({"name": "a", "generateName": "A_b-", "finalizers": ["mine", "orphan", "foregroundDeletion"],
        "ownerReferences": [owner("Pod"), owner("Event")]});
    check("ConfigMap", json!({"metadata": owned}));
    expect_test::expect![[r#"
        Pod "A_b" is invalid: [metadata.name: Invalid value: "A_b": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*'), spec.containers: Required value]
        Pod "a" is invalid: [spec.containers[0].ports[0].containerPort: Invalid value: 70000: must be between 1 and 65535, inclusive, spec.containers[0].volumeMounts[0].name: Not found: "v", spec.containers[1].image: Required value, spec.containers[1].name: Duplicate value: "c", spec.restartPolicy: Unsupported value: "Sometimes": supported values: "Always", "OnFailure", "Never"]
        Deployment.apps "web" is invalid: [spec.replicas: Invalid value: -1: must be greater than or equal to 0, spec.template.metadata.labels: Invalid value: {"app":"other"}: `selector` does not match template `labels`]
        Service "1.a" is invalid: [metadata.name: Invalid value: "1.a": must not contain dots, spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive, spec.ports[0].protocol: Unsupported value: "ICMP": supported values: "SCTP", "TCP", "UDP", spec.ports[0].targetPort: Invalid value: 0: must be between 1 and 65535, inclusive]
        ConfigMap "a" is invalid: data[a/b]: Invalid value: "a/b": a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')
        Secret "a" is invalid: [data[tls.crt]: Required value, data[tls.key]: Required value]
        ConfigMap "a" is invalid: [metadata.generateName: Invalid value: "A_b-": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*'), metadata.finalizers: Invalid value: ["mine","orphan","foregroundDeletion"]: finalizer orphan and foregroundDeletion cannot be both set, metadata.ownerReferences: Invalid value: {"apiVersion":"v1","controller":true,"kind":"Event","name":"a","uid":"u"}: /v1, Kind=Event is disallowed from being an owner, metadata.ownerReferences: Invalid value: [{"apiVersion":"v1","controller":true,"kind":"Pod","name":"a","uid":"u"},{"apiVersion":"v1","controller":true,"kind":"Event","name":"a","uid":"u"}]: Only one reference can have Controller set to true. Found "true" in references for Pod/a and Event/a, metadata.finalizers[0]: Invalid value: "mine": name is neither a standard finalizer name nor is it fully qualified]"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn volume_paths_cannot_escape_the_volume() {
    let mounts = json!([
        {"name": "v", "mountPath": "/a", "subPath": "../.."},
        {"name": "v", "mountPath": "/b", "subPath": "/etc"},
        {"name": "v", "mountPath": "/c", "subPathExpr": "a/../$(NAME)"},
        {"name": "v", "mountPath": "/d", "subPath": "a..b/c"},
    ]);
    let item = |path: &str| json!({"key": "k", "path": path});
    let volumes = json!([
        {"name": "v", "configMap": {"name": "m", "items": [item("../../x"), item("/x"), item("..data"), item("")]}},
        {"name": "s", "secret": {"secretName": "s", "items": [item("a/../b"), item("a/b")]}},
        {"name": "d", "downwardAPI": {"items": [{"path": "../x", "fieldRef": {"fieldPath": "metadata.name"}}]}},
        {"name": "p", "projected": {"sources": [
            {"serviceAccountToken": {"path": "../token"}}, {"configMap": {"name": "m", "items": [item("/x")]}},
        ]}},
    ]);
    let pod = json!({"metadata": {"name": "a"}, "spec": {
        "volumes": volumes, "containers": [{"name": "c", "image": "x", "volumeMounts": mounts}],
    }});
    let status = process("Pod", pod, Operation::Create).expect_err("the write is rejected");
    let causes = status.details.expect("details")["causes"].as_array().cloned().unwrap_or_default();
    let text = |cause: &Value, field: &str| cause[field].as_str().unwrap_or_default().to_owned();
    let lines: Vec<String> =
        causes.iter().map(|cause| format!("{}: {}", text(cause, "field"), text(cause, "message"))).collect();
    expect_test::expect![[r#"
        spec.volumes[0].configMap.items[0].path: Invalid value: "../../x": must not contain '..'
        spec.volumes[0].configMap.items[1].path: Invalid value: "/x": must be a relative path
        spec.volumes[0].configMap.items[2].path: Invalid value: "..data": must not start with '..'
        spec.volumes[0].configMap.items[3].path: Required value
        spec.volumes[1].secret.items[0].path: Invalid value: "a/../b": must not contain '..'
        spec.volumes[2].downwardAPI.items[0].path: Invalid value: "../x": must not contain '..'
        spec.volumes[3].projected.sources[0].serviceAccountToken.path: Invalid value: "../token": must not contain '..'
        spec.volumes[3].projected.sources[1].configMap.items[0].path: Invalid value: "/x": must be a relative path
        spec.containers[0].volumeMounts[0].subPath: Invalid value: "../..": must not contain '..'
        spec.containers[0].volumeMounts[1].subPath: Invalid value: "/etc": must be a relative path
        spec.containers[0].volumeMounts[2].subPathExpr: Invalid value: "a/../$(NAME)": must not contain '..'"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn cluster_ip_must_be_in_service_range() {
    let service = |ip: &str| json!({"metadata": {"name": "a"}, "spec": {"clusterIP": ip, "ports": [{"port": 80}]}});
    assert_eq!(
        message(process("Service", service("1.2.3.4"), Operation::Create)),
        "Service \"a\" is invalid: spec.clusterIPs: Invalid value: [\"1.2.3.4\"]: failed to allocate IP 1.2.3.4: the provided IP (1.2.3.4) is not in the valid range. The range of valid IPs is 10.43.0.0/16"
    );
    for (ip, valid) in
        [("10.43.0.0", false), ("10.43.255.255", false), ("10.44.0.1", false), ("10.43.0.1", true), ("None", true)]
    {
        assert_eq!(process("Service", service(ip), Operation::Create).is_ok(), valid, "{ip}");
    }
}

#[test]
fn service_is_allocated_free_cluster_ip_and_node_ports() {
    let service =
        create("Service", json!({"metadata": {"name": "a"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}}));
    assert_eq!(service["spec"]["clusterIP"], "10.43.1.2");
    assert_eq!(service["spec"]["ports"][0]["nodePort"], 30000);
    assert_eq!(kind("Service").claims(&service), ["clusterip/10.43.1.2", "nodeport/TCP/30000"]);
    let mut changed = service.clone();
    changed["spec"]["type"] = "ClusterIP".into();
    changed["spec"].as_object_mut().expect("a map").remove("clusterIP");
    changed["spec"].as_object_mut().expect("a map").remove("clusterIPs");
    let changed = process("Service", changed, Operation::Update { old: &service }).expect("the update succeeds");
    assert_eq!(kind("Service").claims(&changed), ["clusterip/10.43.1.2"]);
    let mut moved = service.clone();
    moved["spec"]["clusterIP"] = "10.43.0.99".into();
    assert!(
        message(process("Service", moved, Operation::Update { old: &service })).contains("may not change once set")
    );
}

#[test]
fn generation_increments_only_on_spec_changes() {
    let old = create("Deployment", deployment());
    let mut labelled = old.clone();
    labelled["metadata"]["labels"] = json!({"a": "b"});
    let labelled = process("Deployment", labelled, Operation::Update { old: &old }).expect("the update succeeds");
    assert_eq!(labelled["metadata"]["generation"], 1);
    let mut scaled = old.clone();
    scaled["spec"]["replicas"] = 5.into();
    scaled["status"] = json!({"replicas": 9});
    let scaled = process("Deployment", scaled, Operation::Update { old: &old }).expect("the update succeeds");
    assert_eq!((&scaled["metadata"]["generation"], scaled.get("status")), (&json!(2), old.get("status")));
    let mut status = old.clone();
    status["status"] = json!({"replicas": 3});
    status["spec"]["replicas"] = 7.into();
    let status = process("Deployment", status, Operation::UpdateStatus { old: &old }).expect("the update succeeds");
    assert_eq!((&status["spec"]["replicas"], &status["status"]["replicas"]), (&json!(1), &json!(3)));
}

#[test]
fn changes_to_immutable_fields_are_rejected() {
    let old = create("Pod", pod());
    let change = |path: &str, value: Value| {
        let mut new = old.clone();
        *new.pointer_mut(path).expect("a field") = value;
        process("Pod", new, Operation::Update { old: &old })
    };
    assert!(change("/spec/containers/0/image", json!("web:2")).is_ok());
    assert!(message(change("/spec/dnsPolicy", json!("None"))).contains("pod updates may not change fields other than"));
    let old = create("Deployment", deployment());
    let mut new = old.clone();
    new["spec"]["selector"]["matchLabels"] = json!({"app": "other"});
    new["spec"]["template"]["metadata"]["labels"] = json!({"app": "other"});
    assert!(message(process("Deployment", new, Operation::Update { old: &old })).contains("field is immutable"));
    let old = create("ConfigMap", json!({"metadata": {"name": "a"}, "immutable": true, "data": {"a": "b"}}));
    let mut new = old.clone();
    new["data"]["a"] = "c".into();
    assert!(message(process("ConfigMap", new, Operation::Update { old: &old })).contains("immutable"));
}

#[test]
fn a_node_gains_only_a_pod_cidr_of_the_other_family() {
    let update = |before: &str, after: &str| {
        let list = |text: &str| json!(text.split(' ').collect::<Vec<_>>());
        let old = create("Node", json!({"metadata": {"name": "n"}, "spec": {"podCIDRs": list(before)}}));
        let mut new = old.clone();
        new["spec"] = json!({"podCIDR": list(after)[0], "podCIDRs": list(after)});
        process("Node", new, Operation::Update { old: &old }).is_ok()
    };
    for (before, after, is_allowed) in [
        ("10.42.0.0/24", "10.42.0.0/24 fd00::/64", true),
        ("10.42.0.0/24", "10.42.0.0/24 10.42.1.0/24", false),
        ("10.42.0.0/24", "fd00::/64 10.42.0.0/24", false),
        ("10.42.0.0/24", "10.42.1.0/24 fd00::/64", false),
        ("10.42.0.0/24 fd00::/64", "10.42.0.0/24 fd01::/64", false),
        ("10.42.0.0/24 fd00::/64", "10.42.0.0/24", false),
    ] {
        assert_eq!(update(before, after), is_allowed, "{before} to {after}");
    }
}

#[test]
fn existing_invalid_finalizer_does_not_block_updates() {
    let mut old = create("ConfigMap", json!({"metadata": {"name": "a", "finalizers": ["example.com/a"]}}));
    old["metadata"]["finalizers"] = json!(["mine", "example.com/a"]);
    let change = |finalizers: Value| {
        let mut new = old.clone();
        new["metadata"]["finalizers"] = finalizers;
        process("ConfigMap", new, Operation::Update { old: &old })
    };
    assert!(change(json!(["mine"])).is_ok());
    assert!(message(change(json!(["mine", "yours"]))).contains("metadata.finalizers[1]: Invalid value: \"yours\""));
}

#[test]
fn fields_dropped_upstream_are_dropped() {
    let secret = json!({"name": "s", "namespace": "other", "kind": "Secret"});
    let account = create("ServiceAccount", json!({"metadata": {"name": "a"}, "secrets": [secret]}));
    assert_eq!(account["secrets"], json!([{"name": "s"}]));
    let spec = json!({"holderIdentity": "a", "strategy": "OldestEmulationVersion", "preferredHolder": "b"});
    let lease = create("Lease", json!({"metadata": {"name": "l"}, "spec": spec}));
    assert_eq!(lease["spec"], json!({"holderIdentity": "a"}));
}

#[test]
fn only_scheduled_unfinished_pods_are_deleted_gracefully() {
    let kind = kind("Pod");
    let mut pod = create("Pod", pod());
    assert_eq!(kind.deletion(&pod, None), Deletion::Immediate);
    pod["spec"]["nodeName"] = "n".into();
    assert_eq!(kind.deletion(&pod, None), Deletion::Graceful { seconds: 30 });
    assert_eq!(kind.deletion(&pod, Some(5)), Deletion::Graceful { seconds: 5 });
    assert_eq!(kind.deletion(&pod, Some(0)), Deletion::Immediate);
    pod["status"]["phase"] = "Succeeded".into();
    assert_eq!(kind.deletion(&pod, None), Deletion::Immediate);
}

#[test]
fn pod_status_column_reflects_container_state() {
    let now = "2026-01-01T00:10:00Z".parse().expect("a time");
    let show = |status: Value, deleted: bool| {
        let mut pod = create("Pod", pod());
        pod["status"] = status;
        if deleted {
            pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        let cells = kind("Pod").row(pod.to_string().as_bytes(), now).expect("a row").cells;
        cells[1..4].iter().map(|cell| cell.as_str().unwrap_or_default().to_owned()).collect::<Vec<_>>().join(" | ")
    };
    let container = |state: Value, ready: bool, restarts: i32| {
        json!({"phase": "Running", "containerStatuses": [{"name": "c", "ready": ready, "restartCount": restarts,
            "image": "", "imageID": "", "state": state,
            "lastState": {"terminated": {"exitCode": 1, "finishedAt": "2026-01-01T00:09:30Z"}}}]})
    };
    // The first container has completed, the second is running, and the third has exited with `code`.
    let two = |code: i32| {
        let state = |state: Value, ready: bool| json!({"name": "c", "ready": ready, "state": state});
        json!({"phase": "Running", "containerStatuses": [
            state(json!({"terminated": {"exitCode": 0, "reason": "Completed"}}), false),
            state(json!({"running": {}}), true),
            state(json!({"terminated": {"exitCode": code, "reason": if code == 0 { "Completed" } else { "Error" }}}), false),
        ]})
    };
    let lines = [
        show(json!({"phase": "Pending"}), false),
        show(container(json!({"running": {}}), true, 0), false),
        show(container(json!({"waiting": {"reason": "CrashLoopBackOff"}}), false, 3), false),
        show(container(json!({"terminated": {"exitCode": 2}}), false, 0), false),
        show(container(json!({"running": {}}), true, 0), true),
        show(two(0), false),
        show(two(1), false),
    ];
    expect_test::expect![[r#"
        0/1 | Pending | 0
        1/1 | Running | 0
        0/1 | CrashLoopBackOff | 3 (30s ago)
        0/1 | ExitCode:2 | 0
        1/1 | Terminating | 0
        1/1 | NotReady | 0
        1/1 | Error | 0"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn cells_show_optional_fields() {
    let now = "2026-01-01T00:10:00Z".parse().expect("a time");
    let row = |name: &str, object: Value| {
        let cells = kind(name).row(object.to_string().as_bytes(), now).expect("a row").cells;
        cells.iter().map(|cell| cell.as_str().unwrap_or("-").to_owned()).collect::<Vec<_>>().join(" | ")
    };
    let roles = json!({"kubernetes.io/role": "worker", "node-role.kubernetes.io/db": "",
        "node-role.kubernetes.io/worker": ""});
    let info = json!({"kernelVersion": "6.1", "architecture": "arm64"});
    let class = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
    let subset = json!({"addresses": [{"ip": "::1"}, {"ip": "::2"}], "ports": [{"port": 1}, {"port": 2}]});
    let lines = [
        row("Node", json!({"metadata": {"name": "n", "labels": roles}, "status": {"nodeInfo": info}})),
        row("ServiceAccount", json!({"metadata": {"name": "a"}, "secrets": [{"name": "s"}]})),
        row("IngressClass", json!({"metadata": {"name": "c", "annotations": class}, "spec": {"controller": "a/b"}})),
        row("Endpoints", json!({"metadata": {"name": "e"}, "subsets": [subset]})),
        row(
            "EndpointSlice",
            json!({"metadata": {"name": "s"}, "addressType": "IPv4", "endpoints": [],
            "ports": [{"name": "http"}, {"port": 80}]}),
        ),
        row(
            "Event",
            json!({"metadata": {"name": "e"}, "involvedObject": {"kind": "Node"}, "source": {},
            "reportingComponent": "c", "reportingInstance": "c-1"}),
        ),
    ];
    expect_test::expect![[r#"
        n | Unknown | db,worker | <unknown> |  | <none> | <none> | <unknown> | 6.1 (arm64) | <unknown>
        a | <unknown>
        c (default) | a/b | <none> | <unknown>
        e | [::1]:1,[::2]:1,[::1]:2 + 1 more... | <unknown>
        s | IPv4 | http,80 | <unset> | <unknown>
        <unknown> | - | - | node |  | c, c-1 |  | <unknown> | - | e"#]]
    .assert_eq(&lines.join("\n"));
}
