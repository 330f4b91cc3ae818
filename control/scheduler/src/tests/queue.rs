//! Queue order and queueing hints.

use corten_client::Key;
use serde_json::{Value, json};

use super::{World, node, pod, requesting};

#[test]
fn pods_are_ordered_by_priority_then_arrival() {
    let mut world = World::new().nodes(&["a"], "8");
    for (name, priority) in [("late", 0), ("high", 10), ("low", -1)] {
        world.pod(&pod(name, json!({"priority": priority})));
        world.advance(1);
    }
    world.pod(&pod("later", json!({})));
    assert_eq!(world.decide_all(), "high -> a\nlate -> a\nlater -> a\nlow -> a");
}

#[test]
fn gated_pod_waits_until_gates_are_removed() {
    let mut world = World::new().nodes(&["a"], "1");
    world.pod(&pod("gated", json!({"schedulingGates": [{"name": "example.com/wait"}]})));
    assert_eq!(world.decide_all(), "");
    world.pod(&pod("gated", json!({})));
    assert_eq!(world.decide_all(), "gated -> a");
}

/// Makes a pod unschedulable, applies `change`, and returns whether the pod was retried immediately.
fn requeues(spec: Value, prepare: impl Fn(&mut World), change: impl Fn(&mut World)) -> bool {
    let mut world = World::new().nodes(&["a"], "4");
    prepare(&mut world);
    world.pod(&pod("waiting", spec));
    let line = world.decide_all();
    assert!(line.starts_with("waiting: 0/1 nodes"), "{line}");
    world.advance(60);
    change(&mut world);
    assert_eq!(world.core.queue.is_unschedulable(&Key::new("default", "waiting")), world.decide().is_none());
    !world.core.queue.is_unschedulable(&Key::new("default", "waiting"))
        || world.decisions.get("default", "waiting").is_some_and(|decision| decision.attempt > 1)
}

#[test]
fn a_pod_that_is_replaced_under_its_name_frees_its_node() {
    for node in ["", "a", "b"] {
        let mut successor = pod("db-0", json!({"schedulingGates": [{"name": "example.com/wait"}]}));
        successor["metadata"]["uid"] = "new".into();
        let busy = |world: &mut World| world.placed("a", pod("db-0", requesting("3")));
        assert!(requeues(requesting("2"), busy, |world| world.placed(node, successor.clone())), "on {node:?}");
    }
}

#[test]
fn only_helpful_events_requeue_pods() {
    let nothing = |_: &mut World| {};
    let small = |world: &mut World| world.node(&node("b", "1"));
    let large = |world: &mut World| world.node(&node("b", "8"));
    assert!(!requeues(requesting("5"), nothing, small), "a node that is too small");
    assert!(requeues(requesting("5"), nothing, large), "a node that is large enough");
    assert!(requeues(requesting("5"), nothing, |world| world.node(&node("a", "6"))), "a node that grew");
    let busy = |world: &mut World| world.placed("a", pod("there", requesting("3")));
    assert!(requeues(requesting("2"), busy, |world| world.delete_pod("there")), "a pod that left");
    let memory = json!({"containers": [{"name": "c", "resources": {"requests": {"memory": "1Gi"}}}]});
    let beside = |world: &mut World| {
        busy(world);
        world.placed("a", pod("beside", memory.clone()));
    };
    assert!(!requeues(requesting("2"), beside, |world| world.delete_pod("beside")), "a pod that had nothing it lacks");
    assert!(!requeues(requesting("2"), busy, |world| world.placed("a", pod("other", json!({})))), "a pod that came");

    let wants_ssd = || json!({"nodeSelector": {"disk": "ssd"}});
    let labelled = |world: &mut World| {
        let mut node = node("a", "4");
        node["metadata"]["labels"]["disk"] = "ssd".into();
        world.node(&node);
    };
    assert!(!requeues(wants_ssd(), nothing, large), "a node without the label");
    assert!(requeues(wants_ssd(), nothing, labelled), "the label");
    assert!(!requeues(wants_ssd(), busy, |world| world.delete_pod("there")), "it does not lack resources");

    let cordon = |world: &mut World| {
        let mut node = node("a", "4");
        node["spec"]["unschedulable"] = true.into();
        world.node(&node);
    };
    assert!(requeues(json!({}), cordon, |world| world.node(&node("a", "4"))), "the node is back");

    let near = json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "db"}}}]}}});
    let comes =
        |app: &'static str| move |world: &mut World| world.placed("a", pod("db", json!({"labels": {"app": app}})));
    assert!(requeues(near.clone(), nothing, comes("db")), "a pod that matches its affinity");
    assert!(!requeues(near, nothing, comes("web")), "a pod that does not match");
}

