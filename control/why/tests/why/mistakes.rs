//! Settings that are valid, but often wrong.

use crate::{READY, check, examine, pod};

const FROM_SECRET: &str = "envFrom: [{secretRef: {name: s}}]";
const CRASHED: &str = "state: {terminated: {exitCode: 1}}";

fn secret(value: &str, age: u32) -> String {
    let value = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, value);
    format!(
        "Secret s data: {{KEY: '{value}'}}, metadata: {{managedFields: [{{time: ${age}, fieldsV1: {{'f:data': {{}}}}}}]}}"
    )
}

#[tokio::test]
async fn the_flaw_of_a_value_is_named_but_never_the_value() {
    for (value, flaw) in [
        ("private\n", "ends with a newline"),
        ("\"private\"", "includes its quotes"),
        ("A=private\nB=2\n", "a whole file"),
        ("private:$(NAME)", "not expanded"),
        ("cHJpdmF0ZQ==", "encoded twice"),
    ] {
        let report = examine(&[pod(FROM_SECRET, CRASHED), secret(value, 3600)]).await;
        assert!(report.items[0].findings[1].summary.contains(flaw), "{report:#?}");
        assert!(!["private", "cHJp"].iter().any(|part| format!("{report:?}").contains(part)), "{report:#?}");
        let report = examine(&[pod(FROM_SECRET, READY), secret(value, 3600)]).await;
        assert!(report.items[0].healthy && report.risks[0].summary.contains(flaw), "{report:#?}");
    }
    for value in ["password", "-----BEGIN KEY-----\nAB==\n-----END KEY-----\n"] {
        check(&[pod(FROM_SECRET, CRASHED), secret(value, 3600)], "CrashLoop").await;
    }
}

#[tokio::test]
async fn a_changed_secret_is_reported_to_those_who_may_read_it() {
    let ready = pod(FROM_SECRET, READY);
    check(&[&ready, &secret("a", 60)], "ConfigOutdated?").await;
    check(&[&ready, &secret("a", 200)], "Healthy").await;
    check(&[&ready, &secret("a", 60), "Forbidden secrets a: b"], "Healthy").await;
    let refused = pod(FROM_SECRET, CRASHED) + ", log: 'FATAL: password authentication failed'";
    for (age, is_blamed) in [(60, true), (3600, false)] {
        let report = examine(&[&refused, &secret("a", age), "PersistentVolumeClaim d spec: {}"]).await;
        assert_eq!(report.items[0].findings[0].summary.contains("has changed"), is_blamed, "{report:#?}");
    }
}

#[tokio::test]
async fn a_database_needs_its_data_directory_on_the_claim() {
    for (mounts, expected) in [
        ("{name: v, mountPath: /var/lib/mysql}", "Healthy"),
        ("{name: v, mountPath: /var/lib/mysql-data}", "DataNotPersistent?"),
        ("", "DataNotPersistent? DataNotPersistent?"),
    ] {
        let pod = pod(&format!("volumeMounts: [{mounts}]"), READY).replace("image: web", "image: 'mysql:8'");
        check(
            &[pod.replace("nodeName", "volumes: [{name: v, persistentVolumeClaim: {claimName: d}}], nodeName")],
            expected,
        )
        .await;
    }
}

