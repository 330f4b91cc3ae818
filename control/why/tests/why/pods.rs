//! Pods, their containers and their nodes.

use serde_json::json;

use crate::{DEAD_NODE, NODE, READY, check, crashed_with, event, examine, examine_values, pod};

#[tokio::test]
async fn pull_errors_are_classified() {
    for (message, expected) in [
        ("https://r/v2/web/manifests/1: 404 not found", "ImageNotFound"),
        ("failed to resolve reference \"r/web:1\": r/web:1: not found", "ImageNotFound"),
        ("https://r/v2/web/manifests/1: 401 unauthorized: the repository does not exist", "ImagePullDenied"),
        ("https://mirror/v2: 404 not found; https://r/v2: cannot connect to r: timed out", "RegistryUnreachable"),
        ("no machine of the cluster has this image any more: x; https://r/v2: cannot connect to r", "ImageLost"),
        ("the only machines that have this image are down (a): x; https://r/v2: 404 not found", "ImageLost"),
        ("dial tcp: lookup r: no such host", "RegistryUnreachable"),
        ("https://r/v2: 429 too many requests", "ImagePullFailed"),
    ] {
        let status = format!("state: {{waiting: {{reason: ImagePullBackOff, message: '{message}'}}}}");
        check(&[pod("", &status)], expected).await;
    }
}

#[tokio::test]
async fn restarts_are_reported_until_the_container_recovers() {
    for (started, reason, expected) in [
        (2, "Error", "CrashLoop"),
        (60, "Error", "Healthy"),
        (2, "ContainerStatusUnknown", "Healthy"),
        (2, "OOMKilled", "OOMKilled"),
        (60, "OOMKilled", "OOMKilled?"),
        (900, "OOMKilled", "Healthy"),
    ] {
        let status = format!(
            "ready: true, restartCount: 5, state: {{running: {{startedAt: ${started}}}}}, \
             lastState: {{terminated: {{reason: {reason}, exitCode: 1, startedAt: ${}, finishedAt: ${started}}}}}",
            started + 3
        );
        check(&[pod("", &status)], expected).await;
    }
}

#[tokio::test]
async fn a_liveness_probe_is_blamed_only_if_it_could_have_killed_the_container() {
    for (started, code, event_age, expected) in [
        (45, 137, 12, "LivenessProbeFailed"),
        (45, 137, 900, "LivenessProbeFailed"),
        (45, 1, 900, "CrashLoop"),
        (13, 1, 12, "CrashLoop"),
    ] {
        let status = format!(
            "state: {{waiting: {{reason: CrashLoopBackOff}}}}, \
             lastState: {{terminated: {{exitCode: {code}, startedAt: ${started}, finishedAt: $10}}}}"
        );
        let event = event("p", "Unhealthy", "Liveness probe failed: no", event_age);
        check(&[pod("livenessProbe: {tcpSocket: {port: 80}}", &status), event], expected).await;
    }
}

#[tokio::test]
async fn a_starting_pod_is_not_unhealthy() {
    for (started, expected) in [(10, "Progressing"), (31, "ReadinessProbeFailed")] {
        let status = format!("started: true, state: {{running: {{startedAt: ${started}}}}}");
        let event = event("p", "Unhealthy", "Readiness probe failed: connection refused", 5);
        check(&[&pod("readinessProbe: {tcpSocket: {port: 80}}", &status), &event, NODE], expected).await;
    }
}

#[tokio::test]
async fn a_port_that_opened_after_the_last_probe_is_not_reported_as_closed() {
    for (handler, socket, started, expected) in [
        ("port: 80", "0.0.0.0:80", 31, "Progressing"),
        ("port: 80", "0.0.0.0:80", 200, "ReadinessProbeFailed"),
        ("port: 80", "0.0.0.0:81", 31, "ReadinessProbeFailed"),
        ("port: 80", "127.0.0.1:80", 31, "ReadinessProbeFailed"),
        ("port: 80, host: localhost", "0.0.0.0:80", 31, "ReadinessProbeFailed"),
    ] {
        let status = format!("started: true, state: {{running: {{startedAt: ${started}}}}}");
        let pod = pod(&format!("readinessProbe: {{tcpSocket: {{{handler}}}}}"), &status);
        let event = event("p", "Unhealthy", "Readiness probe failed: connection refused", 5);
        check(&[&pod, &event, NODE, &format!("Sockets s tcp: ['{socket}']")], expected).await;
    }
}

#[tokio::test]
async fn a_probe_with_the_wrong_scheme_is_explained() {
    let pod = pod("readinessProbe: {httpGet: {port: 80, scheme: HTTPS}}", "state: {running: {startedAt: $90}}");
    let event = event("p", "Unhealthy", "Readiness probe failed: tls: received corrupt message", 5);
    let finding = &examine(&[pod, event]).await.items[0].findings[0];
    assert!(finding.summary.contains("the probe uses HTTPS"), "{finding:#?}");
    assert!(finding.evidence.iter().all(|it| it.text.contains("tls:") == (it.source == corten_why::Source::Log)));
}

