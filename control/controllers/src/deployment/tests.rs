//! Table tests of Deployment planning.

use std::sync::Arc;

use corten_api::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};
use corten_api::api::core::v1::Pod;
use serde_json::{Value, json};

use super::plan::{HASH, Op, REVISION, View, plan};

fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": image}]}})
}

fn deployment(replicas: i32, image: &str, strategy: Value) -> Deployment {
    let object = json!({
        "metadata": {"name": "web", "namespace": "a", "uid": "d", "generation": 1},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "strategy": strategy,
            "revisionHistoryLimit": 1, "progressDeadlineSeconds": 600, "template": template(image)},
    });
    serde_json::from_value(object).expect("a deployment")
}

fn rolling(surge: Value, unavailable: Value) -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}})
}

/// Builds a set for this image with its spec, status and available replica counts.
fn set(image: &str, revision: i64, in_spec: i32, in_status: i32, available: i32, desired: i32) -> Arc<ReplicaSet> {
    let mut pods = template(image);
    pods["metadata"]["labels"][HASH] = image.into();
    let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "d", "controller": true});
    let annotations = json!({REVISION: revision.to_string(), "deployment.kubernetes.io/desired-replicas": desired.to_string(),
        "deployment.kubernetes.io/max-replicas": desired.saturating_add(1).to_string()});
    let object = json!({
        "metadata": {"name": format!("web-{image}"), "namespace": "a", "uid": image, "generation": 1,
            "labels": {"app": "web"}, "ownerReferences": [owner], "annotations": annotations,
            "creationTimestamp": format!("2026-01-01T00:00:{revision:02}Z")},
        "spec": {"replicas": in_spec, "selector": {"matchLabels": {"app": "web"}}, "template": pods},
        "status": {"replicas": in_status, "readyReplicas": available, "availableReplicas": available, "observedGeneration": 1},
    });
    Arc::new(serde_json::from_value(object).expect("a set"))
}

#[test]
fn complete_rollout_does_not_time_out_when_a_pod_becomes_unready() {
    let mut done = deployment(3, "v1", rolling(json!(1), json!(0)));
    let progressing = json!({"type": "Progressing", "status": "True", "reason": "NewReplicaSetAvailable",
        "message": "ReplicaSet \"web-v1\" has successfully progressed.",
        "lastUpdateTime": "2026-01-01T00:00:00Z", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let approved = json!({"type": "Approved", "status": "True", "reason": "ByOthers"});
    done.status = serde_json::from_value(json!({"replicas": 3, "updatedReplicas": 3, "readyReplicas": 3,
        "availableReplicas": 3, "conditions": [approved, progressing]}))
    .expect("a status");
    let view = View { deployment: Arc::new(done), sets: vec![set("v1", 1, 3, 3, 2, 3)], pods: Vec::new() };
    let plan = plan(&view, "2026-01-01T01:00:00Z".parse().expect("a time"));
    let Some(Op::Status(status)) = plan.ops.last() else { panic!("a status is due: {:?}", plan.ops) };
    assert_eq!(reason(status, "Approved"), Some("ByOthers"), "others' conditions stay");
    assert_eq!(reason(status, "Progressing"), Some("NewReplicaSetAvailable"));
    assert_eq!(plan.requeue_after, None);
}

fn reason<'a>(status: &'a DeploymentStatus, kind: &str) -> Option<&'a str> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind)?.reason.as_deref()
}

/// Returns the planned status of a Deployment.
fn status_of(deployment: Deployment, sets: Vec<Arc<ReplicaSet>>) -> DeploymentStatus {
    let view = View { deployment: Arc::new(deployment), sets, pods: Vec::new() };
    let plan = plan(&view, "2026-01-01T01:00:00Z".parse().expect("a time"));
    let status = plan.ops.into_iter().find_map(|op| match op {
        Op::Status(status) => Some(*status),
        _ => None,
    });
    status.or_else(|| view.deployment.status.clone()).unwrap_or_default()
}

/// Gives a Deployment a one-minute-old `Progressing` condition with this reason.
fn progressing(mut deployment: Deployment, reason: &str, updated: i32) -> Deployment {
    let condition = json!({"type": "Progressing", "status": "True", "reason": reason,
        "lastUpdateTime": "2026-01-01T00:59:00Z", "lastTransitionTime": "2026-01-01T00:59:00Z"});
    let status = json!({"replicas": updated, "updatedReplicas": updated, "readyReplicas": updated,
        "availableReplicas": updated, "conditions": [condition]});
    deployment.status = serde_json::from_value(status).ok();
    deployment
}