#[tokio::test]
async fn a_suspect_setting_has_a_warning_until_it_is_corrected() {
    let ingress = |rest: &str| format!("Ingress i status: {{loadBalancer: {{ingress: [{{}}]}}}}, {rest}");
    let rewrite = ingress(
        r#"metadata: {annotations: {ingress.corten.dev/rewrite-target: "/\x241"}}, spec: {rules: [{http: {paths: [{path: "/a(/|\x24)(.*)"}]}}]}"#,
    );
    let others = [&pod("", READY).replace("Pod p", "Pod q"), "Role reader a: b"];
    for (object, wrong, right) in [
        (&*rewrite, "x241", "x242"),
        (&ingress("spec: {tls: [{hosts: [ww.a.test]}], rules: [{host: www.a.test}]}"), "[ww.a.test]", "['*.a.test']"),
        ("CronJob c spec: {schedule: '* */6 * * *'}", "'*", "'0"),
        ("CronJob c status: {active: [a, b]}", "a, b", "a"),
        ("NetworkPolicy n spec: {podSelector: {matchLabels: {app: wbe}}}", "wbe", "web"),
        ("NetworkPolicy n spec: {policyTypes: [Ingress], egress: [{}]}", "Ingress", "Egress"),
        ("RoleBinding b roleRef: {kind: Role, name: raeder}", "raeder", "reader"),
        (&pod(r#"env: [{name: A}, {name: B, value: "\x24(C)"}, {name: C}]"#, READY), "(C)", "(A)"),
    ] {
        check(&[object, others[0], others[1]], "SuspectSetting?").await;
        check(&[&object.replace(wrong, right), others[0], others[1]], "Healthy").await;
    }
}

#[tokio::test]
async fn a_stateful_set_must_name_its_headless_service() {
    let service = "Service peers spec: {clusterIP: None, selector: {app: web}}";
    for (name, expected) in [("web", "SuspectSetting?"), ("peers", "Healthy")] {
        let set =
            format!("StatefulSet s spec: {{serviceName: {name}, template: {{metadata: {{labels: {{app: web}}}}}}}}");
        check(&[&set, service], expected).await;
    }
}

#[tokio::test]
async fn a_policy_that_blocks_a_configured_server_needs_no_log() {
    let client = pod("env: [{name: API, value: 'http://user:a/b@api/v1'}]", READY);
    let server = pod("", READY).replace("Pod p", "Pod q").replace("app: web", "app: api");
    let service = "Service api spec: {selector: {app: api}, ports: [{port: 80, targetPort: 8080}]}";
    for (ports, expected) in [
        ("{port: 8080}", "NetworkPolicyBlocked?"),
        ("{port: 53, protocol: UDP}", "NetworkPolicyBlocked?"),
        ("{port: 53, protocol: UDP}, {port: 8080}", "Healthy"),
    ] {
        let policy = format!("NetworkPolicy n spec: {{policyTypes: [Egress], egress: [{{ports: [{ports}]}}]}}");
        check(&[&client, &server, service, &policy, crate::LISTENING], expected).await;
    }
}

#[tokio::test]
async fn a_missing_server_is_a_warning_only_for_a_pod_that_fails() {
    let variable = "env: [{name: PGHOST, value: db}]";
    check(&[pod(variable, CRASHED)], "CrashLoop ConnectionFailed?").await;
    check(&[pod(variable, READY)], "Healthy").await;
}

#[tokio::test]
async fn a_missing_secret_is_compared_with_those_that_exist() {
    let pod = pod(
        "",
        r#"state: {waiting: {reason: CreateContainerConfigError, message: 'secret "shop-shop-db" not found'}}"#,
    );
    let report = examine(&[&pod, "Secret shop-db a: b", "Secret other a: b"]).await;
    assert!(report.items[0].findings[0].evidence.iter().any(|it| it.text == "similar names: shop-db"), "{report:#?}");
}

#[tokio::test]
async fn a_restart_is_advised_with_a_caveat_and_only_for_a_workload_with_rollouts() {
    for (kind, expected) in [("StatefulSet", "rollout restart statefulset/w"), ("ReplicaSet", "Recreate the pod")] {
        let owner = format!("ownerReferences: [{{kind: {kind}, name: w}}], labels");
        let report = examine(&[pod(FROM_SECRET, READY).replace("labels", &owner), secret("a", 60)]).await;
        let step = &report.items[0].findings[0].next_step;
        assert!(step.starts_with("First save") && step.contains(expected), "{step}");
    }
}

#[tokio::test]
async fn the_configuration_of_another_dns_server_is_reported() {
    let config = "ConfigMap coredns-custom metadata: {namespace: kube-system}, data: {corp.server: 'corp.test {}'}";
    check(&[config], "SuspectSetting?").await;
    check(&[config.replace("kube-system", "demo")], "Healthy").await;
    check(&[config.replace("coredns-custom", "other")], "Healthy").await;
}
