//! Tests of Services in single-stack and dual-stack clusters.

use std::net::IpAddr;

use corten_api::status::Status;
use expect_test::expect;
use serde_json::{Value, json};

use super::kind;
use crate::{Cidr, Claims, Operation, Warnings, WriteContext};

/// A cluster with an IPv4 range, and an IPv6 range if there are two families.
struct Cluster(&'static [&'static str]);

impl Claims for Cluster {
    fn is_free(&self, _claim: &str) -> bool {
        true
    }

    fn random(&self, _bound: usize) -> usize {
        0
    }

    fn service_ranges(&self) -> Vec<Cidr> {
        let second = "fd00::".parse().expect("an address");
        [(IpAddr::from([10, 0, 0, 0]), 24), (second, 112)][..self.0.len()].to_vec()
    }

    fn service_families(&self) -> &[&'static str] {
        self.0
    }
}

const SINGLE: Cluster = Cluster(&["IPv4"]);
const DUAL: Cluster = Cluster(&["IPv4", "IPv6"]);

fn write(cluster: &Cluster, new: Value, operation: Operation<'_>) -> Result<Value, Status> {
    let now = "2026-01-01T00:00:00Z".parse().expect("a time");
    let cx = WriteContext { now, claims: cluster, user: None, warnings: &Warnings::default() };
    kind("Service").process(new, operation, &cx)
}

fn service(fields: Value) -> Value {
    let mut spec = json!({"ports": [{"port": 80}], "selector": {"a": "b"}});
    for (field, value) in fields.as_object().into_iter().flatten() {
        spec[field] = value.clone();
    }
    json!({"metadata": {"name": "a"}, "spec": spec})
}

/// Formats a Service's IP family policy, families and cluster IPs, or its validation error.
fn summary(result: &Result<Value, Status>) -> String {
    match result {
        Err(status) => status.message.replace("Service \"a\" is invalid: ", ""),
        Ok(service) => {
            let spec = &service["spec"];
            let policy = spec["ipFamilyPolicy"].as_str().unwrap_or_default();
            format!("{policy} {} {}", spec["ipFamilies"], spec["clusterIPs"])
        }
    }
}