#[tokio::test]
async fn nodes_are_the_cause_for_their_pods() {
    let running = pod("", "state: {running: {startedAt: $900}}");
    let terminating = running.replace("metadata: {", "metadata: {deletionTimestamp: $60, ");
    let pending = |reason: &str| {
        format!(
            "Pod p spec: {{containers: []}}, status: {{phase: Pending, \
             conditions: [{{type: PodScheduled, status: 'False', message: '0/1 nodes are available: 1 {reason}.'}}]}}"
        )
    };
    let full = "Node a status: {conditions: [{type: Ready, status: 'True'}, {type: DiskPressure, status: 'True'}]}";
    let tainted = pending("node(s) had untolerated taint(s)");
    check(&[&running, DEAD_NODE], "NodeNotReady").await;
    check(&[&running, "Forbidden nodes a: b"], "Unknown").await;
    check(&[&terminating, DEAD_NODE], "NodeNotReady").await;
    check(&[&terminating, NODE], "DeletionStuck").await;
    check(&[&tainted, full], "NodePressure").await;
    check(&[&tainted, "Forbidden nodes a: b"], "UntoleratedTaint").await;
    check(&[pending("node(s) didn''t have free ports for the requested pod ports")], "HostPortConflict").await;
    check(&[pending("node(s) exceed max volume count")], "Unschedulable").await;
}

#[tokio::test]
async fn evictions_are_reported_for_a_while() {
    let evicted = |seconds: u32| {
        format!(
            "Pod p owner: s, spec: {{nodeName: a}}, status: {{phase: Failed, reason: Evicted, message: low on memory, \
             conditions: [{{type: Ready, status: 'False', lastTransitionTime: ${seconds}}}]}}"
        )
    };
    let set = "ReplicaSet s spec: {replicas: 0}";
    check(&[evicted(900)], "Evicted").await;
    check(&[set, &evicted(60)], "Evicted?").await;
    check(&[set, &evicted(900)], "Healthy").await;
}

#[tokio::test]
async fn a_warning_without_a_rule_is_shown_until_the_object_gets_over_it() {
    let ready = pod("", "ready: true").replace("'True'", "'True', lastTransitionTime: $1000");
    let warning = event("p", "DiskSlow", "m", 60);
    check(&[&ready, &warning], "WarningEvent?").await;
    check(&[&ready.replace("$1000", "$30"), &warning], "Healthy").await;
    check(&[&ready, &warning, &(event("p", "DiskFast", "m", 30) + ", type: Normal")], "Healthy").await;
    check(&[&ready, &event("p", "DiskSlow", "m", 700)], "Healthy").await;
    check(&[&ready, &event("p", "Unhealthy", "Readiness probe failed: once", 60)], "Healthy").await;
    check(&[&ready, "Forbidden events a: b"], "Unknown").await;
    check(
        &[ready.replace("conditions: [", "conditions: [{type: PodResizePending, status: 'True'}, ")],
        "ConditionFailed?",
    )
    .await;
}

#[tokio::test]
async fn managed_fields_may_contain_anything() {
    for text in ["kubelet", "}]", "a\"}]", "[", "\"managedFields\":[", "é"] {
        let mut pod = crashed_with("");
        pod["metadata"]["managedFields"] = json!([{"fieldsV1": {text: {}}, "manager": text}]);
        assert_eq!(examine_values(vec![pod]).await.items[0].findings.len(), 1, "{text}");
    }
}

#[tokio::test]
async fn a_message_cannot_put_shell_syntax_into_a_command() {
    let status = "state: {waiting: {reason: CreateContainerConfigError, message: 'secret \"a; b\" not found'}}";
    let report = examine(&[pod("", status)]).await;
    assert!(report.items[0].findings[0].next_step.contains("create secret generic NAME "), "{report:#?}");
}

#[tokio::test]
async fn a_missing_device_is_not_blamed_on_the_manifest() {
    for (reason, message) in [
        ("CreateContainerConfigError", "cannot prepare its devices: no plugin"),
        ("CreateContainerError", "the CDI device a.com/b=0 is not defined by any file"),
        ("CreateContainerError", "the hook /bin/link failed: exit status: 1: no such file or directory"),
    ] {
        let message = corten_spec::Hint::NodeSetup.after(message);
        let report =
            examine(&[pod("", &format!("state: {{waiting: {{reason: {reason}, message: '{message}'}}}}"))]).await;
        assert!(report.items[0].findings[0].next_step.contains("device plugin"), "{report:#?}");
    }
}

