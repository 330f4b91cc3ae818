//! Services, NetworkPolicies and Ingresses.

use crate::{LISTENING, NODE, READY, check, pod};

#[tokio::test]
async fn the_placeholder_port_of_an_all_ports_service_is_not_checked() {
    let service = "Service s spec: {selector: {app: web}, ports: [{port: 80, targetPort: web}]}";
    let annotated = format!("{service}, metadata: {{annotations: {{corten.dev/all-ports: 'true'}}}}");
    check(&[service, &pod("", "ready: true")], "WrongTargetPort").await;
    check(&[annotated, pod("", "ready: true")], "Healthy").await;
}

#[tokio::test]
async fn network_policies_add_up() {
    let service = "Service s spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}";
    let ready = pod("ports: [{name: http, containerPort: 8080}]", "ready: true");
    let policy =
        |rules: &str| format!("NetworkPolicy n spec: {{podSelector: {{}}, policyTypes: [Ingress, Egress], {rules}}}");
    for (rules, expected) in [
        ("", "NetworkPolicyBlocked"),
        ("ingress: [{ports: [{port: 8080, protocol: UDP}]}]", "NetworkPolicyBlocked"),
        ("ingress: [{ports: [{port: http}]}]", "Healthy"),
        ("ingress: [{ports: [{port: 8000, endPort: 9000}]}]", "Healthy"),
        ("ingress: [{from: [{podSelector: {matchLabels: {app: gone}}}]}]", "NetworkPolicyBlocked?"),
        ("ingress: [{from: [{namespaceSelector: {}}]}]", "Healthy"),
    ] {
        check(&[service, &ready, &policy(""), &policy(rules), LISTENING], expected).await;
    }
    let crashing = pod("", "state: {terminated: {exitCode: 1}}");
    check(&[&crashing, &policy("egress: [{to: [{podSelector: {}}]}]")], "CrashLoop NetworkPolicyBlocked?").await;
    check(&[&crashing, &policy("")], "CrashLoop NetworkPolicyBlocked?").await;
    check(&[&crashing, &policy("egress: [{ports: [{port: 53, protocol: UDP}]}]")], "CrashLoop").await;
}

#[tokio::test]
async fn a_service_is_healthy_only_if_its_port_is_known_to_be_open() {
    let service = "Service s spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}";
    let ready = pod("", "ready: true");
    for (sockets, expected) in [
        (LISTENING, "Healthy"),
        ("Sockets s tcp: ['[::1]:8080']", "WrongTargetPort"),
        ("Sockets s tcp: [], udp: ['0.0.0.0:8080']", "WrongTargetPort"),
        ("Sockets s tcp: null", "Unknown"),
        (NODE, "Unknown"),
    ] {
        check(&[service, &ready, sockets], expected).await;
    }
    check(&[service, &pod("readinessProbe: {httpGet: {port: 8080}}", "ready: true")], "Healthy").await;
}

#[tokio::test]
async fn only_the_latest_report_of_the_ingress_controller_counts() {
    for (events, expected) in [
        (&[("RouteRefused", 60)][..], "IngressNotServed"),
        (&[("RouteRefused", 3000)], "Healthy"),
        (&[("RouteRefused", 60), ("Resolved", 30)], "Healthy"),
        (&[("RouteRefused", 60), ("AnnotationIgnored", 30)], "Healthy"),
        (&[("Resolved", 90), ("InvalidCertificateRef", 60), ("CertificateFailed", 30)], "IngressCertificateInvalid"),
    ] {
        let events = events.iter().map(|(reason, age)| {
            format!("Event {reason} involvedObject: {{uid: web}}, reason: {reason}, message: m, lastTimestamp: ${age}")
        });
        let ingress = "Ingress web status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}";
        check(&Vec::from_iter([ingress.to_owned()].into_iter().chain(events)), expected).await;
    }
}

#[tokio::test]
async fn a_route_needs_no_external_address_or_other_port_of_its_backend() {
    let service = "Service s spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 8080}]}";
    let unused = "Service s spec: {selector: {app: web}, ports: [{port: 443}, {port: 8080}]}";
    let ingress = "Ingress i spec: {defaultBackend: {service: {name: s, port: {number: 8080}}}}, status: {loadBalancer: {ingress: [{}]}}";
    check(&[service, &pod("", READY), LISTENING], "LoadBalancerPending").await;
    check(&[unused, &pod("", READY), LISTENING], "WrongTargetPort?").await;
    check(&[ingress, unused, &pod("", READY), LISTENING], "Healthy").await;
    check(&[ingress, service, &pod("", READY), LISTENING], "Healthy").await;
}

#[tokio::test]
async fn an_ingress_that_only_redirects_needs_no_backend() {
    for (annotation, expected) in [
        ("ingress.corten.dev/temporal-redirect: 'https://a.test/'", "Healthy"),
        ("nginx.ingress.kubernetes.io/permanent-redirect: 'https://a.test/'", "Healthy"),
        ("nginx.ingress.kubernetes.io/permanent-redirect: ''", "IngressBackendMissing"),
        ("ingress.corten.dev/ssl-redirect: 'true'", "IngressBackendMissing"),
    ] {
        let spec = "spec: {defaultBackend: {service: {name: none, port: {number: 80}}}}";
        let status = "status: {loadBalancer: {ingress: [{}]}}";
        check(&[format!("Ingress i {spec}, {status}, metadata: {{annotations: {{{annotation}}}}}")], expected).await;
    }
}

#[tokio::test]
async fn a_restriction_that_is_not_enforced_is_reported() {
    let service = |status: &str| {
        format!(
            "Service s spec: {{type: LoadBalancer, selector: {{app: web}}, ports: [{{port: 8080}}]}}, status: {{{status}}}"
        )
    };
    let pending = service(
        "conditions: [{type: corten.dev/LoadBalancerPending, status: 'True', reason: LoadBalancerRestricted, \
         message: m, lastTransitionTime: $60}]",
    );
    let report = crate::api::examine(&[&pending, &pod("", READY), LISTENING]).await;
    assert!(report.items[0].findings[0].next_step.contains("loadBalancerSourceRanges"), "{report:#?}");
    let open = service(
        "loadBalancer: {ingress: [{ip: 192.0.2.1}]}, conditions: [{type: corten.dev/RestrictionNotEnforced, \
         status: 'True', reason: r, message: m, lastTransitionTime: $60}]",
    );
    check(&[&open, &pod("", READY), LISTENING], "SuspectSetting?").await;
}

#[tokio::test]
async fn a_conflict_of_controllers_names_the_option_until_it_is_set() {
    let service = "Service s spec: {selector: {app: web}, ports: [{port: 8080}]}";
    let event = |reason, age| crate::event("s", reason, "m", age) + ", source: {component: service-controller}";
    let (ready, conflict) = (pod("", READY), event("ControllerConflict", 60));
    let undone = event("UpdatedLoadBalancer", 60) + ", type: Normal";
    let report = crate::api::examine(&[service, &ready, LISTENING, &conflict, &undone]).await;
    let step = &report.items[0].findings[0].next_step;
    assert!(step.contains("`corten config set disable-controllers service`"), "{report:#?}");
    let disabled = event("ControllerDisabled", 30) + ", type: Normal";
    check(&[service, &ready, LISTENING, &conflict, &disabled], "Healthy").await;
}
