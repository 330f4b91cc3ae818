//! Tests of objects that an earlier release stored with values that are now rejected.

use serde_json::{Value, json};

use super::{create, deployment, message, pod, process};
use crate::{Operation, Subresource};

/// Creates the object, and then sets a field of its spec without validation.
fn stored(kind: &str, object: Value, field: &str, value: Value) -> Value {
    let mut object = create(kind, object);
    object["spec"][field] = value;
    assert!(process(kind, object.clone(), Operation::Create).is_err(), "{field} is valid");
    object
}

#[test]
fn stored_invalid_values_do_not_block_updates() {
    let target = |version: &str| json!({"apiVersion": version, "kind": "Deployment", "name": "web"});
    let autoscaler =
        json!({"metadata": {"name": "a"}, "spec": {"maxReplicas": 2, "scaleTargetRef": target("apps/v1")}});
    let headless = json!({"metadata": {"name": "a"}, "spec": {"clusterIP": "None"}});
    for (kind, old) in [
        ("HorizontalPodAutoscaler", stored("HorizontalPodAutoscaler", autoscaler, "scaleTargetRef", target("v1"))),
        (
            "StatefulSet",
            stored("StatefulSet", deployment(), "volumeClaimTemplates", json!([{"metadata": {"name": "d"}}])),
        ),
        ("Pod", stored("Pod", pod(), "runtimeClassName", json!(""))),
        (
            "Service",
            stored("Service", headless, "ports", json!([{"name": "a", "port": 80}, {"name": "b", "port": 80}])),
        ),
    ] {
        let mut new = old.clone();
        new["metadata"]["labels"] = json!({"a": "b"});
        let new = process(kind, new, Operation::Update { old: &old }).expect(kind);
        assert_eq!(new["metadata"]["labels"]["a"], "b");
    }
}

#[test]
fn a_stored_invalid_value_does_not_excuse_another() {
    let old = stored("Pod", pod(), "runtimeClassName", json!(""));
    let mut new = old.clone();
    new["metadata"]["annotations"] = json!({"controller.kubernetes.io/pod-deletion-cost": "01"});
    assert_eq!(
        message(process("Pod", new, Operation::Update { old: &old })),
        r#"Pod "a" is invalid: metadata.annotations[controller.kubernetes.io/pod-deletion-cost]: Invalid value: "01": must be a 32bit integer"#
    );
    let resize = Operation::UpdateSubresource { old: &old, subresource: Subresource::Resize };
    process("Pod", old.clone(), resize).expect("the stored pod can be resized");
}

#[test]
fn controllers_create_objects_from_stored_templates() {
    for (kind, mut object, spec, owner) in
        [("Pod", pod(), "/spec", "ReplicaSet"), ("ReplicaSet", deployment(), "/spec/template/spec", "Deployment")]
    {
        object.pointer_mut(spec).expect("a pod spec")["runtimeClassName"] = "".into();
        assert!(message(process(kind, object.clone(), Operation::Create)).contains("runtimeClassName"));
        object["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "apps/v1", "kind": owner, "name": "o", "uid": "u", "controller": true}]);
        process(kind, object, Operation::Create).expect(kind);
    }
}

#[test]
fn a_default_that_the_stored_object_lacks_is_no_change() {
    let mut old = create("Pod", pod());
    old["spec"]["serviceAccountName"] = "a".into();
    old["spec"]["serviceAccount"] = "b".into();
    let new = process("Pod", old.clone(), Operation::Update { old: &old }).expect("the update succeeds");
    assert_eq!((&new["spec"]["serviceAccount"], &new["metadata"]["generation"]), (&json!("a"), &json!(1)));
}