#[test]
fn unschedulable_pods_are_retried_after_five_minutes() {
    let mut world = World::new().nodes(&["a"], "1");
    world.pod(&pod("big", requesting("2")));
    assert!(world.decide().is_some());
    world.advance(299);
    assert!(world.decide().is_none());
    world.advance(2);
    assert!(world.decide().is_some());
    assert!(world.decide().is_none());
}

#[test]
fn spec_change_requeues_but_status_change_does_not() {
    let mut world = World::new().nodes(&["a"], "1");
    let mut big = pod("big", requesting("2"));
    world.pod(&big);
    assert!(world.decide().is_some());
    big["status"]["conditions"] = json!([{"type": "PodScheduled", "status": "False"}]);
    world.pod(&big);
    assert!(world.decide().is_none());
    big["spec"] = pod("big", requesting("1"))["spec"].clone();
    world.pod(&big);
    assert_eq!(world.decide_all(), "big -> a");
}

#[test]
fn a_failed_binding_is_retried_after_that_of_a_predecessor_has_ended() {
    let mut world = World::new().nodes(&["a"], "1");
    let placements = ["old", "new"].map(|uid| {
        let mut object = pod("db-0", json!({}));
        object["metadata"]["uid"] = uid.into();
        world.pod(&object);
        let Some(crate::core::Step::Bind(placement)) = world.core.next(world.now, 0) else { panic!("it fits") };
        placement
    });
    let latest = crate::model::PodInfo::clone(&placements[1].pod);
    for placement in &placements {
        world.core.finish_binding(placement, false, Some(latest.clone()), world.now);
    }
    world.advance(1);
    assert_eq!(world.decide_all(), "db-0 -> a");
}

#[test]
fn failed_binding_frees_the_node_and_backs_off() {
    let mut world = World::new().nodes(&["a"], "1");
    let object = pod("one", requesting("1"));
    world.pod(&object);
    let parsed: corten_api::api::core::v1::Pod = serde_json::from_value(object).expect("a pod");
    let mut waits = Vec::new();
    for _ in 0..6 {
        let Some(crate::core::Step::Bind(placement)) = world.core.next(world.now, 0) else { panic!("it fits") };
        world.core.finish_binding(&placement, false, Some(crate::model::PodInfo::from_api(&parsed)), world.now);
        assert_eq!(world.core.cache.node(0).pods.len(), 0);
        let mut seconds = 0;
        while world.core.queue.next_tick().is_some_and(|at| at > world.now) {
            assert!(world.core.next(world.now, 0).is_none());
            world.advance(1);
            seconds += 1;
        }
        waits.push(seconds);
    }
    assert_eq!(waits, [1, 2, 4, 8, 10, 10]);
}

#[test]
fn failed_preemption_backs_off() {
    let mut world = World::new().nodes(&["a"], "1");
    world.placed("a", pod("there", requesting("1")));
    let mut spec = requesting("1");
    spec["priority"] = 1.into();
    world.pod(&pod("big", spec));
    let mut waits = Vec::new();
    for _ in 0..6 {
        let Some(crate::core::Step::Reject(rejected)) = world.core.next(world.now, 0) else {
            panic!("expected an unschedulable pod")
        };
        assert_eq!(rejected.victims.len(), 1);
        world.core.finish_eviction(&rejected.pod, false, world.now);
        let mut seconds = 0;
        while world.core.queue.next_tick().is_some_and(|at| at > world.now) {
            assert!(world.core.next(world.now, 0).is_none());
            world.advance(1);
            seconds += 1;
        }
        waits.push(seconds);
    }
    assert_eq!(waits, [1, 2, 4, 8, 10, 10]);
}

#[test]
fn recreated_pod_is_scheduled_as_a_new_pod() {
    let mut world = World::new().nodes(&["a"], "1");
    world.pod(&pod("one", requesting("1")));
    assert_eq!(world.decide_all(), "one -> a");
    let mut second = pod("one", requesting("1"));
    second["metadata"]["uid"] = "second".into();
    world.pod(&second);
    assert_eq!(world.decide_all(), "one -> a");
    assert_eq!(world.core.cache.node(0).pods.len(), 1);
}
