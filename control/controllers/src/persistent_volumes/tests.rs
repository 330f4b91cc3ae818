//! Table tests of claim and volume planning.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::api::storage::v1::StorageClass;
use corten_api::k8s_openapi::serde::de::DeserializeOwned;
use expect_test::expect;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::matching::{FreeVolumes, SelectedNode, find_best_match};
use super::plan::{self, ClaimView, Step};

fn from_json<K: DeserializeOwned>(value: Value) -> K {
    serde_json::from_value(value).expect("an object")
}

/// Merges `change` into an object.
fn changed(mut object: Value, change: Value) -> Value {
    json_patch_merge(&mut object, &change);
    object
}

fn json_patch_merge(object: &mut Value, change: &Value) {
    match change {
        Value::Object(fields) => {
            for (field, value) in fields {
                json_patch_merge(&mut object[field], value);
            }
        }
        _ => *object = change.clone(),
    }
}

/// Builds claim `a/c` with UID 1, requesting 1 GiB of class `fast`.
fn claim(change: Value) -> PersistentVolumeClaim {
    let object = json!({"metadata": {"name": "c", "namespace": "a", "uid": "1"}, "status": {"phase": "Pending"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "fast",
            "resources": {"requests": {"storage": "1Gi"}}}});
    from_json(changed(object, change))
}

/// Builds an available 1 GiB volume of class `fast`.
fn volume(name: &str, change: Value) -> Arc<PersistentVolume> {
    let object = json!({"metadata": {"name": name}, "status": {"phase": "Available"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "storageClassName": "fast",
        "hostPath": {"path": "/x"}, "persistentVolumeReclaimPolicy": "Retain"}});
    Arc::new(from_json(changed(object, change)))
}

/// Returns a change that sets a volume's `claimRef`.
fn claim_ref(name: &str, uid: &str) -> Value {
    let uid = Some(uid).filter(|uid| !uid.is_empty());
    json!({"spec": {"claimRef": {"namespace": "a", "name": name, "uid": uid}}})
}

fn class(name: &str, change: Value) -> Arc<StorageClass> {
    Arc::new(from_json(changed(json!({"metadata": {"name": name}, "provisioner": "example.com/disks"}), change)))
}

