//! Decides whether a node serves, detaches or releases its copy of a volume. Pure.

use corten_api::api::core::v1::PersistentVolume;
use corten_api::replication::{Replica, Replication, State};
use kube::ResourceExt;

use crate::volumes::local_manager::{has_delete_policy, needs_cleanup};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Duty {
    /// Remove the device, and keep its file.
    Detach,
    /// Delete these files, and then write the record.
    Release(Vec<String>, Replication),
    /// Follow the arbiter with the copy in this file.
    Serve(String, Replication),
    Nothing,
}

/// `volume` is `None` if it does not exist, or has no copy on the node. `attached` is the file that has a device.
pub(super) fn duty(volume: Option<&PersistentVolume>, node: &str, attached: Option<&str>) -> Duty {
    let Some((volume, mut record)) = volume.and_then(|volume| Some((volume, Replication::of(volume)?))) else {
        return if attached.is_some() { Duty::Detach } else { Duty::Nothing };
    };
    let file = |replica: &Replica| (replica.node == node).then(|| replica.file_name(&volume.name_any()));
    let (own, retired) = (record.copies().find_map(file), Vec::from_iter(record.retired.iter().filter_map(file)));
    let is_deleted = needs_cleanup(volume);
    if attached.is_some() && (is_deleted || attached != own.as_deref()) {
        return Duty::Detach;
    }
    if is_deleted && record.nodes().any(|other| other == node) {
        record.remove(node);
        return Duty::Release(own.into_iter().chain(retired).filter(|_| has_delete_policy(volume)).collect(), record);
    }
    if !retired.is_empty() && record.state(|_| true) == State::Replicated {
        record.retired.retain(|replica| replica.node != node);
        return Duty::Release(retired, record);
    }
    own.map_or(Duty::Nothing, |file| Duty::Serve(file, record))
}

#[cfg(test)]
mod tests {
    use corten_api::replication::ANNOTATION;
    use corten_api::well_known::LOCAL_PATH;
    use serde_json::json;

    use super::*;

    fn describe(node: &str, attached: Option<&str>, is_degraded: bool, deleted_with: Option<&str>) -> String {
        let replicas =
            json!([{"node": "a", "id": 1, "current": true}, {"node": "b", "id": 2, "current": !is_degraded}]);
        let record = json!({"replicas": replicas, "retired": [{"node": "c", "id": 3}]});
        let metadata = json!({"name": "pv", "annotations": {ANNOTATION: record.to_string()}, "finalizers": [LOCAL_PATH],
            "deletionTimestamp": deleted_with.map(|_| "2026-01-01T00:00:00Z")});
        let volume = json!({"metadata": metadata, "spec": {"persistentVolumeReclaimPolicy": deleted_with}});
        match duty(Some(&serde_json::from_value(volume).unwrap()), node, attached) {
            Duty::Release(files, record) => format!("delete {files:?}, leaving {}", String::from_iter(record.nodes())),
            Duty::Serve(file, _) => format!("serve {file}"),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn a_file_is_deleted_only_if_it_is_replaced_or_its_volume_is_deleted() {
        let lines = [
            describe("a", None, false, None),
            describe("a", Some("pv.00000009.replica"), false, None),
            describe("c", Some("pv.00000003.replica"), false, None),
            describe("c", None, true, None),
            describe("c", None, false, None),
            describe("d", None, false, Some("Delete")),
            describe("a", Some("pv.00000001.replica"), false, Some("Delete")),
            describe("a", None, false, Some("Delete")),
            describe("a", None, false, Some("Retain")),
        ];
        expect_test::expect![[r#"
            serve pv.00000001.replica
            Detach
            Detach
            Nothing
            delete ["pv.00000003.replica"], leaving ab
            Nothing
            Detach
            delete ["pv.00000001.replica"], leaving bc
            delete [], leaving bc"#]]
        .assert_eq(&lines.join("\n"));
        assert_eq!([Some("file"), None].map(|file| duty(None, "a", file)), [Duty::Detach, Duty::Nothing]);
    }
}
