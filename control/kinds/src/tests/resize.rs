//! Tests of the `/resize` subresource.

use corten_api::status::Status;
use expect_test::expect;
use serde_json::{Value, json};

use super::{create, message, process};
use crate::{Operation, Subresource};

fn sized(size: &str) -> Value {
    let amounts = json!({"cpu": size, "memory": format!("{size}Gi")});
    json!({"requests": amounts, "limits": amounts})
}

fn pod(pod_level: Option<Value>) -> Value {
    let container = |name: &str| json!({"name": name, "image": "web:1", "resources": sized("1")});
    let spec = json!({"initContainers": [container("i")], "containers": [container("a"), container("b")],
        "resources": pod_level});
    create("Pod", json!({"metadata": {"name": "a", "namespace": "default"}, "spec": spec}))
}

fn resize(old: &Value, edit: impl FnOnce(&mut Value)) -> Result<Value, Status> {
    let mut new = old.clone();
    edit(&mut new["spec"]);
    process("Pod", new, Operation::UpdateSubresource { old, subresource: Subresource::Resize })
}

#[test]
fn containers_init_containers_and_the_pod_can_be_resized() {
    let old = pod(Some(sized("4")));
    for pointer in ["/containers/1/resources", "/initContainers/0/resources", "/resources"] {
        let new = resize(&old, |spec| *spec.pointer_mut(pointer).expect("resources") = sized("3")).expect(pointer);
        assert_eq!((new["spec"].pointer(pointer), &new["metadata"]["generation"]), (Some(&sized("3")), &json!(2)));
    }
}

#[test]
fn other_changes_are_dropped() {
    let old = pod(None);
    let new = resize(&old, |spec| {
        spec["containers"][0]["image"] = "web:2".into();
        spec["hostNetwork"] = true.into();
    });
    assert_eq!(new.expect("the resize succeeds"), old);
}

#[test]
fn invalid_resizes_are_rejected() {
    let (old, with_pod_level) = (pod(None), pod(Some(sized("4"))));
    let restart = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let results = [
        resize(&old, |spec| spec["containers"].as_array_mut().expect("containers").reverse()),
        resize(&old, |spec| spec["initContainers"][0]["name"] = "j".into()),
        resize(&old, |spec| spec["initContainers"] = json!([])),
        resize(&old, |spec| spec["containers"][0]["resources"]["requests"]["cpu"] = "500m".into()),
        resize(&old, |spec| spec["containers"][0]["resources"]["limits"]["ephemeral-storage"] = "1Gi".into()),
        resize(&old, |spec| spec["initContainers"][0]["resources"]["limits"]["ephemeral-storage"] = "1Gi".into()),
        resize(&old, |spec| spec["initContainers"][0]["resizePolicy"] = restart),
        resize(&with_pod_level, |spec| spec["containers"][0]["resources"]["limits"] = json!({"cpu": "1"})),
        resize(&with_pod_level, |spec| spec["resources"] = Value::Null),
    ];
    expect![[r#"
        Pod "a" is invalid: [spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize, spec.containers[1].name: Forbidden: containers may not be renamed or reordered on resize]
        Pod "a" is invalid: spec.initContainers[0].name: Forbidden: initContainers may not be renamed or reordered on resize
        Pod "a" is invalid: spec.initContainers: Forbidden: initContainers may not be added or removed on resize
        Pod "a" is invalid: spec: Invalid value: "Guaranteed": Pod QOS Class may not change as a result of resizing
        Pod "a" is invalid: spec: Forbidden: only cpu and memory resources are mutable
        Pod "a" is invalid: spec.initContainers[0]: Forbidden: only cpu and memory resources for init or sidecar containers are mutable
        Pod "a" is invalid: [spec.initContainers[0].resizePolicy[0].restartPolicy: Invalid value: "RestartContainer": must not be set to 'RestartContainer' for non-sidecar initContainers, spec.initContainers[0]: Forbidden: non-sidecar init containers with a resize policy of RestartContainer cannot be resized]
        Pod "a" is invalid: spec.containers[0].resources.limits: Forbidden: resource limits cannot be removed
        Pod "a" is invalid: spec.resources: Forbidden: pod-level resources cannot be removed"#]]
    .assert_eq(&results.map(message).join("\n"));
}