#[test]
fn ip_families_follow_the_spec_and_cluster_configuration() {
    let mut lines = String::new();
    for fields in [
        json!({}),
        json!({"ipFamilyPolicy": "PreferDualStack"}),
        json!({"ipFamilyPolicy": "RequireDualStack"}),
        json!({"ipFamilies": ["IPv6"]}),
        json!({"ipFamilies": ["IPv6", "IPv4"]}),
        json!({"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv6"]}),
        json!({"clusterIP": "fd00::9"}),
        json!({"clusterIP": "fd00::9", "clusterIPs": ["fd00::9", "10.0.0.9"], "ipFamilyPolicy": "RequireDualStack"}),
        json!({"clusterIP": "10.0.0.9", "ipFamilies": ["IPv6"]}),
        json!({"clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9", "10.0.0.8"], "ipFamilyPolicy": "RequireDualStack"}),
        json!({"clusterIP": "None"}),
        json!({"clusterIP": "None", "selector": null}),
    ] {
        let create = |cluster| summary(&write(cluster, service(fields.clone()), Operation::Create));
        lines.push_str(&format!("{fields}\n  single: {}\n  dual:   {}\n", create(&SINGLE), create(&DUAL)));
    }
    expect![[r#"
        {}
          single: SingleStack ["IPv4"] ["10.0.0.17"]
          dual:   SingleStack ["IPv4"] ["10.0.0.17"]
        {"ipFamilyPolicy":"PreferDualStack"}
          single: PreferDualStack ["IPv4"] ["10.0.0.17"]
          dual:   PreferDualStack ["IPv4","IPv6"] ["10.0.0.17","fd00::101"]
        {"ipFamilyPolicy":"RequireDualStack"}
          single: spec.ipFamilyPolicy: Invalid value: "RequireDualStack": this cluster is not configured for dual-stack services
          dual:   RequireDualStack ["IPv4","IPv6"] ["10.0.0.17","fd00::101"]
        {"ipFamilies":["IPv6"]}
          single: spec.ipFamilies[0]: Invalid value: "IPv6": not configured on this cluster
          dual:   SingleStack ["IPv6"] ["fd00::101"]
        {"ipFamilies":["IPv6","IPv4"]}
          single: [spec.ipFamilyPolicy: Invalid value: "SingleStack": must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified, spec.ipFamilies[0]: Invalid value: "IPv6": not configured on this cluster]
          dual:   spec.ipFamilyPolicy: Invalid value: "SingleStack": must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified
        {"ipFamilyPolicy":"PreferDualStack","ipFamilies":["IPv6"]}
          single: spec.ipFamilies[0]: Invalid value: "IPv6": not configured on this cluster
          dual:   PreferDualStack ["IPv6","IPv4"] ["fd00::101","10.0.0.17"]
        {"clusterIP":"fd00::9"}
          single: spec.clusterIPs[0]: Invalid value: ["fd00::9"]: IPv6 is not configured on this cluster
          dual:   SingleStack ["IPv6"] ["fd00::9"]
        {"clusterIP":"fd00::9","clusterIPs":["fd00::9","10.0.0.9"],"ipFamilyPolicy":"RequireDualStack"}
          single: [spec.clusterIPs[0]: Invalid value: ["fd00::9", "10.0.0.9"]: IPv6 is not configured on this cluster, spec.ipFamilyPolicy: Invalid value: "RequireDualStack": this cluster is not configured for dual-stack services]
          dual:   RequireDualStack ["IPv6","IPv4"] ["fd00::9","10.0.0.9"]
        {"clusterIP":"10.0.0.9","ipFamilies":["IPv6"]}
          single: spec.clusterIPs[0]: Invalid value: "10.0.0.9": expected an IPv6 value as indicated by `ipFamilies[0]`
          dual:   spec.clusterIPs[0]: Invalid value: "10.0.0.9": expected an IPv6 value as indicated by `ipFamilies[0]`
        {"clusterIP":"10.0.0.9","clusterIPs":["10.0.0.9","10.0.0.8"],"ipFamilyPolicy":"RequireDualStack"}
          single: spec.clusterIPs: Invalid value: ["10.0.0.9","10.0.0.8"]: may specify no more than one IP for each IP family
          dual:   spec.clusterIPs: Invalid value: ["10.0.0.9","10.0.0.8"]: may specify no more than one IP for each IP family
        {"clusterIP":"None"}
          single: SingleStack ["IPv4"] ["None"]
          dual:   SingleStack ["IPv4"] ["None"]
        {"clusterIP":"None","selector":null}
          single: RequireDualStack ["IPv4","IPv6"] ["None"]
          dual:   RequireDualStack ["IPv4","IPv6"] ["None"]
    "#]].assert_eq(&lines);
}

#[test]
fn secondary_family_is_added_and_released_by_policy() {
    let update = |old: &Value, fields: Value| {
        let mut new = old.clone();
        for (field, value) in fields.as_object().into_iter().flatten() {
            new["spec"][field] = value.clone();
        }
        write(&DUAL, new, Operation::Update { old })
    };
    let one = write(&DUAL, service(json!({})), Operation::Create).expect("the create succeeds");
    let two = update(&one, json!({"ipFamilyPolicy": "PreferDualStack"}));
    let mut lines = format!("{}\n", summary(&two));
    let two = two.expect("the update succeeds");
    for change in [
        json!({"ipFamilyPolicy": "SingleStack"}),
        json!({"clusterIPs": ["10.0.0.17"], "ipFamilies": ["IPv4"]}),
        json!({"clusterIPs": ["10.0.0.17", "fd00::7"]}),
        json!({"clusterIP": null, "clusterIPs": null}),
        json!({"clusterIP": null}),
    ] {
        lines.push_str(&format!("{}\n", summary(&update(&two, change))));
    }
    // A Service created before the cluster became dual-stack stays single-stack.
    let preferring = write(&SINGLE, service(json!({"ipFamilyPolicy": "PreferDualStack"})), Operation::Create);
    lines
        .push_str(&summary(&update(&preferring.expect("the create succeeds"), json!({"sessionAffinity": "ClientIP"}))));
    expect![[r#"
        PreferDualStack ["IPv4","IPv6"] ["10.0.0.17","fd00::101"]
        SingleStack ["IPv4"] ["10.0.0.17"]
        [spec.ipFamilyPolicy: Invalid value: "PreferDualStack": must be 'SingleStack' to release the secondary cluster IP, spec.ipFamilyPolicy: Invalid value: "PreferDualStack": must be 'SingleStack' to release the secondary IP family]
        spec.clusterIPs[1]: Invalid value: ["10.0.0.17", "fd00::7"]: may not change once set
        PreferDualStack ["IPv4","IPv6"] ["10.0.0.17","fd00::101"]
        PreferDualStack ["IPv4","IPv6"] ["10.0.0.17","fd00::101"]
        PreferDualStack ["IPv4"] ["10.0.0.17"]"#]].assert_eq(&lines);
    assert_eq!(kind("Service").claims(&two), ["clusterip/10.0.0.17", "clusterip/fd00::101"]);
}

#[test]
fn ignored_and_deprecated_service_fields_produce_warnings() {
    let warned = |annotations: Value, fields: Value| {
        let warnings = Warnings::default();
        let now = "2026-01-01T00:00:00Z".parse().expect("a time");
        let cx = WriteContext { now, claims: &SINGLE, user: None, warnings: &warnings };
        let mut service = service(fields);
        service["metadata"]["annotations"] = annotations;
        kind("Service").process(service, Operation::Create, &cx).expect("the create succeeds");
        warnings.take().join("\n")
    };
    let ips = json!(["2001:db8:0::1"]);
    let lines = [
        warned(json!({"service.kubernetes.io/topology-aware-hints": "auto"}), json!({"externalIPs": ips})),
        warned(json!({}), json!({"clusterIP": "None", "externalIPs": ["192.0.2.1"], "externalName": "a"})),
        warned(json!({}), json!({"type": "ExternalName", "externalName": "a", "externalIPs": ["192.0.2.1"]})),
        warned(json!({}), json!({"trafficDistribution": "PreferClose"})),
    ];
    expect![[r#"
        annotation service.kubernetes.io/topology-aware-hints is deprecated, please use service.kubernetes.io/topology-mode instead
        spec.externalIPs[0]: IPv6 address "2001:db8:0::1" should be in RFC 5952 canonical format ("2001:db8::1")
        spec.externalIPs is deprecated and may no longer be implemented in some clusters
        spec.externalIPs is ignored for headless services
        spec.externalName is ignored when spec.type is not "ExternalName"
        spec.externalIPs is ignored when spec.type is "ExternalName"
        spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn external_ip_column_lists_ingress_and_external_ips() {
    let now = "2026-01-01T00:00:00Z".parse().expect("a time");
    let ips = json!([{"ip": "192.0.2.2"}, {"ip": "192.0.2.1"}, {"hostname": "example.com"}]);
    for (service_type, external, ingress, expected) in [
        ("ClusterIP", json!(null), json!(null), "<none>"),
        ("ClusterIP", json!(["192.0.2.9"]), json!(null), "192.0.2.9"),
        ("LoadBalancer", json!(null), json!(null), "<pending>"),
        ("LoadBalancer", json!(["192.0.2.9"]), json!(null), "192.0.2.9"),
        ("LoadBalancer", json!(["192.0.2.9"]), ips.clone(), "192.0.2.1,192.0.2.2,example.com,192.0.2.9"),
    ] {
        let service = json!({"metadata": {"name": "web"}, "spec": {"type": service_type, "externalIPs": external},
            "status": {"loadBalancer": {"ingress": ingress}}});
        let cells = kind("Service").row(service.to_string().as_bytes(), now).expect("a row").cells;
        assert_eq!(cells[3], expected, "{service}");
    }
}
