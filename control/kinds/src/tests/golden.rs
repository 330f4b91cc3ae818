//! Golden objects of Kubernetes v1.36, with every field set: defaulting must not drop or overwrite any field.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::KINDS;

const ARCHIVE: &str = "kubernetes-1.36-golden-objects.tar.xz";

/// The golden object of a kind, if there is one.
fn object(archive: &Path, name: &str) -> Option<Value> {
    let output = Command::new("tar").arg("-xJOf").arg(archive).arg(format!("HEAD/{name}.json")).output();
    let output = output.expect("tar runs");
    serde_json::from_slice(&output.stdout).ok()
}

/// Removes null fields recursively.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.values_mut().for_each(remove_nulls);
            map.retain(|_, value| !value.is_null());
        }
        Value::Array(list) => list.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Collects the paths at which two objects differ.
fn differences(path: &str, left: &Value, right: &Value, found: &mut Vec<String>) {
    match (left, right) {
        (Value::Object(a), Value::Object(b)) => {
            for key in a.keys().chain(b.keys().filter(|key| !a.contains_key(*key))) {
                differences(&format!("{path}.{key}"), &left[key], &right[key], found);
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (index, (a, b)) in a.iter().zip(b).enumerate() {
                differences(&format!("{path}[{index}]"), a, b, found);
            }
        }
        _ if left != right => found.push(format!("{path}: {left} became {right}")),
        _ => {}
    }
}

#[test]
#[ignore = "needs reference data"]
fn defaulting_preserves_set_fields() {
    let data = std::env::var_os("CORTEN_REFERENCE_DATA").expect("`cargo xtask test` sets CORTEN_REFERENCE_DATA");
    let archive = Path::new(&data).join(ARCHIVE);
    assert!(archive.is_file(), "{} is missing", archive.display());
    let mut lines = Vec::new();
    let mut seen = 0;
    for kind in KINDS.iter().filter(|kind| !kind.is_virtual() && !kind.is_view()) {
        let names = kind.names();
        let group = match names.group {
            "" => "core",
            group => group,
        };
        let Some(mut golden) = object(&archive, &format!("{group}.{}.{}", names.version, names.kind)) else { continue };
        seen += 1;
        remove_nulls(&mut golden);
        let mut defaulted = kind.defaulted(&golden).expect("the golden object parses");
        remove_nulls(&mut defaulted);
        differences(names.kind, &golden, &defaulted, &mut lines);
    }
    assert!(seen > 50, "only {seen} kinds have a golden object");
    expect_test::expect![[r#"
        Namespace.metadata.labels.kubernetes.io/metadata.name: null became "nameValue"
        Node.spec.podCIDRs[0]: "podCIDRsValue" became "podCIDRValue"
        Pod.spec.initContainers[0].resources.requests.limitsKey: null became "0"
        Pod.spec.containers[0].resources.requests.limitsKey: null became "0"
        Pod.spec.serviceAccount: "serviceAccountValue" became "serviceAccountNameValue"
        Secret.data.stringDataKey: null became "c3RyaW5nRGF0YVZhbHVl"
        Secret.stringData: {"stringDataKey":"stringDataValue"} became null
        StatefulSet.spec.volumeClaimTemplates[0].apiVersion: null became "v1"
        StatefulSet.spec.volumeClaimTemplates[0].kind: null became "PersistentVolumeClaim""#]]
    .assert_eq(&lines.join("\n"));
}
