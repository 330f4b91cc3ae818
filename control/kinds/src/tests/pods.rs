//! Tests of pod and Service validation and updates.

use expect_test::expect;
use serde_json::{Value, json};

use super::{FakeClaims, create, kind, message, pod, process};
use crate::{Operation, Subresource, Warnings, WriteContext};

/// Returns the causes of a rejected create, one per line.
fn causes(name: &str, object: Value) -> String {
    let status = process(name, object, Operation::Create).expect_err("the create is rejected");
    let causes = status.details.expect("details")["causes"].as_array().cloned().unwrap_or_default();
    let text = |cause: &Value, field: &str| cause[field].as_str().unwrap_or_default().to_owned();
    causes.iter().map(|cause| format!("{}: {}\n", text(cause, "field"), text(cause, "message"))).collect()
}

fn pod_with(spec: Value) -> Value {
    let mut pod = pod();
    for (field, value) in spec.as_object().into_iter().flatten() {
        pod["spec"][field] = value.clone();
    }
    pod
}

fn pod_with_container(fields: Value) -> Value {
    let mut container = json!({"name": "c", "image": "web:1"});
    for (field, value) in fields.as_object().into_iter().flatten() {
        container[field] = value.clone();
    }
    pod_with(json!({"containers": [container]}))
}

#[test]
fn names_of_key_references_are_checked_unless_they_are_stored() {
    for source in ["secretKeyRef", "configMapKeyRef"] {
        let with_name = |name: &str| {
            pod_with_container(json!({"env": [{"name": "A", "valueFrom": {source: {"name": name, "key": "k"}}}]}))
        };
        let found = causes("Pod", with_name("b/x"));
        let expected =
            format!("spec.containers[0].env[0].valueFrom.{source}.name: Invalid value: \"b/x\": a lowercase RFC 1123");
        assert!(found.starts_with(&expected), "{found}");
        let mut old = create("Pod", with_name("b"));
        old["spec"]["containers"][0]["env"][0]["valueFrom"][source]["name"] = "b/x".into();
        let mut new = old.clone();
        new["metadata"]["labels"] = json!({"a": "b"});
        process("Pod", new, Operation::Update { old: &old }).expect("the stored pod can be updated");
    }
}

