//! Plans for snapshots in each state. The end-to-end tests take them through their whole life.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::local_volume::{self, DRIVER, RETENTION_ANNOTATION, SCHEDULE_ANNOTATION};
use corten_base::Timestamp;
use corten_client::Key;
use expect_test::{Expect, expect};
use serde_json::{Value, json};

use super::api::{self, Change, Kind};
use super::view::View;
use super::{contents, definitions, plan};

const HOUR: Duration = Duration::from_secs(3600);

/// The claims `a/data`, whose volume `pv` is an image, and `a/other` of another driver.
struct World {
    objects: Vec<(Kind, Value)>,
    report: Value,
    annotations: Value,
    new_claim: Option<Value>,
}

impl World {
    fn new(objects: impl IntoIterator<Item = (Kind, Value)>, snapshots: Value) -> Self {
        let objects = objects.into_iter().chain([(Kind::Class, definitions::class())]).collect();
        Self {
            objects,
            report: json!({"capacity": 1, "snapshots": snapshots}),
            annotations: json!({}),
            new_claim: None,
        }
    }

    fn check(&self, expected: &Expect) {
        let claim = |name: &str, spec: Value| {
            let metadata = json!({
                "name": name, "namespace": "a", "uid": name, "annotations": self.annotations,
                "creationTimestamp": Timestamp::UNIX_EPOCH,
            });
            let claim = serde_json::from_value::<PersistentVolumeClaim>(json!({"metadata": metadata, "spec": spec}));
            (Key::new("a", name), Arc::new(claim.unwrap()))
        };
        let volume = |name: &str, claim: &str, driver: &str| {
            let csi = json!({"driver": driver, "volumeHandle": name});
            let spec = json!({"csi": csi, "claimRef": {"uid": claim}, "capacity": {"storage": "1Gi"}});
            let volume = serde_json::from_value::<PersistentVolume>(json!({"metadata": {"name": name}, "spec": spec}));
            (name.to_owned(), Arc::new(volume.unwrap()))
        };
        let claims = [claim("data", json!({"volumeName": "pv"})), claim("other", json!({"volumeName": "foreign"}))];
        let plan = plan::plan(&View {
            objects: &self.objects.iter().map(|(kind, object)| ((*kind, api::key(object)), object.clone())).collect(),
            claims: claims.into_iter().chain(self.new_claim.clone().map(|spec| claim("new", spec))).collect(),
            volumes: [volume("pv", "data", DRIVER), volume("foreign", "other", "example.com")].into(),
            reports: [("pv".to_owned(), serde_json::from_value(self.report.clone()).unwrap())].into(),
            without_node: [].into(),
            now: Timestamp::UNIX_EPOCH + HOUR * 10,
        });
        let writes = plan.writes.iter().map(|write| match &write.change {
            Change::Create(_) => format!("create {}\n", write.key.name),
            Change::Delete => format!("delete {}\n", write.key.name),
            Change::Patch(patch) => format!("patch {} {patch}\n", write.key.name),
            Change::Status(status) => {
                format!("status {} ready={} {}\n", write.key.name, status["readyToUse"], status["error"]["message"])
            }
        });
        let requests = plan.requests.iter().map(|(volume, requests)| format!("request {volume} {requests:?}\n"));
        let warnings = plan.warnings.keys().map(|claim| format!("warn {claim}\n"));
        expected.assert_eq(&writes.chain(requests).chain(warnings).collect::<String>());
    }
}

/// Returns an object with a value at each path.
fn with((kind, mut object): (Kind, Value), changes: &[(&str, Value)]) -> (Kind, Value) {
    for (path, value) in changes {
        *path.split('.').fold(&mut object, |object, field| &mut object[field]) = value.clone();
    }
    (kind, object)
}

fn deleted(object: (Kind, Value)) -> (Kind, Value) {
    with(object, &[("metadata.deletionTimestamp", json!(Timestamp::UNIX_EPOCH))])
}

fn new_snapshot(name: &str, claim: &str) -> (Kind, Value) {
    let metadata = json!({"name": name, "namespace": "a", "uid": name});
    (Kind::Snapshot, json!({"metadata": metadata, "spec": {"source": {"persistentVolumeClaimName": claim}}}))
}

fn snapshot(name: &str) -> (Kind, Value) {
    let status = json!({"boundVolumeSnapshotContentName": format!("snapcontent-{name}"), "readyToUse": true});
    with(new_snapshot(name, "data"), &[("metadata.finalizers", json!(["corten.dev/local-volume"])), ("status", status)])
}

fn content(name: &str) -> (Kind, Value) {
    let content = json!({
        "metadata": {"name": format!("snapcontent-{name}"), "finalizers": [contents::FINALIZER]},
        "spec": {
            "driver": DRIVER, "deletionPolicy": "Delete", "source": {"volumeHandle": "pv"},
            "volumeSnapshotRef": {"namespace": "a", "name": name, "uid": name},
        },
        "status": {"readyToUse": true, "snapshotHandle": format!("pv/snapshot-{name}")},
    });
    (Kind::Content, content)
}