fn shown(steps: Vec<Step>) -> String {
    let line = |step| match step {
        Step::Volume { name, patch } => format!("volume {name} {patch}"),
        Step::VolumeStatus { name, patch } => format!("volume {name} {}", patch["status"]),
        Step::Claim { patch } => format!("claim {patch}"),
        Step::ClaimStatus { patch } => format!("claim {}", patch["status"]),
        Step::Event(crate::event::Event { warning, reason, message }) => {
            format!("{}{reason}: {message}", if warning { "!" } else { "" })
        }
        Step::EnqueueClaim => "look".to_owned(),
    };
    steps.into_iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Plans a claim with the classes `fast` and `late`; the latter waits for the first consumer.
fn plan_claim(claim: &PersistentVolumeClaim, volumes: &[Arc<PersistentVolume>]) -> String {
    plan_used(claim, volumes, &[], None)
}

fn plan_used(
    claim: &PersistentVolumeClaim,
    volumes: &[Arc<PersistentVolume>],
    waiting: &[&str],
    used_on: Option<&str>,
) -> String {
    let classes = [class("fast", json!({})), class("late", json!({"volumeBindingMode": "WaitForFirstConsumer"}))];
    let waiting: BTreeSet<String> = waiting.iter().map(|&pod| pod.to_owned()).collect();
    let view = ClaimView { claim, volumes, classes: &classes, selected_node: None, waiting: &waiting, used_on };
    shown(plan::claim(&view))
}

fn pick(claim: &PersistentVolumeClaim, volumes: &[Arc<PersistentVolume>]) -> String {
    find_best_match(claim, volumes, false, None).and_then(|volume| volume.metadata.name.clone()).unwrap_or_default()
}

#[test]
fn a_claim_reads_free_volumes_only_until_one_matches() {
    let size = |size: &str| json!({"spec": {"capacity": {"storage": size}}});
    let volumes = [
        volume("a-big", size("5Gi")),
        volume("block", json!({"spec": {"volumeMode": "Block"}})),
        volume("new", json!({"status": {"phase": "Pending"}})),
        volume("right", size("2Gi")),
        volume("slow", json!({"spec": {"storageClassName": "slow"}})),
        volume("small", size("500Mi")),
    ];
    let search = |free: &FreeVolumes| {
        let read = RefCell::new(Vec::new());
        let best = free.best(&claim(json!({})), None, |name| {
            read.borrow_mut().push(name.to_owned());
            volumes.iter().find(|volume| volume.name_any() == name).cloned()
        });
        format!("{:?} of {}", best.map(|volume| volume.name_any()), read.take().join(" "))
    };
    let mut free = FreeVolumes::default();
    volumes.iter().for_each(|volume| free.update(None, Some(volume)));
    assert_eq!(pick(&claim(json!({})), &volumes), "right");
    assert_eq!(search(&free), r#"Some("right") of block right"#);
    free.update(Some(&volumes[3]), Some(&volume("right", changed(size("2Gi"), claim_ref("other", "2")))));
    assert_eq!(search(&free), r#"Some("a-big") of block a-big"#);
    free.update(Some(&volumes[0]), None);
    assert_eq!(search(&free), "None of block");
}

#[test]
fn the_smallest_volume_that_fits_is_taken() {
    let size = |size: &str| json!({"spec": {"capacity": {"storage": size}}});
    let sizes = [volume("small", size("500Mi")), volume("big", size("5Gi")), volume("right", size("2Gi"))];
    assert_eq!(pick(&claim(json!({})), &sizes), "right");
    // Fewer access modes take precedence over a smaller size.
    let modes = json!({"spec": {"accessModes": ["ReadWriteOnce", "ReadOnlyMany"]}});
    assert_eq!(pick(&claim(json!({})), &[volume("many", modes.clone()), volume("few", size("9Gi"))]), "few");
    assert_eq!(pick(&claim(modes.clone()), &[volume("many", modes), volume("few", json!({}))]), "many");
    for (case, change) in [
        ("class", json!({"spec": {"storageClassName": "slow"}})),
        ("mode", json!({"spec": {"volumeMode": "Block"}})),
        ("phase", json!({"status": {"phase": "Released"}})),
        ("deleted", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})),
        ("taken", claim_ref("other", "2")),
        ("reserved", claim_ref("other", "")),
        ("same name", claim_ref("c", "2")),
    ] {
        assert_eq!(pick(&claim(json!({})), &[volume("v", change)]), "", "{case}");
    }
    let selector = json!({"spec": {"selector": {"matchLabels": {"disk": "ssd"}}}});
    let labelled = json!({"metadata": {"labels": {"disk": "ssd"}}});
    assert_eq!(pick(&claim(selector), &[volume("a", json!({})), volume("b", labelled)]), "b");
    // A pre-bound volume wins regardless of its class, but must be big enough.
    let pre_bound = changed(claim_ref("c", ""), json!({"spec": {"storageClassName": "slow"}}));
    assert_eq!(pick(&claim(json!({})), &[volume("a", json!({})), volume("kept", pre_bound)]), "kept");
    let tight = changed(claim_ref("c", ""), size("1Mi"));
    assert_eq!(pick(&claim(json!({})), &[volume("a", json!({})), volume("tight", tight)]), "a");
}

#[test]
fn a_volume_must_reach_the_node_of_the_first_pod() {
    let on = |node: &str| {
        let here = json!([{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]);
        json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": here}]}}}})
    };
    let volumes = [volume("one", on("n1")), volume("two", on("n2"))];
    let labels = BTreeMap::from([("kubernetes.io/hostname".to_owned(), "n2".to_owned())]);
    let found = find_best_match(&claim(json!({})), &volumes, false, Some(SelectedNode { name: "n2", labels: &labels }));
    assert_eq!(found.and_then(|volume| volume.metadata.name.as_deref()), Some("two"));
}

#[test]
fn a_claim_and_a_volume_are_bound_from_both_sides() {
    let steps = plan_claim(&claim(json!({})), &[volume("v", json!({}))]);
    expect![[r#"
        volume v {"spec":{"claimRef":{"apiVersion":"v1","kind":"PersistentVolumeClaim","namespace":"a","name":"c","uid":"1","resourceVersion":null}},"metadata":{"annotations":{"pv.kubernetes.io/bound-by-controller":"yes"}}}
        volume v {"phase":"Bound","message":null,"reason":null}
        claim {"metadata":{"annotations":{"pv.kubernetes.io/bind-completed":"yes","pv.kubernetes.io/bound-by-controller":"yes"}},"spec":{"volumeName":"v"}}
        claim {"phase":"Bound","capacity":{"storage":"1Gi"},"accessModes":["ReadWriteOnce"]}"#]].assert_eq(&steps);
    // An interrupted binding resumes.
    let half = volume("v", changed(claim_ref("c", "1"), json!({"status": {"phase": "Bound"}})));
    expect![[r#"
        claim {"metadata":{"annotations":{"pv.kubernetes.io/bind-completed":"yes","pv.kubernetes.io/bound-by-controller":"yes"}},"spec":{"volumeName":"v"}}
        claim {"phase":"Bound","capacity":{"storage":"1Gi"},"accessModes":["ReadWriteOnce"]}"#]]
    .assert_eq(&plan_claim(&claim(json!({})), &[half]));
}

fn bound_claim() -> Value {
    json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}, "spec": {"volumeName": "v"},
        "status": {"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}})
}

#[test]
fn bound_claim_and_volume_need_no_changes() {
    let bound = volume("v", changed(claim_ref("c", "1"), json!({"status": {"phase": "Bound"}})));
    assert_eq!(plan_claim(&claim(bound_claim()), &[Arc::clone(&bound)]), "");
    assert_eq!(shown(plan::volume(&bound, Some(&claim(bound_claim())), Default::default())), "");
    // A message and reason set by others are kept.
    let with_message =
        changed(claim_ref("c", "1"), json!({"status": {"phase": "Bound", "message": "m", "reason": "r"}}));
    assert_eq!(shown(plan::volume(&volume("v", with_message), Some(&claim(bound_claim())), Default::default())), "");
}

#[test]
fn a_claim_whose_volume_is_gone_is_lost() {
    let lines = [
        plan_claim(&claim(bound_claim()), &[]),
        plan_claim(&claim(bound_claim()), &[volume("v", claim_ref("c", "other"))]),
        plan_claim(&claim(changed(bound_claim(), json!({"spec": {"volumeName": ""}}))), &[]),
        plan_claim(&claim(changed(bound_claim(), json!({"status": {"phase": "Lost"}}))), &[]),
    ];
    expect![[r#"
        !ClaimLost: Bound claim has lost its PersistentVolume. Data on the volume is lost!
        claim {"phase":"Lost"}
        !ClaimMisbound: Two claims are bound to the same volume, this one is bound incorrectly
        claim {"phase":"Lost"}
        !ClaimLost: Bound claim has lost reference to PersistentVolume. Data on the volume is lost!
        claim {"phase":"Lost"}
    "#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn a_volume_that_is_asked_for_by_name_must_fit() {
    let requesting = || claim(json!({"spec": {"volumeName": "v"}}));
    let size = json!({"spec": {"capacity": {"storage": "1Mi"}}});
    let other_class = json!({"spec": {"storageClassName": "slow"}});
    let lines = [
        plan_claim(&requesting(), &[]),
        plan_claim(&requesting(), &[volume("v", size)]),
        plan_claim(&requesting(), &[volume("v", other_class)]),
        plan_claim(&requesting(), &[volume("v", claim_ref("other", "2"))]),
        plan_claim(&requesting(), &[volume("v", claim_ref("c", "2"))]),
        plan_claim(&requesting(), &[volume("v", claim_ref("c", ""))]),
    ];
    expect![[r#"

        !VolumeMismatch: Cannot bind to requested volume "v": requested PV is too small
        !VolumeMismatch: Cannot bind to requested volume "v": storageClassName does not match
        !FailedBinding: volume "v" already bound to a different claim.
        !FailedBinding: volume "v" already bound to a different claim.
        volume v {"spec":{"claimRef":{"apiVersion":"v1","kind":"PersistentVolumeClaim","namespace":"a","name":"c","uid":"1","resourceVersion":null}}}
        volume v {"phase":"Bound","message":null,"reason":null}
        claim {"metadata":{"annotations":{"pv.kubernetes.io/bind-completed":"yes"}}}
        claim {"phase":"Bound","capacity":{"storage":"1Gi"},"accessModes":["ReadWriteOnce"]}"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn unmatched_claim_gets_an_event() {
    let of_class = |class: &str| claim(json!({"spec": {"storageClassName": class}}));
    let annotated = json!({"metadata": {"annotations": {
        "volume.kubernetes.io/storage-provisioner": "example.com/disks",
        "volume.beta.kubernetes.io/storage-provisioner": "example.com/disks"}}});
    let selected = json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n1"}},
        "spec": {"storageClassName": "late"}});
    let lines = [
        plan_claim(&of_class(""), &[]),
        plan_claim(&of_class("none"), &[]),
        plan_claim(&claim(json!({})), &[]),
        plan_claim(&claim(annotated), &[]),
        // An available volume is not bound before the first pod is scheduled.
        plan_claim(&of_class("late"), &[volume("v", json!({"spec": {"storageClassName": "late"}}))]),
        plan_used(&of_class("late"), &[], &["p"], None),
        plan_used(&of_class("late"), &[], &["p", "q"], None),
        plan_used(&of_class("late"), &[], &["p"], Some("n1")),
        plan_claim(&claim(selected), &[]),
    ];
    expect![[r#"
        FailedBinding: no persistent volumes available for this claim and no storage class is set
        !ProvisioningFailed: storageclass.storage.k8s.io "none" not found
        claim {"metadata":{"annotations":{"volume.kubernetes.io/storage-provisioner":"example.com/disks","volume.beta.kubernetes.io/storage-provisioner":"example.com/disks"}}}
        ExternalProvisioning: Waiting for a volume to be created either by the external provisioner 'example.com/disks' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered.
        ExternalProvisioning: Waiting for a volume to be created either by the external provisioner 'example.com/disks' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered.
        WaitForFirstConsumer: waiting for first consumer to be created before binding
        WaitForPodScheduled: waiting for pod p to be scheduled
        WaitForPodScheduled: waiting for pods p,q to be scheduled
        claim {"metadata":{"annotations":{"volume.kubernetes.io/selected-node":"n1"}}}
        claim {"metadata":{"annotations":{"volume.kubernetes.io/storage-provisioner":"example.com/disks","volume.beta.kubernetes.io/storage-provisioner":"example.com/disks"}}}
        ExternalProvisioning: Waiting for a volume to be created either by the external provisioner 'example.com/disks' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn a_claim_without_a_class_gets_the_default_one_later() {
    let default_class = |name: &str, created: &str| {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
        class(name, json!({"metadata": {"annotations": annotations, "creationTimestamp": created}}))
    };
    let classes = [
        default_class("old", "2026-01-01T00:00:00Z"),
        default_class("new", "2026-01-02T00:00:00Z"),
        class("z", json!({})),
    ];
    let plan = |claim: &PersistentVolumeClaim, volumes: &[Arc<PersistentVolume>]| {
        let waiting = BTreeSet::new();
        let view =
            ClaimView { claim, volumes, classes: &classes, selected_node: None, waiting: &waiting, used_on: None };
        shown(plan::claim(&view))
    };
    let open = claim(json!({"spec": {"storageClassName": null}}));
    assert_eq!(plan(&open, &[]), r#"claim {"spec":{"storageClassName":"new"}}"#);
    // A matching volume takes precedence over the default class.
    assert!(plan(&open, &[volume("v", json!({"spec": {"storageClassName": null}}))]).starts_with("volume v"));
    let none = claim(json!({"spec": {"storageClassName": ""}}));
    assert!(plan(&none, &[]).starts_with("FailedBinding"));
}

#[test]
fn a_volume_is_retained_before_it_is_released_soon_after_a_restore() {
    let annotations = json!({"pv.kubernetes.io/provisioned-by": "example.com/disks", "corten.dev/retain-until": "1970-01-02T00:00:00Z"});
    let restored =
        json!({"metadata": {"annotations": annotations}, "spec": {"persistentVolumeReclaimPolicy": "Delete"}});
    let volume = volume("v", changed(changed(claim_ref("c", "1"), json!({"status": {"phase": "Bound"}})), restored));
    let is_retained = |now: &str| {
        let steps = shown(plan::volume(&volume, None, now.parse().unwrap()));
        assert!(steps.lines().last().unwrap().contains("Released"), "{steps}");
        steps.lines().next().unwrap().contains("Retain")
    };
    assert_eq!(["1970-01-01T23:00:00Z", "1970-01-02T01:00:00Z"].map(is_retained), [true, false]);
}

#[test]
fn a_volume_follows_its_claim() {
    let phase = |phase: &str| json!({"status": {"phase": phase}});
    let policy = |policy: &str| json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
    let provisioned = json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "example.com/disks"}}});
    let by_controller = json!({"metadata": {"annotations": {"pv.kubernetes.io/bound-by-controller": "yes"}}});
    let was = |change: Value| changed(changed(claim_ref("c", "1"), phase("Bound")), change);
    let show = |volume: Arc<PersistentVolume>, claim: Option<PersistentVolumeClaim>| {
        shown(plan::volume(&volume, claim.as_ref(), Default::default()))
    };
    let elsewhere = || Some(claim(changed(bound_claim(), json!({"spec": {"volumeName": "w"}}))));
    let dynamic = changed(policy("Delete"), provisioned.clone());
    let rows = [
        ("new", show(volume("v", phase("Pending")), None)),
        ("free", show(volume("v", json!({})), None)),
        ("reserved", show(volume("v", claim_ref("c", "")), None)),
        ("reserved, claim is there", show(volume("v", claim_ref("c", "")), Some(claim(json!({}))))),
        ("claim does not know yet", show(volume("v", claim_ref("c", "1")), Some(claim(json!({}))))),
        ("bound", show(volume("v", claim_ref("c", "1")), Some(claim(bound_claim())))),
        ("claim is gone", show(volume("v", was(json!({}))), None)),
        ("claim is another", show(volume("v", was(json!({}))), Some(claim(json!({"metadata": {"uid": "2"}}))))),
        ("gone, dynamic", show(volume("v", was(dynamic.clone())), None)),
        ("gone, by hand", show(volume("v", was(policy("Delete"))), None)),
        ("gone, recycled", show(volume("v", was(policy("Recycle"))), None)),
        ("failed before", show(volume("v", changed(was(policy("Recycle")), phase("Failed"))), None)),
        ("released before", show(volume("v", changed(was(json!({})), phase("Released"))), None)),
        ("claim found another", show(volume("v", was(by_controller)), elsewhere())),
        ("claim found another, reserved", show(volume("v", was(json!({}))), elsewhere())),
        ("claim found another, dynamic", show(volume("v", was(dynamic)), elsewhere())),
        ("wrong mode", show(volume("v", was(json!({"spec": {"volumeMode": "Block"}}))), Some(claim(json!({}))))),
    ];
    let text: Vec<String> = rows.iter().map(|(name, steps)| format!("{name}: {}", steps.replace('\n', "; "))).collect();
    expect![[r#"
        new: volume v {"phase":"Available","message":null,"reason":null}
        free: 
        reserved: 
        reserved, claim is there: look
        claim does not know yet: look
        bound: volume v {"phase":"Bound","message":null,"reason":null}
        claim is gone: volume v {"phase":"Released","message":null,"reason":null}
        claim is another: volume v {"phase":"Released","message":null,"reason":null}
        gone, dynamic: volume v {"phase":"Released","message":null,"reason":null}
        gone, by hand: volume v {"phase":"Failed","message":"error getting deleter volume plugin for volume \"v\": no deletable volume plugin matched","reason":null}; !VolumeFailedDelete: error getting deleter volume plugin for volume "v": no deletable volume plugin matched
        gone, recycled: volume v {"phase":"Failed","message":"No recycler plugin found for the volume!","reason":null}; !VolumeFailedRecycle: No recycler plugin found for the volume!
        failed before: 
        released before: 
        claim found another: volume v {"metadata":{"annotations":{"pv.kubernetes.io/bound-by-controller":null}},"spec":{"claimRef":null}}; volume v {"phase":"Available","message":null,"reason":null}
        claim found another, reserved: volume v {"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}; volume v {"phase":"Available","message":null,"reason":null}
        claim found another, dynamic: volume v {"phase":"Released","message":null,"reason":null}
        wrong mode: !VolumeMismatch: Cannot bind PersistentVolume to requested PersistentVolumeClaim "c" due to incompatible volumeMode."#]]
    .assert_eq(&text.join("\n"));
}

#[test]
fn the_status_of_a_claim_leaves_room_for_the_resizer() {
    let modified = changed(
        claim_ref("c", "1"),
        json!({"spec": {"volumeAttributesClassName": "fast"}, "status": {"phase": "Bound"},
        "metadata": {"annotations": {"volume.alpha.kubernetes.io/pre-resize-capacity": "512Mi"}}}),
    );
    let plan = |phase: &str| {
        let status = json!({"phase": phase, "accessModes": ["ReadWriteOnce"]});
        plan_claim(&claim(changed(bound_claim(), json!({"status": status}))), &[volume("v", modified.clone())])
    };
    assert_eq!(plan("Bound"), "");
    let binding = plan("Pending");
    assert!(binding.contains(r#""capacity":{"storage":"512Mi"}"#), "{binding}");
    assert!(binding.contains(r#""currentVolumeAttributesClassName":"fast""#), "{binding}");
}

#[test]
fn a_static_csi_volume_is_released_for_its_driver_to_delete() {
    let spec = json!({"csi": {"driver": "d", "volumeHandle": "h"}, "persistentVolumeReclaimPolicy": "Delete"});
    let volume = volume("v", changed(claim_ref("c", "1"), json!({"spec": spec})));
    let steps = shown(plan::volume(&volume, None, Default::default()));
    assert!(steps.contains(r#""phase":"Released""#), "{steps}");
}

#[test]
fn a_claim_does_not_bind_to_a_volume_that_is_being_deleted() {
    let terminating = volume("v", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    let steps = plan_claim(&claim(json!({"spec": {"volumeName": "v"}})), &[terminating]);
    assert_eq!(steps, r#"!VolumeMismatch: Cannot bind to requested volume "v": the volume is marked for deletion"#);
}
