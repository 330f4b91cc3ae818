use serde_json::{Value, json};

use super::*;
use crate::json::{annotation, label, name, phase, text};
use crate::objects::{CLAIMS, NAMESPACES, PODS, VOLUMES, key};

fn at(minute: i64) -> Timestamp {
    Timestamp::from_second(minute * 60).unwrap()
}

/// Returns a volume of the claim `shop/data` with the UID `owner`, whose data was put on `node` at `minute`.
fn volume(name: &str, node: &str, minute: i64, owner: &str, phase: &str) -> Value {
    let annotations =
        json!({"pv.kubernetes.io/provisioned-by": "corten.dev/local-path", "corten.dev/data-generation": at(minute)});
    json!({
        "kind": VOLUMES, "status": {"phase": phase},
        "metadata": {"name": name, "uid": "none", "annotations": annotations, "labels": {"corten.dev/node": node}},
        "spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "shop", "name": "data", "uid": owner}},
    })
}

fn claim(uid: &str, volume: &str, size: &str) -> Value {
    let spec = json!({"volumeName": volume, "resources": {"requests": {"storage": size}}});
    json!({"kind": CLAIMS, "metadata": {"namespace": "shop", "name": "data", "uid": uid}, "spec": spec})
}

fn pod(node: &str) -> Value {
    let spec = json!({"nodeName": node, "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
    json!({"kind": PODS, "metadata": {"namespace": "shop", "name": "db", "ownerReferences": [{"controller": true}]}, "spec": spec})
}

/// Describes the objects after the rollback to a snapshot of minute 100.
fn rolled_back(saved: Value, current: Option<Value>) -> Vec<String> {
    let mut objects = Objects::from_json(saved);
    objects.apply(&volumes::plan(&objects, at(100), current.map(Objects::from_json).as_ref(), at(200)).edits);
    let volumes = objects.list(VOLUMES).map(|volume| {
        let (spec, node) = (&volume["spec"], label(&volume, "corten.dev/node"));
        let is_kept = spec["persistentVolumeReclaimPolicy"] == "Retain"
            || !annotation(&volume, "corten.dev/retain-until").is_empty();
        assert!(is_kept, "{volume}");
        format!("{} on {node}: {} for {:?}", name(&volume), phase(&volume), text(&spec["claimRef"]["uid"]))
    });
    let claims = objects.list(CLAIMS).map(|claim| {
        let spec = &claim["spec"];
        format!("claim of {} in {}", text(&spec["resources"]["requests"]["storage"]), text(&spec["volumeName"]))
    });
    volumes
        .chain(claims)
        .chain(objects.list(PODS).map(|pod| format!("pod on {}", text(&pod["spec"]["nodeName"]))))
        .collect()
}

fn saved() -> Value {
    json!([volume("x", "a", 10, "old", "Bound"), claim("old", "x", "1Gi"), pod("a")])
}

#[test]
fn a_claim_follows_data_that_was_moved_and_expanded() {
    let current = json!([volume("x", "b", 150, "old", "Bound"), claim("old", "x", "2Gi")]);
    assert_eq!(rolled_back(saved(), Some(current)), [r#"x on b: Bound for "old""#, "claim of 2Gi in x"]);
}

#[test]
fn a_claim_that_was_created_again_gets_the_new_volume() {
    let current = json!([volume("z", "a", 150, "new", "Bound"), claim("new", "z", "1Gi")]);
    assert_eq!(
        rolled_back(saved(), Some(current)),
        [r#"x on a: Released for "none""#, r#"z on a: Bound for "old""#, "claim of 1Gi in z", "pod on a"]
    );
}

#[test]
fn a_later_volume_waits_for_its_claim_and_a_deleted_one_stays_deleted() {
    let current = |minute| Some(json!([volume("z", "a", minute, "new", "Bound")]));
    assert_eq!(rolled_back(json!([]), current(150)), [r#"z on a: Available for """#]);
    assert_eq!(rolled_back(json!([]), current(10)), [""; 0]);
}

#[test]
fn data_from_a_backup_is_newer_than_what_it_replaces() {
    let restored = json!([volume("x", "a", 200, "old", "Bound"), claim("old", "x", "1Gi")]);
    let current = json!([volume("x", "b", 120, "old", "Released"), volume("z", "b", 150, "old", "Bound")]);
    assert_eq!(
        rolled_back(restored, Some(current)),
        [r#"x on a: Bound for "old""#, r#"z on b: Released for "none""#, "claim of 1Gi in x"]
    );
}

#[test]
fn a_retained_volume_returns_to_its_claim() {
    let current = json!([volume("x", "b", 150, "old", "Released")]);
    assert_eq!(rolled_back(saved(), Some(current)), [r#"x on b: Bound for "old""#, "claim of 1Gi in x"]);
}

#[test]
fn a_deletion_in_the_snapshot_does_not_continue() {
    let saved = Objects::from_json(json!([volume("x", "a", 10, "old", "Released")]));
    let edits = volumes::plan(&saved, at(100), None, at(200)).edits;
    assert_eq!(edits[0].1.as_ref().unwrap()["spec"]["persistentVolumeReclaimPolicy"], "Retain");
}

#[test]
fn a_preview_that_was_made_permanent_loses_its_job() {
    let spec = json!({"completions": 0, "ttlSecondsAfterFinished": 1});
    let mut saved = Objects::from_json(json!([]));
    let job = json!({"kind": "Job", "metadata": {"namespace": "shop", "name": "expiry"}, "spec": spec});
    let mut owned = claim("old", "x", "1Gi");
    owned["metadata"]["ownerReferences"] = json!([{"kind": "Job", "name": "expiry"}]);
    saved.apply(&[(key("jobs", "shop/expiry"), Some(job)), (key(CLAIMS, "shop/data"), Some(owned.clone()))]);
    for still_a_preview in [json!([]), json!([owned])].map(Objects::from_json) {
        assert_eq!(previews::keep_permanent(&saved, &still_a_preview), []);
        assert_eq!(previews::warnings(&saved, Some(&still_a_preview)).count(), 1);
    }
    saved.apply(&previews::keep_permanent(&saved, &Objects::from_json(json!([claim("old", "x", "1Gi")]))));
    assert_eq!(saved.list("jobs").count(), 0);
    assert_eq!(saved.get(CLAIMS, "shop/data").unwrap()["metadata"]["ownerReferences"], json!([]));
}

#[test]
fn lost_protections_are_named() {
    let namespace = |level: &str| json!({"kind": NAMESPACES, "metadata": {"name": "shop", "labels": {"pod-security.kubernetes.io/enforce": level}}});
    let object = |kind: &str, namespace: &str, spec: u32| json!({"kind": kind, "metadata": {"namespace": namespace, "name": "a"}, "spec": spec});
    let saved = json!([namespace("baseline"), object("rolebindings", "shop", 0), object("resourcequotas", "shop", 1)]);
    let current = json!([
        namespace("restricted"),
        object("networkpolicies", "shop", 0),
        object("networkpolicies", "later", 0),
        object("resourcequotas", "shop", 2),
    ]);
    assert_eq!(
        protections::lost(&Objects::from_json(saved), &Objects::from_json(current)),
        [
            "the restore removes the label pod-security.kubernetes.io/enforce=restricted from the namespace shop",
            "the restore removes the networkpolicies shop/a",
            "the restore brings back the deleted rolebindings shop/a",
            "the restore undoes a change of the resourcequotas shop/a",
        ]
    );
    let tightened = ["privileged", "restricted"].map(|level| {
        let mut current = namespace(level);
        protections::tighten(&mut current, &namespace("baseline"));
        current
    });
    assert_eq!(tightened, [namespace("baseline"), namespace("restricted")]);
}
