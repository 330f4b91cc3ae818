//! Diffs, reverts and restored objects.

use corten_api::schema::Schema;
use corten_journal::{Root, diff, differs, restorable, revert};
use proptest::prelude::*;
use serde_json::{Value, json};

fn root() -> Root<'static> {
    Schema::shared().find("", "v1", "Pod").map(|ty| (Schema::shared(), ty))
}

fn pod(containers: &[(&str, &str)]) -> Value {
    let containers: Vec<_> = containers.iter().map(|(name, image)| json!({"name": name, "image": image})).collect();
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": containers}})
}

fn paths(old: &Value, new: &Value) -> Vec<String> {
    diff(root(), old, new).into_iter().map(|change| change.path).collect()
}

#[test]
fn lists_are_compared_by_key_and_bookkeeping_is_ignored() {
    let (old, mut new) = (pod(&[("a", "1"), ("b", "1")]), pod(&[("c", "1"), ("b", "2")]));
    new["metadata"] = json!({"generation": 2, "labels": {"a.b/c": "d"}, "annotations": {
        "deployment.kubernetes.io/revision": "2", "kubectl.kubernetes.io/last-applied-configuration": "{}"}});
    new["status"] = json!({"phase": "Running"});
    let expected = [
        r#"metadata.labels["a.b/c"]"#,
        "spec.containers[name=a]",
        "spec.containers[name=b].image",
        "spec.containers[name=c]",
    ];
    assert_eq!(paths(&old, &new), expected);
    assert_eq!(paths(&old, &pod(&[("b", "1"), ("a", "1")])), ["spec.containers"]);
}

#[test]
fn a_revert_keeps_later_changes_and_reports_conflicts() {
    let (old, new) = (pod(&[("a", "1"), ("b", "1"), ("c", "1")]), pod(&[("a", "2"), ("c", "1")]));
    let reverted = revert(root(), &old, &new, &pod(&[("z", "1"), ("a", "2"), ("c", "9")]));
    assert_eq!((reverted.object, reverted.conflicts), (pod(&[("z", "1"), ("a", "1"), ("b", "1"), ("c", "9")]), vec![]));
    let reverted = revert(root(), &old, &new, &pod(&[("a", "3"), ("c", "1")]));
    assert_eq!((reverted.object, reverted.conflicts), (old, vec!["spec.containers[name=a].image".to_owned()]));
}

#[test]
fn a_later_apply_keeps_its_annotation_without_a_conflict() {
    let applied = |containers, text| {
        let mut pod = pod(containers);
        pod["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/last-applied-configuration": text});
        pod
    };
    let (old, new) = (applied(&[("a", "1")], "first"), applied(&[("a", "2")], "second"));
    assert_eq!(revert(root(), &old, &new, &new).object, old);
    let reverted = revert(root(), &old, &new, &applied(&[("a", "2"), ("b", "1")], "third"));
    assert_eq!((reverted.object, reverted.conflicts), (applied(&[("a", "1"), ("b", "1")], "third"), vec![]));
}

#[test]
fn a_restored_service_keeps_only_what_is_free_or_alive() {
    let old = json!({"apiVersion": "v1", "kind": "Service", "status": {},
        "metadata": {"name": "s", "uid": "1", "resourceVersion": "2", "ownerReferences": [{"uid": "dead"}, {"uid": "alive"}]},
        "spec": {"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"], "ports": [{"nodePort": 30000}, {"nodePort": 30001}]}});
    let expected = json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "s", "ownerReferences": [{"uid": "alive"}]}, "spec": {"ports": [{"nodePort": 30000}, {}]}});
    assert_eq!(restorable(&old, &|owner| owner["uid"] == "alive", &|claim| claim == "nodeport/TCP/30000"), expected);
}

fn any_pod() -> impl Strategy<Value = Value> {
    let map = || prop::collection::btree_map("[a-c]", "[12]", 0..3);
    let container = ("[a-d]", "[12]", prop::option::of(prop::collection::vec(("[x-z]", "[12]"), 0..3)));
    (prop::collection::vec(container, 0..4), map(), prop::option::of(map())).prop_map(
        |(containers, labels, selector)| {
            let mut pod = pod(&[]);
            for (name, image, env) in containers {
                let mut container = json!({"name": name, "image": image});
                if let Some(env) = env {
                    container["env"] = env.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
                }
                pod["spec"]["containers"].as_array_mut().unwrap().push(container);
            }
            if !labels.is_empty() {
                pod["metadata"]["labels"] = json!(labels);
            }
            if let Some(selector) = selector {
                pod["spec"]["nodeSelector"] = json!(selector);
            }
            pod
        },
    )
}

proptest! {
    #[test]
    fn a_revert_restores_the_changed_fields_and_no_others(old in any_pod(), new in any_pod(), later in any_pod()) {
        prop_assert_eq!(differs(&old, &new), !paths(&old, &new).is_empty());

        // An unrelated later change forces the merge through the parts.
        let with_hostname = |mut pod: Value| {
            pod["spec"]["hostname"] = "later".into();
            pod
        };
        let reverted = revert(root(), &old, &new, &with_hostname(new.clone()));
        prop_assert_eq!((reverted.object, reverted.conflicts), (with_hostname(old.clone()), vec![]));

        let (changed, once) = (paths(&old, &new), revert(root(), &old, &new, &later).object);
        for path in paths(&later, &once) {
            prop_assert!(changed.iter().any(|at| at.starts_with(&path) || path.starts_with(at)), "{}", path);
        }
        let twice = revert(root(), &old, &new, &once);
        prop_assert_eq!((twice.object, twice.conflicts), (once, vec![]));
    }
}