fn show(deployment: Deployment, sets: Vec<Arc<ReplicaSet>>) -> String {
    let view = View { deployment: Arc::new(deployment), sets, pods: Vec::new() };
    let mut lines = Vec::new();
    for op in plan(&view, "2026-01-01T01:00:00Z".parse().expect("a time")).ops {
        match op {
            Op::CreateSet(set) => {
                lines.push(format!("create of {:?}", set.spec.and_then(|spec| spec.replicas).unwrap_or(1)));
            }
            Op::PatchSet { name, patch } if patch["spec"]["replicas"].is_i64() => {
                lines.push(format!("{name} to {}", patch["spec"]["replicas"]));
            }
            Op::PatchSet { name, patch } => lines.push(format!("{name} gets {}", patch["metadata"]["annotations"])),
            Op::DeleteSet(set) => lines.push(format!("delete {}", set.name.unwrap_or_default())),
            Op::Annotate(annotations) => {
                lines.push(format!("revision {}", annotations.values().next().cloned().unwrap_or_default()));
            }
            Op::Event(_) => {}
            Op::Status(status) => {
                let conditions = status.conditions.as_deref().unwrap_or_default();
                let reasons: Vec<&str> =
                    conditions.iter().filter_map(|condition| condition.reason.as_deref()).collect();
                lines.push(format!("status {}", reasons.join(" ")));
            }
        }
    }
    lines.join("; ")
}