fn on_disk() -> Value {
    json!({"snapshot-s": {"created": 1}})
}

#[test]
fn the_objects_of_another_driver_are_left_alone() {
    let class = (Kind::Class, json!({"metadata": {"name": "foreign"}, "driver": "example.com"}));
    let foreign = with(content("bound"), &[("spec.driver", json!("example.com"))]);
    let snapshots = [new_snapshot("new", "other"), new_snapshot("bound", "other"), new_snapshot("early", "missing")];
    let leaving = deleted(new_snapshot("leaving", "other"));
    World::new(snapshots.into_iter().chain([class, foreign, leaving]), json!({})).check(&expect![""]);
}

#[test]
fn a_content_that_another_controller_has_created_is_taken_over() {
    let created = with(content("s"), &[("status", Value::Null)]);
    World::new([new_snapshot("s", "data"), created], json!({})).check(&expect![[r#"
        patch s {"metadata":{"finalizers":["corten.dev/local-volume"]}}
        request pv {"snapshot-s": Create}
    "#]]);
    let failed = with(new_snapshot("s", "missing"), &[("status.error.message", json!("its own words"))]);
    World::new([failed], json!({})).check(&expect![""]);
}

#[test]
fn a_lost_snapshot_is_reported_and_not_taken_again() {
    World::new([snapshot("s"), content("s")], on_disk()).check(&expect![""]);
    World::new([snapshot("s"), content("s")], json!({})).check(&expect![[r#"
        status snapcontent-s ready=false "the volume pv does not have this snapshot; a restore or a move leaves snapshots behind"
    "#]]);
}

#[test]
fn only_the_deletion_of_its_snapshot_deletes_data() {
    // After a restore of the store, after a removed finalizer, and after a deletion of the content alone.
    World::new([], on_disk()).check(&expect![""]);
    World::new([content("s")], on_disk()).check(&expect![""]);
    World::new([snapshot("s"), deleted(content("s"))], on_disk()).check(&expect![""]);
    let retained = || with(content("s"), &[("spec.deletionPolicy", json!("Retain"))]);
    World::new([deleted(snapshot("s")), deleted(retained())], on_disk()).check(&expect![[r#"
        patch s {"metadata":{"finalizers":[]}}
        patch snapcontent-s {"metadata":{"finalizers":[]}}
    "#]]);
    let thief = with(snapshot("thief"), &[("status.boundVolumeSnapshotContentName", json!("snapcontent-s"))]);
    World::new([deleted(thief), content("s")], on_disk()).check(&expect![[r#"
        patch thief {"metadata":{"finalizers":[]}}
    "#]]);
}

#[test]
fn a_deletion_waits_for_restores_and_for_the_node() {
    let mut world = World::new([deleted(snapshot("s")), content("s")], on_disk());
    world.check(&expect![[r#"
        delete snapcontent-s
    "#]]);
    world.new_claim = Some(json!({"dataSourceRef": {"apiGroup": api::GROUP, "kind": "VolumeSnapshot", "name": "s"}}));
    world.check(&expect![""]);
    // The node may be creating it.
    World::new([deleted(content("s"))], json!({})).check(&expect![[r#"
        request pv {"snapshot-s": Delete}
    "#]]);
    World::new([deleted(content("s"))], json!({"snapshot-s": "deleted"})).check(&expect![[r#"
        patch snapcontent-s {"metadata":{"finalizers":[]}}
    "#]]);
}

#[test]
fn a_schedule_keeps_its_ready_snapshots_while_new_ones_fail() {
    // One letter for each hour: ready, failed or waiting.
    let check = |states: &str, expected: &Expect| {
        let taken = states.chars().zip(1_u32..).map(|(state, hour)| {
            let error = (state == 'f').then(|| json!({"message": "full"}));
            let status = json!({"boundVolumeSnapshotContentName": "c", "readyToUse": state == 'r', "error": error});
            let changes = [
                ("metadata.labels", json!({"corten.dev/scheduled": "true"})),
                ("metadata.creationTimestamp", json!(Timestamp::UNIX_EPOCH + HOUR * hour)),
                ("status", status),
            ];
            with(new_snapshot(&format!("h{hour}"), "data"), &changes)
        });
        let mut world = World::new(taken.chain([snapshot("s"), content("s")]), on_disk());
        world.annotations = json!({SCHEDULE_ANNOTATION: "@hourly", RETENTION_ANNOTATION: "2"});
        world.check(expected);
    };
    check(
        "rrr",
        &expect![[r#"
        delete h1
        create data-19700101-100000
        warn a/other
    "#]],
    );
    check(
        "rrf",
        &expect![[r#"
        delete h3
        create data-19700101-100000
        warn a/other
    "#]],
    );
    check(
        "rrw",
        &expect![[r#"
        warn a/other
    "#]],
    );
    assert!(local_volume::snapshot_schedule(Some("@hourly"), Some("0")).is_err());
}
