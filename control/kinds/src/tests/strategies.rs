//! Tests of what the server sets, keeps or drops in a write, and of unusual values that are valid.

use serde_json::{Value, json};

use super::{create, deployment, message, pod, process};
use crate::Operation;

fn update(kind: &str, old: &Value, edit: impl FnOnce(&mut Value)) -> Value {
    let mut new = old.clone();
    edit(&mut new);
    process(kind, new, Operation::Update { old }).expect("the update succeeds")
}

fn update_status(kind: &str, old: &Value, edit: impl FnOnce(&mut Value)) -> Value {
    let mut new = old.clone();
    edit(&mut new);
    process(kind, new, Operation::UpdateStatus { old }).expect("the status update succeeds")
}

fn service(kind: &str, ports: Value) -> Value {
    create("Service", json!({"metadata": {"name": "a"}, "spec": {"type": kind, "ports": ports}}))
}

#[test]
fn annotations_of_a_deployment_change_its_generation() {
    let old = create("Deployment", deployment());
    for (key, generation) in [("kubernetes.io/change-cause", 2), ("deployment.kubernetes.io/revision", 1)] {
        let new = update("Deployment", &old, |new| new["metadata"]["annotations"] = json!({key: "1"}));
        assert_eq!(new["metadata"]["generation"], generation, "{key}");
    }
}

#[test]
fn a_load_balancer_controller_writes_its_finalizer_with_the_status() {
    let old = service("LoadBalancer", json!([{"port": 80}]));
    let balanced = update_status("Service", &old, |new| {
        new["metadata"]["finalizers"] = json!(["example.com/cleanup"]);
        new["status"]["loadBalancer"]["ingress"] = json!([{"ip": "192.0.2.1"}, {"hostname": "example.com"}]);
    });
    assert_eq!(balanced["metadata"]["finalizers"], json!(["example.com/cleanup"]));
    assert_eq!(
        balanced["status"]["loadBalancer"]["ingress"],
        json!([{"ip": "192.0.2.1", "ipMode": "VIP"}, {"hostname": "example.com"}])
    );
    let plain = update("Service", &balanced, |new| new["spec"]["type"] = "ClusterIP".into());
    assert_eq!(plain["status"], json!({"loadBalancer": {}}));
}

#[test]
fn node_ports_are_shared_by_protocols_and_follow_the_port_name() {
    let numbers = |service: &Value| -> Vec<Value> {
        service["spec"]["ports"].as_array().into_iter().flatten().map(|port| port["nodePort"].clone()).collect()
    };
    let old = service(
        "NodePort",
        json!([{"name": "tcp", "port": 53}, {"name": "udp", "port": 53, "protocol": "UDP"}, {"name": "web", "port": 80}]),
    );
    assert_eq!(numbers(&old), [30000, 30000, 30001]);
    let new = update("Service", &old, |new| {
        new["spec"]["ports"] = json!([{"name": "new", "port": 80}, {"name": "web", "port": 8080},
            {"name": "tcp", "port": 53}, {"name": "udp", "port": 53, "protocol": "UDP"}]);
    });
    assert_eq!(numbers(&new), [30002, 30001, 30000, 30000]);
}

#[test]
fn label_keys_are_merged_into_selectors_once() {
    let mut pod = pod();
    pod["metadata"]["labels"] = json!({"hash": "1"});
    pod["spec"]["topologySpreadConstraints"] = json!([{"maxSkew": 1, "topologyKey": "zone",
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}, "matchLabelKeys": ["hash", "absent"]}]);
    let created = create("Pod", pod);
    assert_eq!(
        created["spec"]["topologySpreadConstraints"][0]["labelSelector"],
        json!({"matchExpressions": [{"key": "hash", "operator": "In", "values": ["1"]}]})
    );
    assert_eq!(create("Pod", created.clone())["spec"], created["spec"]);
}

#[test]
fn a_zero_request_is_not_guaranteed() {
    let mut pod = pod();
    pod["spec"]["containers"][0]["resources"] =
        json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "0"}});
    assert_eq!(create("Pod", pod)["status"]["qosClass"], "Burstable");
}

