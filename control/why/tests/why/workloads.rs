//! Workloads, autoscalers and custom resources.

use serde_json::json;

use crate::{NODE, check, event, examine, examine_values, object, pod};

#[tokio::test]
async fn a_rejection_is_stale_once_a_pod_was_created() {
    let set = "StatefulSet s spec: {replicas: 2}";
    let denied = event("s", "FailedCreate", "admission webhook \"policy.example.com\" denied the request", 60);
    let created = "Pod p owner: s, metadata: {creationTimestamp: $3}, spec: {}, status: {phase: Pending}";
    check(&[set, &denied], "WebhookDenied").await;
    check(&[set, &denied, created], "Progressing").await;
}

#[tokio::test]
async fn a_rollout_is_stuck_only_without_a_deeper_cause() {
    let deployment = "Deployment d spec: {replicas: 1}, status: {conditions: [{type: Progressing, reason: ProgressDeadlineExceeded}]}";
    let set = "ReplicaSet s owner: d, spec: {replicas: 1}, status: {conditions: [{type: ReplicaFailure, status: 'True', \
               message: 'failed quota: team: must specify cpu'}]}";
    check(&[deployment], "RolloutStuck").await;
    check(&[deployment, set], "QuotaExceeded").await;
}

#[tokio::test]
async fn only_the_latest_run_of_a_cron_job_counts() {
    let job = |name: &str, result: &str, seconds: u32| {
        format!(
            "Job {name} owner: c, metadata: {{creationTimestamp: ${seconds}}}, \
             status: {{conditions: [{{type: {result}, status: 'True'}}]}}"
        )
    };
    let cron = "CronJob c spec: {}";
    check(&[cron, &job("a", "Failed", 120), &job("b", "Complete", 60)], "Healthy").await;
    check(&[cron, &job("a", "Complete", 120), &job("b", "Failed", 60)], "JobFailed").await;
}

#[tokio::test]
async fn nothing_progresses_for_ever() {
    let unready = |probe: &str| pod(probe, "started: false, state: {running: {startedAt: $900}}");
    check(&[&unready(""), NODE], "NotProgressing?").await;
    check(&[&unready("startupProbe: {failureThreshold: 100}"), NODE], "Progressing").await;
    check(&["StatefulSet s spec: {replicas: 1}"], "NotProgressing?").await;
    check(&["Job j spec: {}"], "NotProgressing?").await;
    check(&["Widget w status: {conditions: [{type: Ready, status: Unknown}]}"], "ConditionFailed").await;
}

#[tokio::test]
async fn finished_and_displaced_pods_are_not_failures() {
    let deployment = "Deployment d spec: {replicas: 1}, status: {conditions: [{type: Progressing, reason: ProgressDeadlineExceeded}]}";
    let set = "ReplicaSet s owner: d, metadata: {annotations: {corten.dev/finished-pods: p}}, spec: {replicas: 1}";
    let failed = "Pod p owner: s, metadata: {creationTimestamp: $9}, spec: {}, status: {phase: Failed}";
    check(&[deployment, set], "Healthy").await;
    check(&[deployment, set, failed], "PodFailed").await;
    check(&[deployment, set, &failed.replace("Failed", "Failed, reason: Terminated")], "Healthy").await;
}

#[tokio::test]
async fn a_volume_snapshot_is_healthy_only_when_it_is_ready() {
    let bound = "boundVolumeSnapshotContentName: c, readyToUse: false";
    for (seconds, status, expected) in [
        (3600, "{boundVolumeSnapshotContentName: c, readyToUse: true}".to_owned(), "Healthy"),
        (5, "null".to_owned(), "Progressing"),
        (60, "null".to_owned(), "NotProgressing?"),
        (60, format!("{{{bound}}}"), "Progressing"),
        (3600, format!("{{{bound}}}"), "NotProgressing?"),
        (60, format!("{{{bound}, error: {{message: the pool is full}}}}"), "ConditionFailed?"),
    ] {
        let snapshot = format!("VolumeSnapshot s metadata: {{creationTimestamp: ${seconds}}}, status: {status}");
        check(&[snapshot], expected).await;
    }
}

#[tokio::test]
async fn custom_resources_may_have_any_status_and_owners() {
    let unready = |seconds: u32| {
        format!("Widget w status: {{conditions: [{{type: Ready, status: 'False', lastTransitionTime: ${seconds}}}]}}")
    };
    check(&[unready(5)], "Progressing").await;
    check(&[unready(60)], "ConditionFailed").await;
    check(&["Widget w spec: 7, status: fine"], "Healthy").await;
    check(&["Widget a owner: b", "Widget b owner: a"], "Healthy").await;
    let chain: Vec<String> = (1..500).map(|number| format!("Widget w{number} owner: w{}", number - 1)).collect();
    check(&chain, "Unknown").await;
}