#[test]
fn invalid_containers_are_rejected() {
    let resources = json!({"limits": {"cpu": "1", "example.com/gpu": "1500m", "power": "1"}, "requests": {"cpu": "2", "hugepages-2Mi": "2Mi"}});
    expect![[r#"
        spec.containers[0].resources.limits[example.com/gpu]: Invalid value: "1500m": must be an integer
        spec.containers[0].resources.limits[power]: Invalid value: "power": must be a standard resource for containers
        spec.containers[0].resources.requests[example.com/gpu]: Invalid value: "1500m": must be an integer
        spec.containers[0].resources.requests[power]: Invalid value: "power": must be a standard resource for containers
        spec.containers[0].resources.requests: Invalid value: "2": must be less than or equal to cpu limit of 1
        spec.containers[0].resources.limits: Required value: Limit must be set for non overcommitable resources
    "#]]
    .assert_eq(&causes("Pod", pod_with_container(json!({"resources": resources}))));
    let env = json!([{"name": "a=b"}, {"name": "B", "value": "x", "valueFrom": {"fieldRef": {"fieldPath": "status.phase"}}},
        {"name": "C", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu", "divisor": "1k"}}}, {"name": "D", "valueFrom": {}}]);
    expect![[r#"
        spec.containers[0].env[0].name: Invalid value: "a=b": a valid environment variable name must consist only of printable ASCII characters other than '='
        spec.containers[0].env[1].valueFrom.fieldRef.fieldPath: Unsupported value: "status.phase": supported values: "metadata.name", "metadata.namespace", "metadata.uid", "spec.nodeName", "spec.serviceAccountName", "status.hostIP", "status.hostIPs", "status.podIP", "status.podIPs"
        spec.containers[0].env[1].valueFrom: Invalid value: "": may not be specified when `value` is not empty
        spec.containers[0].env[2].valueFrom.resourceFieldRef.divisor: Invalid value: "1k": only divisor's values 1m and 1 are supported with the cpu resource
        spec.containers[0].env[3].valueFrom: Invalid value: "": must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`
        spec.containers[0].envFrom[0]: Invalid value: "": must specify one of: `configMapRef` or `secretRef`
    "#]].assert_eq(&causes("Pod", pod_with_container(json!({"env": env, "envFrom": [{}]}))));
    let probe =
        json!({"exec": {}, "tcpSocket": {"port": 0}, "successThreshold": 2, "terminationGracePeriodSeconds": 0});
    let hook = json!({"preStop": {"sleep": {"seconds": 31}}, "stopSignal": "SIGTERM"});
    expect![[r#"
        spec.containers[0].lifecycle.preStop.sleep: Invalid value: 31: must be non-negative and less than terminationGracePeriodSeconds (30)
        spec.containers[0].livenessProbe.tcpSocket: Forbidden: may not specify more than 1 handler type
        spec.containers[0].livenessProbe.exec.command: Required value
        spec.containers[0].livenessProbe.successThreshold: Invalid value: 2: must be 1
        spec.containers[0].livenessProbe.terminationGracePeriodSeconds: Invalid value: 0: must be greater than 0
    "#]].assert_eq(&causes("Pod", pod_with_container(json!({"livenessProbe": probe, "lifecycle": hook}))));
    let context = json!({"privileged": true, "allowPrivilegeEscalation": false, "runAsUser": -1, "procMount": "Unmasked",
        "seccompProfile": {"type": "Localhost"}, "appArmorProfile": {"type": "Unconfined", "localhostProfile": "x"}});
    expect![[r#"
        spec.containers[0].securityContext.runAsUser: Invalid value: -1: must be between 0 and 2147483647, inclusive
        spec.containers[0].securityContext.procMount: Invalid value: "Unmasked": `hostUsers` must be false to use `Unmasked`
        spec.containers[0].securityContext.seccompProfile.localhostProfile: Required value: must be set when seccomp type is Localhost
        spec.containers[0].securityContext: Invalid value: {"allowPrivilegeEscalation":false,"appArmorProfile":{"localhostProfile":"x","type":"Unconfined"},"privileged":true,"procMount":"Unmasked","runAsUser":-1,"seccompProfile":{"type":"Localhost"}}: cannot set `allowPrivilegeEscalation` to false and `privileged` to true
        spec.containers[0].securityContext.appArmorProfile.localhostProfile: Invalid value: "x": can only be set when AppArmor type is Localhost
    "#]].assert_eq(&causes("Pod", pod_with_container(json!({"securityContext": context}))));
    let ports = json!([{"containerPort": 1, "hostPort": 2}, {"containerPort": 3, "hostPort": 2, "name": "8080", "hostIP": "x"}]);
    expect![[r#"
        spec.containers[0].ports[1].name: Invalid value: "8080": must contain at least one letter (a-z)
        spec.containers[0].ports[1].hostIP: Invalid value: "x": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)
        spec.containers[0].restartPolicy: Required value: must specify restartPolicy when restart rules are used
        spec.containers[0].restartPolicyRules[0].action: Unsupported value: "Stop": supported values: "Restart", "RestartAllContainers"
        spec.containers[0].restartPolicyRules[0].exitCodes: Required value: must be specified
    "#]]
        .assert_eq(&causes("Pod", pod_with_container(json!({"ports": ports, "restartPolicyRules": [{"action": "Stop"}]}))));
}

#[test]
fn invalid_pod_specs_are_rejected() {
    let volumes = json!([{"name": "a", "emptyDir": {}, "nfs": {}}, {"name": "b", "hostPath": {"path": "/a/..", "type": "X"}},
        {"name": "c", "projected": {"sources": [{}, {"serviceAccountToken": {"path": "t", "expirationSeconds": 1}}]}},
        {"name": "d", "ephemeral": {}}, {"name": "e", "fc": {}}, {"name": "e", "secret": {"secretName": "s", "defaultMode": 512}}]);
    expect![[r#"
        spec.volumes[0].nfs: Forbidden: may not specify more than 1 volume type
        spec.volumes[1].hostPath.path: Invalid value: "/a/..": must not contain '..'
        spec.volumes[1].hostPath.type: Unsupported value: "X": supported values: "", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"
        spec.volumes[2].projected.sources[1].serviceAccountToken.expirationSeconds: Invalid value: 1: may not specify a duration less than 10 minutes
        spec.volumes[3].ephemeral.volumeClaimTemplate: Required value
        spec.volumes[4].fc.targetWWNs: Required value: must specify either targetWWNs or wwids, but not both
        spec.volumes[5].name: Duplicate value: "e"
        spec.volumes[5].secret.defaultMode: Invalid value: 512: must be a number between 0 and 0777 (octal), both inclusive
    "#]].assert_eq(&causes("Pod", pod_with(json!({"volumes": volumes}))));
    let term = json!({"labelSelector": {"matchExpressions": [{"key": "a", "operator": "In"}]}, "topologyKey": ""});
    let affinity = json!({
        "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []}},
        "podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 0, "podAffinityTerm": term}]},
    });
    let spread = json!([{"maxSkew": 0, "topologyKey": "z", "whenUnsatisfiable": "ScheduleAnyway", "minDomains": 1}]);
    let tolerations = json!([{"operator": "Exists", "value": "x"}, {"key": "k", "effect": "No"}]);
    expect![[r#"
        spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms: Required value: must have at least one node selector term
        spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight: Invalid value: 0: must be in the range 1-100
        spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.labelSelector.matchExpressions[0].values: Required value: must be specified when `operator` is 'In' or 'NotIn'
        spec.affinity.podAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.topologyKey: Required value: can not be empty
        spec.topologySpreadConstraints[0].maxSkew: Invalid value: 0: must be greater than zero
        spec.topologySpreadConstraints[0].minDomains: Invalid value: 1: can only use minDomains if whenUnsatisfiable=DoNotSchedule, not ScheduleAnyway
        spec.tolerations[0].operator: Invalid value: "x": value must be empty when `operator` is 'Exists'
        spec.tolerations[1].effect: Unsupported value: "No": supported values: "NoSchedule", "PreferNoSchedule", "NoExecute"
    "#]].assert_eq(&causes(
        "Pod",
        pod_with(json!({"affinity": affinity, "topologySpreadConstraints": spread, "tolerations": tolerations})),
    ));
    let context = json!({"sysctls": [{"name": "net.a", "value": "1"}, {"name": "A", "value": "1"}], "fsGroup": -1});
    expect![[r#"
        spec.resourceClaims[0]: Invalid value: {"name":"r"}: must specify one of: `resourceClaimName`, `resourceClaimTemplateName`
        spec.ephemeralContainers[0].targetContainerName: Not found: "z"
        spec.ephemeralContainers[0].ports: Forbidden: cannot be set for an Ephemeral Container
        spec.hostNetwork: Forbidden: when `hostUsers` is false
        spec.securityContext.fsGroup: Invalid value: -1: must be between 0 and 2147483647, inclusive
        spec.securityContext.sysctls[0].name: Invalid value: "net.a": may not be specified when 'hostNetwork' is true
        spec.securityContext.sysctls[1].name: Invalid value: "A": must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*([a-z0-9][-_a-z0-9]*)?[a-z0-9](\*)?$
        spec.dnsConfig: Required value: must provide `dnsConfig` when `dnsPolicy` is None
        spec.schedulingGates[1]: Duplicate value: "a"
        spec.hostAliases[0].ip: Invalid value: "x": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)
        spec.os.name: Unsupported value: "plan9": supported values: "linux", "windows"
        spec.ephemeralContainers: Forbidden: cannot be set on create
        spec.nodeName: Forbidden: cannot be set until all schedulingGates have been cleared
    "#]].assert_eq(&causes("Pod", pod_with(json!({
        "hostNetwork": true, "hostUsers": false, "securityContext": context, "dnsPolicy": "None", "os": {"name": "plan9"},
        "schedulingGates": [{"name": "a"}, {"name": "a"}], "nodeName": "n", "hostAliases": [{"ip": "x"}],
        "resourceClaims": [{"name": "r"}], "ephemeralContainers": [{"name": "e", "image": "i", "ports": [{"containerPort": 1}], "targetContainerName": "z"}],
    }))));
}

#[test]
fn pod_updates_are_limited_to_mutable_fields() {
    let old = create(
        "Pod",
        pod_with(json!({"schedulingGates": [{"name": "g"}], "tolerations": [{"key": "k", "operator": "Exists"}]})),
    );
    let change = |edit: &dyn Fn(&mut Value)| {
        let mut new = old.clone();
        edit(&mut new);
        process("Pod", new, Operation::Update { old: &old })
    };
    assert!(change(&|pod| pod["spec"]["schedulingGates"] = json!([])).is_ok());
    assert!(change(&|pod| pod["spec"]["nodeSelector"] = json!({"a": "b"})).is_ok());
    assert!(change(&|pod| pod["spec"]["activeDeadlineSeconds"] = json!(5)).is_ok());
    assert!(
        change(&|pod| pod["spec"]["tolerations"] =
            json!([{"key": "k", "operator": "Exists"}, {"key": "l", "operator": "Exists"}]))
        .is_ok()
    );
    expect![[r#"
        Pod "a" is invalid: spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)
        + spec.containers[0].command: ["a"]"#]].assert_eq(&message(change(&|pod| pod["spec"]["containers"][0]["command"] = json!(["a"]))));
    expect![[r#"Pod "a" is invalid: spec.tolerations: Forbidden: existing toleration can not be modified except its tolerationSeconds"#]].assert_eq(&message(change(&|pod| pod["spec"]["tolerations"] = json!([]))));
    expect![[r#"Pod "a" is invalid: spec.schedulingGates[0].name: Forbidden: only deletion is allowed, but found new scheduling gate 'h'"#]].assert_eq(&message(change(&|pod| pod["spec"]["schedulingGates"] = json!([{"name": "h"}]))));
}

#[test]
fn ephemeral_containers_change_only_their_field() {
    let old = create("Pod", pod());
    let cx = WriteContext {
        now: "2026-01-01T00:00:00Z".parse().expect("a time"),
        claims: &FakeClaims,
        user: None,
        warnings: &Warnings::default(),
    };
    let subresource = |subresource: Subresource, edit: &dyn Fn(&mut Value)| {
        let mut new = old.clone();
        edit(&mut new);
        kind("Pod").process(new, Operation::UpdateSubresource { old: &old, subresource }, &cx)
    };
    let debug = json!([{"name": "debug", "image": "sh:1"}]);
    let debugged = subresource(Subresource::EphemeralContainers, &|pod| {
        pod["spec"]["ephemeralContainers"] = debug.clone();
        pod["spec"]["containers"][0]["image"] = json!("ignored");
    })
    .expect("the update succeeds");
    assert_eq!(debugged["spec"]["containers"], old["spec"]["containers"]);
    assert_eq!(debugged["spec"]["ephemeralContainers"][0]["terminationMessagePolicy"], "File");
    let mut less = debugged.clone();
    less["spec"]["ephemeralContainers"] = json!([]);
    let operation = Operation::UpdateSubresource { old: &debugged, subresource: Subresource::EphemeralContainers };
    expect![[r#"
        Pod "a" is invalid: spec.ephemeralContainers: Forbidden: existing ephemeral containers "debug" may not be removed
    "#]].assert_eq(&message(kind("Pod").process(less, operation, &cx)));
}

#[test]
fn likely_mistakes_produce_warnings() {
    let warnings = Warnings::default();
    let cx = WriteContext {
        now: "2026-01-01T00:00:00Z".parse().expect("a time"),
        claims: &FakeClaims,
        user: None,
        warnings: &warnings,
    };
    let mut pod = pod_with_container(json!({"env": [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}],
        "resources": {"limits": {"memory": "100m"}}}));
    pod["spec"]["nodeSelector"] = json!({"beta.kubernetes.io/os": "linux"});
    pod["metadata"]["name"] = json!("a.b");
    pod["metadata"]["annotations"] = json!({"scheduler.alpha.kubernetes.io/critical-pod": ""});
    let term = json!({"matchExpressions": [{"key": "beta.kubernetes.io/arch", "operator": "Exists"}]});
    let near = json!([{"weight": 1, "podAffinityTerm": {"topologyKey": "zone"}}]);
    pod["spec"]["affinity"] = json!({
        "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}},
        "podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": near},
    });
    pod["spec"]["containers"][0]["ports"] = json!([
        {"name": "a", "containerPort": 80}, {"containerPort": 80}, {"containerPort": 80, "hostPort": 8080},
    ]);
    let pod = kind("Pod").process(pod, Operation::Create, &cx).expect("the create succeeds");
    expect![[r#"
        metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended: [must not contain dots]
        spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead
        spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[0].key: beta.kubernetes.io/arch is deprecated since v1.14; use "kubernetes.io/arch" instead
        metadata.annotations[scheduler.alpha.kubernetes.io/critical-pod]: non-functional in v1.16+; use the "priorityClassName" field instead
        spec.containers[0].resources.limits[memory]: fractional byte value "100m" is invalid, must be an integer
        spec.containers[0].resources.requests[memory]: fractional byte value "100m" is invalid, must be an integer
        spec.containers[0].env[1]: hides previous definition of "A", which may be dropped when using apply
        spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]
        spec.containers[0].ports[2]: overlapping port definition with spec.containers[0].ports[0]
        spec.containers[0].ports[2]: overlapping port definition with spec.containers[0].ports[1]
        spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.labelSelector: a null labelSelector results in matching no pod"#]]
    .assert_eq(&warnings.take().join("\n"));
    let mut changed = pod.clone();
    changed["metadata"]["labels"] = json!({"a": "b"});
    kind("Pod").process(changed, Operation::Update { old: &pod }, &cx).expect("the update succeeds");
    assert_eq!(warnings.take(), Vec::<String>::new(), "pod updates do not warn");
    let ports = vec![json!({"containerPort": 80}); 1000];
    let many = pod_with(json!({"containers": [{"name": "c", "image": "i", "ports": ports}]}));
    kind("Pod").process(many, Operation::Create, &cx).expect("the create succeeds");
    assert_eq!(warnings.take().len(), 256, "warnings are capped");
}

#[test]
fn services_are_validated_and_release_allocations_on_type_change() {
    let service = |spec: Value| json!({"metadata": {"name": "a"}, "spec": spec});
    let ports = json!([{"port": 80}]);
    let mut lines = String::new();
    for spec in [
        json!({"type": "NodePort", "clusterIP": "None", "ports": ports}),
        json!({"type": "ExternalName"}),
        json!({"ports": [{"port": 80, "nodePort": 30000}], "externalTrafficPolicy": "Local", "loadBalancerClass": "x"}),
        json!({"ports": ports, "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 0}}, "trafficDistribution": "Far"}),
        json!({"ports": ports, "ipFamilies": ["IPv6"], "ipFamilyPolicy": "RequireDualStack", "externalIPs": ["127.0.0.1"]}),
        json!({"ports": ports, "clusterIP": "10.43.0.7", "clusterIPs": ["10.43.0.8"]}),
        json!({"ports": ports, "clusterIPs": ["10.43.0.8"], "loadBalancerSourceRanges": ["10.0.0.0/8"]}),
        json!({"type": "ExternalName", "externalName": "example.com", "clusterIP": "10.43.0.8"}),
        json!({"ports": [{"name": "a", "port": 80}, {"name": "b", "port": 80}]}),
    ] {
        lines.push_str(&causes("Service", service(spec)));
    }
    expect![[r#"
        spec.clusterIPs[0]: Invalid value: "None": may not be set to 'None' for NodePort services
        spec.externalName: Required value
        spec.ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'
        spec.loadBalancerClass: Forbidden: may only be used when `type` is 'LoadBalancer'
        spec.externalTrafficPolicy: Invalid value: "Local": may only be set for externally-accessible services
        spec.sessionAffinityConfig.clientIP.timeoutSeconds: Invalid value: 0: must be greater than 0 and less than 86400
        spec.trafficDistribution: Unsupported value: "Far": supported values: "PreferClose", "PreferSameNode", "PreferSameZone"
        spec.externalIPs[0]: Invalid value: "127.0.0.1": may not be in the loopback range (127.0.0.0/8, ::1/128)
        spec.clusterIPs: Invalid value: ["10.43.0.8"]: first value must match `clusterIP`
        spec.clusterIPs: Invalid value: ["10.43.0.8"]: must be empty when `clusterIP` is not specified
        spec.LoadBalancerSourceRanges: Forbidden: may only be used when `type` is 'LoadBalancer'
        spec.clusterIPs: Forbidden: may not be set for ExternalName services
        spec.ports[1]: Duplicate value: {"Name":"","Protocol":"TCP","AppProtocol":null,"Port":80,"TargetPort":0,"NodePort":0}
    "#]].assert_eq(&lines);
    let old = create(
        "Service",
        service(
            json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerClass": "a/b", "ports": ports}),
        ),
    );
    assert!(
        old["spec"]["healthCheckNodePort"].as_i64().is_some_and(|port| port != old["spec"]["ports"][0]["nodePort"])
    );
    let mut new = old.clone();
    new["spec"]["loadBalancerClass"] = "a/c".into();
    expect![[r#"Service "a" is invalid: spec.loadBalancerClass: Invalid value: "a/c": may not change once set"#]]
        .assert_eq(&message(process("Service", new, Operation::Update { old: &old })));
    let mut plain = old.clone();
    plain["spec"]["type"] = "ClusterIP".into();
    let plain = process("Service", plain, Operation::Update { old: &old }).expect("the update succeeds");
    assert_eq!(kind("Service").claims(&plain), ["clusterip/10.43.1.2"]);
    assert_eq!(plain["spec"].get("loadBalancerClass"), None);
    let mut named = plain.clone();
    named["spec"]["type"] = "ExternalName".into();
    named["spec"]["externalName"] = "example.com".into();
    let named = process("Service", named, Operation::Update { old: &plain }).expect("the update succeeds");
    assert_eq!(kind("Service").claims(&named), Vec::<String>::new());
}

#[test]
fn gated_pod_is_created_with_scheduling_gated_condition() {
    let pod = create("Pod", pod_with(json!({"schedulingGates": [{"name": "g"}]})));
    assert_eq!(pod["status"]["conditions"][0]["reason"], "SchedulingGated");
    assert_eq!(create("Pod", self::pod())["status"].get("conditions"), None);
}

#[test]
fn legacy_pod_field_selectors_are_supported() {
    let fields = kind("Pod").fields(&json!({"spec": {"nodeName": "n"}, "status": {"podIPs": [{"ip": "10.42.0.1"}]}}));
    let value =
        |name: &str| kind("Pod").field_names().iter().position(|field| *field == name).map(|at| fields[at].as_str());
    assert_eq!((value("spec.host"), value("status.podIPs")), (Some("n"), Some("")));
}

#[test]
fn pod_level_resources_determine_qos_class() {
    let class =
        |resources: Value| create("Pod", pod_with(json!({"resources": resources})))["status"]["qosClass"].clone();
    let all = json!({"cpu": "1", "memory": "1Gi"});
    assert_eq!(class(json!({"limits": all})), "Guaranteed");
    assert_eq!(class(json!({"requests": all})), "Burstable");
    assert_eq!(class(json!({})), "BestEffort");
}

#[test]
fn status_update_preserves_omitted_qos_class() {
    let old = create("Pod", pod());
    let mut new = old.clone();
    new["status"] = json!({"phase": "Running"});
    let written = process("Pod", new, Operation::UpdateStatus { old: &old }).expect("the update succeeds");
    assert_eq!(written["status"], json!({"phase": "Running", "qosClass": "BestEffort"}));
}

#[test]
fn pod_status_updates_are_validated_against_the_old_status() {
    let state = |name: &str, state: Value| json!({"name": name, "state": state});
    let ended = |code: i32| json!({"terminated": {"exitCode": code}});
    let mut old = create("Pod", pod_with(json!({"restartPolicy": "OnFailure"})));
    old["status"]["phase"] = "Succeeded".into();
    old["status"]["conditions"] = json!([{"type": "Ready", "status": "True", "observedGeneration": 3}]);
    old["status"]["containerStatuses"] = json!([state("c", ended(0)), state("d", ended(1))]);
    old["status"]["podIPs"] = json!([{"ip": "10.42.0.1"}]);
    let write = |old: &Value, status: Value| {
        let mut new = old.clone();
        new["status"] = status;
        process("Pod", new, Operation::UpdateStatus { old })
    };
    let runs = json!({"running": {}});
    // Some kubelets set only `podIP`, and omit the conditions' `observedGeneration`.
    let written = write(
        &old,
        json!({"phase": "Running", "podIP": "10.42.0.2", "conditions": [{"type": "Ready", "status": "False"}],
            "containerStatuses": [state("c", ended(0)), state("d", runs.clone())]}),
    );
    let written = written.expect("the update succeeds");
    assert_eq!(written["status"]["podIPs"], json!([{"ip": "10.42.0.2"}]));
    assert_eq!(written["status"]["conditions"][0]["observedGeneration"], 3);
    let status = json!({"qosClass": "Guaranteed", "nominatedNodeName": "A", "conditions": [{"type": "a b", "status": "True"}],
        "containerStatuses": [state("c", runs.clone())], "podIPs": [{"ip": "10.42.0.1"}, {"ip": "10.42.0.2"}]});
    let refused = write(&old, status).expect_err("the update is rejected");
    let causes = refused.details.expect("details")["causes"].as_array().cloned().unwrap_or_default();
    let fields: Vec<&str> = causes.iter().filter_map(|cause| cause["field"].as_str()).collect();
    let expected = [
        "status.conditions[0].Type",
        "status.nominatedNodeName",
        "status.qosClass",
        "status.containerStatuses[0].state",
        "status.podIPs",
    ];
    assert_eq!(fields, expected);
    // State transitions are not validated if containers have their own restart policies.
    old["spec"]["containers"][0]["restartPolicy"] = "Always".into();
    assert!(write(&old, json!({"containerStatuses": [state("c", runs)]})).is_ok());
}

#[test]
fn finished_pod_row_has_completed_condition() {
    let now = "2026-01-01T00:00:00Z".parse().expect("a time");
    let conditions = |phase: &str| {
        let pod = json!({"metadata": {"name": "a"}, "status": {"phase": phase}});
        kind("Pod").row(pod.to_string().as_bytes(), now).expect("a row").conditions
    };
    let failed = json!([{"type": "Completed", "status": "True", "reason": "Failed", "message": "The pod failed."}]);
    assert_eq!((conditions("Running"), conditions("Failed")), (None, Some(failed)));
}

#[test]
fn apparmor_annotations_and_overlapping_paths_produce_warnings() {
    let warnings = Warnings::default();
    let now = "2026-01-01T00:00:00Z".parse().expect("a time");
    let cx = WriteContext { now, claims: &FakeClaims, user: None, warnings: &warnings };
    let annotations = json!({"container.apparmor.security.beta.kubernetes.io/c": "localhost/strict"});
    let item = |path: &str| json!({"key": "k", "path": path});
    let sources = json!([{"configMap": {"name": "m", "items": [item("a/b"), item("ab")]}}, {"serviceAccountToken": {"path": "a/"}}]);
    let mut pod =
        pod_with(json!({"volumes": [{"name": "v", "secret": {"secretName": "s", "items": [item("x"), item("x")]}},
        {"name": "w", "projected": {"sources": sources}}]}));
    pod["metadata"]["annotations"] = annotations.clone();
    let pod = kind("Pod").process(pod, Operation::Create, &cx).expect("the create succeeds");
    let profile = json!({"type": "Localhost", "localhostProfile": "strict"});
    assert_eq!(pod["spec"]["containers"][0]["securityContext"]["appArmorProfile"], profile);
    let mut deployment = super::deployment();
    deployment["spec"]["template"]["metadata"]["annotations"] = annotations;
    kind("Deployment").process(deployment, Operation::Create, &cx).expect("the create succeeds");
    expect![[r#"
        metadata.annotations[container.apparmor.security.beta.kubernetes.io/c]: deprecated since v1.30; use the "appArmorProfile" field instead
        volume "v" (Secret "s"): overlapping paths: "x" with "x"
        volume "w" (Projected): overlapping paths: "a" (ServiceAccountToken) with "a/b" (ConfigMap "m")
        spec.template.metadata.annotations[container.apparmor.security.beta.kubernetes.io/c]: deprecated since v1.30; use the "appArmorProfile" field instead"#]]
    .assert_eq(&warnings.take().join("\n"));
}