#[test]
fn rolling_update_respects_max_surge_and_max_unavailable() {
    let two = || deployment(3, "v2", rolling(json!("25%"), json!("25%")));
    let lines = [
        show(deployment(3, "v1", rolling(json!("25%"), json!("25%"))), vec![]),
        // `maxSurge` is 1 (25 % of 3, rounded up); `maxUnavailable` is 0 (rounded down).
        show(two(), vec![set("v1", 1, 3, 3, 3, 3)]),
        show(two(), vec![set("v1", 1, 3, 3, 3, 3), set("v2", 2, 1, 1, 0, 3)]),
        show(two(), vec![set("v1", 1, 3, 3, 3, 3), set("v2", 2, 1, 1, 1, 3)]),
        show(two(), vec![set("v1", 1, 2, 2, 2, 3), set("v2", 2, 1, 1, 1, 3)]),
        show(two(), vec![set("v1", 1, 1, 1, 1, 3), set("v2", 2, 3, 3, 3, 3)]),
        show(two(), vec![set("v1", 1, 0, 0, 0, 3), set("v2", 2, 3, 3, 3, 3)]),
        // Unavailable old pods are removed first.
        show(
            deployment(3, "v3", rolling(json!(1), json!(0))),
            vec![set("v1", 1, 2, 2, 2, 3), set("v2", 2, 1, 1, 0, 3), set("v3", 3, 1, 1, 1, 3)],
        ),
    ];
    expect_test::expect![[r#"
        create of 3; revision 1; status MinimumReplicasUnavailable NewReplicaSetCreated
        create of 1; revision 2; status MinimumReplicasAvailable NewReplicaSetCreated
        revision 2; status MinimumReplicasAvailable ReplicaSetUpdated
        revision 2; web-v1 to 2; status MinimumReplicasAvailable ReplicaSetUpdated
        revision 2; web-v2 to 2; status MinimumReplicasAvailable ReplicaSetUpdated
        revision 2; web-v1 to 0; status MinimumReplicasAvailable ReplicaSetUpdated
        revision 2; status MinimumReplicasAvailable NewReplicaSetAvailable
        revision 3; web-v2 to 0; status MinimumReplicasAvailable ReplicaSetUpdated"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn undo_scaling_recreate_and_history() {
    let lines = [
        // Rollback to the first template: its set gets the highest revision.
        show(
            deployment(1, "v1", rolling(json!(1), json!(0))),
            vec![set("v1", 1, 0, 0, 0, 1), set("v2", 2, 1, 1, 1, 1)],
        ),
        // Scaling without a rollout.
        show(deployment(5, "v1", rolling(json!(1), json!(0))), vec![set("v1", 1, 3, 3, 3, 3)]),
        // Proportional scaling during a rollout.
        show(
            deployment(10, "v2", rolling(json!(1), json!(0))),
            vec![set("v1", 1, 4, 4, 4, 5), set("v2", 2, 2, 2, 2, 5)],
        ),
        show(deployment(2, "v2", json!({"type": "Recreate"})), vec![set("v1", 1, 2, 2, 2, 2)]),
        show(deployment(2, "v2", json!({"type": "Recreate"})), vec![set("v1", 1, 0, 0, 0, 2)]),
        // The history limit is one old set.
        show(
            deployment(1, "v3", rolling(json!(1), json!(0))),
            vec![set("v1", 1, 0, 0, 0, 1), set("v2", 2, 0, 0, 0, 1), set("v3", 3, 1, 1, 1, 1)],
        ),
    ];
    expect_test::expect![[r#"
        web-v1 gets {"deployment.kubernetes.io/revision":"3","deployment.kubernetes.io/revision-history":"1"}; revision 3; web-v1 to 1; status MinimumReplicasAvailable ReplicaSetUpdated
        revision 1; web-v1 to 5; status MinimumReplicasUnavailable
        revision 2; web-v1 to 7; web-v2 to 4; status MinimumReplicasUnavailable
        web-v1 to 0; status MinimumReplicasAvailable ReplicaSetUpdated
        create of 2; revision 2; status MinimumReplicasUnavailable NewReplicaSetCreated
        revision 3; delete web-v1; status MinimumReplicasAvailable NewReplicaSetAvailable"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn scaling_during_a_rollout_is_proportional() {
    // 10 replicas, `maxSurge` 3, `maxUnavailable` 2: the rollout is stuck at 8 and 5.
    let sized = |replicas: i32| deployment(replicas, "v2", rolling(json!(3), json!(2)));
    let stuck = |old: i32, new: i32, max_replicas: i32, desired: i32| {
        let mut sets = vec![set("v1", 1, old, old, old, desired), set("v2", 2, new, new, 0, desired)];
        for set in &mut sets {
            let annotations = Arc::make_mut(set).metadata.annotations.get_or_insert_default();
            annotations.insert("deployment.kubernetes.io/max-replicas".to_owned(), max_replicas.to_string());
        }
        sets
    };
    let lines = [
        show(sized(30), stuck(8, 5, 13, 10)),
        show(sized(10), stuck(20, 13, 33, 30)),
        show(sized(0), stuck(8, 5, 13, 10)),
        show(sized(3), stuck(8, 5, 13, 10)),
    ];
    expect_test::expect![[r#"
        revision 2; web-v1 to 20; web-v2 to 13; status MinimumReplicasUnavailable
        revision 2; web-v1 to 8; web-v2 to 5; status MinimumReplicasAvailable
        revision 2; web-v1 to 0; web-v2 to 0; status MinimumReplicasAvailable
        revision 2; web-v1 to 4; web-v2 to 2; status MinimumReplicasAvailable"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn scaling_down_during_a_rollout_keeps_the_minimum_available() {
    // From 4 replicas to 3. The proportional sizes would be 2 and 2.
    let scaled = |new_available| {
        let sets = vec![set("v1", 1, 3, 3, 3, 4), set("v2", 2, 2, 2, new_available, 4)];
        show(deployment(3, "v2", rolling(json!("25%"), json!("25%"))), sets)
    };
    assert!(scaled(0).contains("web-v1 to 3; web-v2 to 1"), "{}", scaled(0));
    assert!(scaled(1).contains("web-v1 to 2; web-v2 to 2"), "{}", scaled(1));
}

#[test]
fn pause_and_resume_are_reported_without_hiding_a_timeout() {
    let reason_after = |paused: bool, before: &str| {
        let mut subject = progressing(deployment(1, "v1", rolling(json!(1), json!(0))), before, 1);
        subject.spec.as_mut().expect("a spec").paused = Some(paused);
        let status = status_of(subject, vec![set("v1", 1, 1, 1, 0, 1)]);
        reason(&status, "Progressing").unwrap_or_default().to_owned()
    };
    assert_eq!(reason_after(true, "ReplicaSetUpdated"), "DeploymentPaused");
    assert_eq!(reason_after(true, "ProgressDeadlineExceeded"), "ProgressDeadlineExceeded");
    assert_eq!(reason_after(false, "DeploymentPaused"), "DeploymentResumed");
    assert_eq!(reason_after(false, "ReplicaSetUpdated"), "ReplicaSetUpdated");
    let mut endless = progressing(deployment(1, "v1", rolling(json!(1), json!(0))), "ReplicaSetUpdated", 1);
    endless.spec.as_mut().expect("a spec").progress_deadline_seconds = Some(i32::MAX);
    assert_eq!(reason(&status_of(endless, vec![set("v1", 1, 1, 1, 0, 1)]), "Progressing"), None);
}

#[test]
fn conditions_name_the_new_set_and_copy_replica_failures() {
    let subject = || deployment(1, "v1", rolling(json!(1), json!(0)));
    let status = status_of(subject(), vec![]);
    let condition =
        status.conditions.iter().flatten().find(|condition| condition.type_ == "Progressing").expect("a condition");
    let message = condition.message.as_deref().unwrap_or_default();
    assert!(message.starts_with("Created new replica set \"web-"), "{message}");
    let mut failed = set("v1", 1, 1, 0, 0, 1);
    let condition = json!([{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "quota"}]);
    let status = &mut Arc::make_mut(&mut failed).status;
    status.as_mut().expect("a status").conditions = serde_json::from_value(condition).ok();
    assert_eq!(reason(&status_of(subject(), vec![failed]), "ReplicaFailure"), Some("FailedCreate"));
    assert_eq!(reason(&status_of(subject(), vec![set("v1", 1, 1, 0, 0, 1)]), "ReplicaFailure"), None);
}

#[test]
fn terminating_replicas_are_counted_once_all_sets_report_them() {
    let reporting = |image: &str, count: Option<i32>| {
        let mut set = set(image, 1, 1, 1, 1, 1);
        Arc::make_mut(&mut set).status.as_mut().expect("a status").terminating_replicas = count;
        set
    };
    let terminating = |sets| status_of(deployment(1, "v1", rolling(json!(1), json!(0))), sets).terminating_replicas;
    assert_eq!(terminating(vec![reporting("v1", Some(2)), reporting("v2", Some(1))]), Some(3));
    assert_eq!(terminating(vec![reporting("v1", Some(2)), reporting("v2", None)]), None);
}

#[test]
fn recreating_waits_for_the_last_old_pod() {
    let subject = || deployment(2, "v2", json!({"type": "Recreate"}));
    let owner =
        json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-v1", "uid": "v1", "controller": true}]);
    let ops = |pods: Vec<Arc<Pod>>, actual: i32| {
        let view = View { deployment: Arc::new(subject()), sets: vec![set("v1", 1, 0, actual, 0, 2)], pods };
        let plan = plan(&view, "2026-01-01T01:00:00Z".parse().expect("a time"));
        plan.ops.iter().any(|op| matches!(op, Op::CreateSet(_)))
    };
    let pod = |phase: &str| -> Arc<Pod> {
        let meta = json!({"name": "p", "ownerReferences": owner, "deletionTimestamp": "2026-01-01T00:00:00Z"});
        Arc::new(serde_json::from_value(json!({"metadata": meta, "status": {"phase": phase}})).expect("a pod"))
    };
    assert!(!ops(vec![pod("Running")], 0), "the pod is still terminating");
    assert!(!ops(vec![], 1), "the set still counts the pod");
    assert!(ops(vec![pod("Failed")], 0));
    assert!(ops(vec![], 0));
}

#[test]
fn empty_field_differences_do_not_start_a_rollout() {
    let mut stored = deployment(1, "v1", rolling(json!(1), json!(0)));
    let template = stored.spec.as_mut().and_then(|spec| spec.template.spec.as_mut()).expect("a template");
    template.host_network = Some(false);
    template.containers[0].resources = Some(Default::default());
    let view = View { deployment: Arc::new(stored), sets: vec![set("v1", 1, 1, 1, 1, 1)], pods: Vec::new() };
    let ops = plan(&view, "2026-01-01T01:00:00Z".parse().expect("a time")).ops;
    assert!(!ops.iter().any(|op| matches!(op, Op::CreateSet(_))), "{ops:?}");
}

#[test]
fn huge_replica_counts_do_not_overflow() {
    let huge = || deployment(i32::MAX, "v2", rolling(json!("100%"), json!("25%")));
    let sets = vec![set("v1", 1, i32::MAX, 0, 0, i32::MAX), set("v2", 2, i32::MAX, 0, 0, i32::MAX)];
    show(huge(), sets.clone());
    assert!(
        show(deployment(1, "v2", rolling(json!(1), json!(0))), sets).contains("web-v2 to"),
        "scaling down still works"
    );
    assert!(show(huge(), vec![]).contains("create of 2147483647"));
}

#[test]
fn stale_availability_does_not_scale_down_old_sets() {
    let shrinks = |replicas, new| {
        let old = set("v1", 1, 1, 1, 1, replicas);
        show(deployment(replicas, "v2", rolling(json!(1), json!(0))), vec![old, new]).contains("web-v1 to")
    };
    let mut new = set("v2", 2, 1, 1, 1, 1);
    assert!(shrinks(1, Arc::clone(&new)));
    Arc::make_mut(&mut new).metadata.generation = Some(3);
    assert!(!shrinks(1, new), "it may have been scaled to zero and back since its last status");
    let sets = vec![set("v1", 1, 2, 2, 2, 2), set("v2", 2, 1, 2, 2, 2)];
    let shown = show(deployment(2, "v2", rolling(json!(1), json!(0))), sets);
    assert!(shown.contains("web-v1 to 1"), "one of two new pods stays: {shown}");
}

#[test]
fn recreate_takes_over_a_rolling_update_of_another_size() {
    let sets = vec![set("v1", 1, 2, 2, 2, 2), set("v2", 2, 1, 1, 1, 2)];
    let shown = show(deployment(3, "v2", json!({"type": "Recreate"})), sets);
    assert!(shown.contains("web-v1 to 0"), "{shown}");
}