#[test]
fn a_claim_can_be_resubmitted_with_one_data_source_field() {
    let claim = json!({"metadata": {"name": "a"}, "spec": {"accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}, "dataSource": {"kind": "PersistentVolumeClaim", "name": "b"}}});
    let old = create("PersistentVolumeClaim", claim.clone());
    assert_eq!(update("PersistentVolumeClaim", &old, |new| *new = claim), old);
}

#[test]
fn a_resumed_job_gets_a_new_start_time() {
    let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
    let mut old = create("Job", json!({"metadata": {"name": "a", "uid": "u"}, "spec": {"template": template}}));
    old["status"] =
        json!({"startTime": "2026-01-01T00:00:00Z", "conditions": [{"type": "Suspended", "status": "True"}]});
    let mut new = old.clone();
    new["status"]["startTime"] = "2026-01-02T00:00:00Z".into();
    assert!(message(process("Job", new.clone(), Operation::UpdateStatus { old: &old })).contains("status.startTime"));
    new["status"]["conditions"][0]["status"] = "False".into();
    process("Job", new, Operation::UpdateStatus { old: &old }).expect("the status update succeeds");
}

#[test]
fn unusual_values_are_valid() {
    let template = |spec: Value| ("PodTemplate", json!({"metadata": {"name": "a"}, "template": {"spec": spec}}));
    let containers = json!([{"name": "c", "image": "i"}]);
    let rule = json!({"action": "Restart", "exitCodes": {"operator": "NotIn"}});
    let inline = json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": "d", "volumeHandle": "h"}});
    let flow_rule = json!({"subjects": [{"kind": "User", "user": {"name": "u"}}],
        "nonResourceRules": [{"verbs": ["list"], "nonResourceURLs": ["/a"]}]});
    let request = json!({"name": "r", "exactly": {"deviceClassName": "c", "tolerations": [{"effect": "None"}]}});
    let term = |key: &str| json!({"matchExpressions": [{"key": key, "operator": "Exists"}]});
    let slice = json!({"driver": "d", "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1},
        "perDeviceNodeSelection": true,
        "devices": [{"name": "d", "nodeSelector": {"nodeSelectorTerms": [term("a"), term("b")]}}]});
    for (kind, object) in [
        (
            "FlowSchema",
            json!({"metadata": {"name": "a"}, "spec": {"priorityLevelConfiguration": {"name": "l"}, "rules": [flow_rule]}}),
        ),
        ("ResourceClaim", json!({"metadata": {"name": "a"}, "spec": {"devices": {"requests": [request]}}})),
        ("ResourceSlice", json!({"metadata": {"name": "a"}, "spec": slice})),
        template(json!({"containers": [{"name": "c", "image": " "}], "volumes": [{"name": "v", "image": {}}]})),
        template(json!({"containers": containers, "schedulerName": "My/Scheduler"})),
        template(json!({"containers": containers, "dnsConfig": {"searches": ["_a._b.example.com."]}})),
        template(json!({"containers": [{"name": "c", "image": "i", "lifecycle": {"stopSignal": "SIGUSR1"}}]})),
        template(
            json!({"containers": [{"name": "c", "image": "i", "restartPolicy": "Never", "restartPolicyRules": [rule]}]}),
        ),
        ("Event", json!({"metadata": {"name": "system:node.1", "namespace": "default"}, "involvedObject": {}})),
        ("PodDisruptionBudget", json!({"metadata": {"name": "My_Budget"}})),
        ("Lease", json!({"metadata": {"name": "a", "finalizers": ["mine"]}})),
        ("EndpointSlice", json!({"metadata": {"name": "a"}, "addressType": "IPv4", "ports": [{"port": 0}]})),
        (
            "CSINode",
            json!({"metadata": {"name": "a"}, "spec": {"drivers": [{"name": "d", "nodeID": "n".repeat(256)}]}}),
        ),
        (
            "VolumeAttachment",
            json!({"metadata": {"name": "a"}, "spec": {"attacher": "d", "nodeName": "n", "source": {"inlineVolumeSpec": inline}}}),
        ),
    ] {
        let result = process(kind, object.clone(), Operation::Create);
        assert_eq!(result.err().map(|status| status.message), None, "{object}");
    }
}

#[test]
fn the_type_of_a_claim_template_is_replaced() {
    let mut set = deployment();
    set["spec"]["volumeClaimTemplates"] = json!([{"apiVersion": "apps/v1", "kind": "", "metadata": {"name": "d"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]);
    let claim = &create("StatefulSet", set)["spec"]["volumeClaimTemplates"][0];
    assert_eq!((&claim["apiVersion"], &claim["kind"]), (&json!("v1"), &json!("PersistentVolumeClaim")));
}