#[tokio::test]
async fn long_waits_without_an_error_are_reported_after_minutes() {
    let initializing = |seconds: u32| {
        format!(
            "Pod p spec: {{nodeName: a, initContainers: [{{name: i}}]}}, status: {{phase: Pending, \
             initContainerStatuses: [{{name: i, state: {{running: {{startedAt: ${seconds}}}}}}}]}}"
        )
    };
    check(&[&initializing(290), NODE, "Sockets s tcp: []"], "Progressing").await;
    check(&[&initializing(310), NODE], "InitContainerStuck?").await;
    let creating = |seconds: u32| {
        format!("Pod p metadata: {{creationTimestamp: ${seconds}}}, spec: {{nodeName: a}}, status: {{phase: Pending}}")
    };
    check(&[&creating(590), NODE], "Progressing").await;
    check(&[&creating(610), NODE], "StartFailed?").await;
    let leaving = |seconds: u32, condition: &str| {
        format!(
            "Namespace n metadata: {{deletionTimestamp: ${seconds}}}, \
             status: {{conditions: [{{type: {condition}, status: 'True'}}]}}"
        )
    };
    check(&[leaving(60, "NamespaceContentRemaining")], "Progressing").await;
    check(&[leaving(310, "NamespaceContentRemaining")], "NamespaceTerminating").await;
    check(&[leaving(60, "NamespaceDeletionDiscoveryFailure")], "NamespaceTerminating").await;
}

#[tokio::test]
async fn a_lost_volume_is_reported_for_new_and_restarted_pods() {
    let event = event("p", "FailedMount", "the volume''s data is missing: path \"/v/pvc-1\" does not exist", 5);
    for phase in ["Pending", "Running"] {
        let pod = format!(
            "Pod p spec: {{nodeName: a, containers: [{{name: c}}]}}, \
             status: {{phase: {phase}, conditions: [{{type: PodReadyToStartContainers, status: 'False'}}]}}"
        );
        let objects = [&pod, NODE, &event];
        check(&objects, "VolumeMountFailed").await;
        let report = examine(&objects).await;
        assert!(report.items[0].findings[0].next_step.contains("`mkdir -p -m 777 /v/pvc-1`"), "{report:#?}");
    }
}

#[tokio::test]
async fn the_code_of_an_event_counts_and_not_its_wording() {
    let code = corten_client::EventCode::VolumeDataMissing { path: "/v/pvc-1".into() };
    let mut event = crate::object(&event("p", "FailedMount", "other words", 5));
    event["metadata"]["annotations"] = json!(code.annotations());
    let pod = crate::object("Pod p spec: {nodeName: a}, status: {phase: Pending}");
    let report = examine_values(vec![pod, crate::object(NODE), event]).await;
    assert!(report.items[0].findings[0].next_step.contains("`mkdir -p -m 777 /v/pvc-1`"), "{report:#?}");
}

#[tokio::test]
async fn a_path_in_a_hint_does_not_select_the_advice() {
    for (hint, expected) in [
        ("a file of that name is at /opt/interpreter/run", "Set command to the full path"),
        ("the script''s interpreter \"/bin/zsh\" is not in the image", "Install the interpreter"),
        ("the volume at /app hides the image''s files there, and lacks the program", "mount the volume elsewhere"),
    ] {
        let message = format!("exec \"run\": no such file or directory; hint: {hint}");
        let report =
            examine(&[pod("", &format!("state: {{waiting: {{reason: StartError, message: '{message}'}}}}"))]).await;
        assert!(report.items[0].findings[0].next_step.contains(expected), "{report:#?}");
    }
}

#[tokio::test]
async fn a_crash_after_the_start_is_a_warning_for_a_named_pod() {
    let pod = pod(
        "",
        &format!(
            "{READY}, restartCount: 1, lastState: {{terminated: {{exitCode: 1, startedAt: $400, finishedAt: $100}}}}"
        ),
    );
    check(&[&pod], "CrashLoop?").await;
    check(&["Namespace demo spec: {}", &pod], "Healthy").await;
}

#[tokio::test]
async fn a_failed_start_is_a_warning_until_the_next_one_gets_further() {
    for (is_ready, started, expected) in [(false, 1, "CrashLoop?"), (true, 1, "Healthy"), (false, 25, "Progressing")] {
        let status = format!(
            "ready: {is_ready}, restartCount: 1, state: {{running: {{startedAt: ${started}}}}}, \
             lastState: {{terminated: {{exitCode: 1, startedAt: ${}, finishedAt: ${started}}}}}",
            started + 8
        );
        check(&[&pod("readinessProbe: {tcpSocket: {port: 80}}", &status), NODE], expected).await;
    }
}

#[tokio::test]
async fn the_spec_suggests_why_a_probe_is_rejected() {
    for (port, variable, expected) in
        [(8443, "A", "TLS port"), (80, "ALLOWED_HOSTS", "Host header"), (80, "A", "rejects the request")]
    {
        let spec = format!("env: [{{name: {variable}}}], readinessProbe: {{httpGet: {{port: {port}}}}}");
        let event = event("p", "Unhealthy", "Readiness probe failed: statuscode: 400", 5);
        let report = examine(&[pod(&spec, "state: {running: {startedAt: $90}}"), event]).await;
        assert!(report.items[0].findings[0].summary.contains(expected), "{report:#?}");
    }
}