#[tokio::test]
async fn an_object_that_cannot_be_decoded_is_named_and_hides_no_other() {
    let crashing = pod("", "state: {terminated: {exitCode: 1}}");
    let ingress = "Ingress i spec: {defaultBackend: {service: {name: odd, port: {number: 80}}}}";
    for (odd, resource) in [
        ("Service odd spec: {ports: private}", "services"),
        ("Deployment odd spec: {replicas: private}", "deployments"),
        ("Pod odd spec: {containers: private}", "pods"),
        ("Pod odd spec: {hostNetwork: private}", "pods"),
    ] {
        check(&[odd], "Unknown").await;
        let report = examine(&["Namespace demo spec: {}", odd, &crashing]).await;
        assert_eq!(report.items[0].findings[0].object.name, "p", "{report:#?}");
        assert_eq!(report.incomplete, [format!("cannot read {resource} in namespace demo: odd cannot be decoded")]);
    }
    check(&[ingress, "Service odd spec: {ports: private}"], "Unknown").await;
    check(&["Widget w status: {conditions: [7, {type: Ready, status: false, message: [a]}]}"], "ConditionFailed").await;
}

#[tokio::test]
async fn replicas_are_merged_and_a_rare_cause_is_not_lost() {
    let replica = |number: u32| {
        let reason = if number == 99 { "OOMKilled" } else { "Error" };
        let pod = pod("", &format!("state: {{terminated: {{exitCode: 1, reason: {reason}}}}}"));
        pod.replace("Pod p ", &format!("Pod p{number} owner: s, "))
    };
    let objects: Vec<String> =
        ["ReplicaSet s spec: {replicas: 100}".to_owned()].into_iter().chain((0..100).map(replica)).collect();
    let counts: Vec<usize> = examine(&objects).await.items[0].findings.iter().map(|finding| finding.count).collect();
    assert_eq!(counts, [99, 1]);
}

#[tokio::test]
async fn a_list_of_large_objects_is_read_in_shorter_pages() {
    let replica = |number: u32| {
        let status = if number == 110 { "state: {terminated: {exitCode: 1}}" } else { "ready: true" };
        let mut pod = object(&pod("", status).replace("Pod p ", &format!("Pod p{number} owner: s, ")));
        pod["metadata"]["annotations"] = json!({"note": "x".repeat(150_000)});
        pod
    };
    let set = object("ReplicaSet s spec: {replicas: 120}");
    let report = examine_values([set].into_iter().chain((0..120).map(replica)).collect()).await;
    assert_eq!(report.incomplete, [""; 0]);
    assert_eq!(report.items[0].findings[0].object.name, "p110");
}

#[tokio::test]
async fn what_may_be_intended_is_reported_only_for_a_named_object() {
    let replica = pod("", "ready: true") + ", owner: s";
    let limited = "HorizontalPodAutoscaler h status: {conditions: [{type: ScalingLimited, status: 'True', reason: TooManyReplicas}]}";
    let failed = "Job j owner: c, status: {conditions: [{type: Failed, status: 'True'}]}";
    for (objects, expected) in [
        (["StatefulSet s spec: {replicas: 1, updateStrategy: {type: OnDelete}}", &replica], "RolloutPaused?"),
        ([limited, NODE], "ConditionFailed?"),
        (["CronJob c spec: {suspend: true}", failed], "JobFailed"),
    ] {
        check(&objects, expected).await;
        check(&["Namespace demo spec: {}", objects[0], objects[1]], "Healthy").await;
    }
}

#[tokio::test]
async fn a_long_job_is_listed_once_it_has_blocked_its_cron_job_for_an_hour() {
    let cron = "CronJob c spec: {concurrencyPolicy: Forbid}";
    let skipped = event("c", "JobAlreadyActive", "m", 30) + ", type: Normal";
    let retried = "Pod p owner: j, spec: {}, status: {phase: Failed}";
    for (seconds, expected) in [(3000, "Healthy"), (4000, "NotProgressing?")] {
        let job = format!("Job j owner: c, metadata: {{creationTimestamp: ${seconds}}}, status: {{active: 1}}");
        check(&["Namespace demo spec: {}", cron, &job, retried, &skipped], expected).await;
    }
}

#[tokio::test]
async fn an_autoscaler_that_was_created_before_its_target_gets_its_current_cause() {
    let autoscaler = "HorizontalPodAutoscaler h spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: d}}, \
        status: {conditions: [{type: AbleToScale, reason: FailedGetScale}, {type: ScalingActive, status: 'False'}]}";
    check(&[autoscaler], "ScaleTargetMissing").await;
    check(&[autoscaler, "Deployment d spec: {}"], "MetricsUnavailable").await;
}
