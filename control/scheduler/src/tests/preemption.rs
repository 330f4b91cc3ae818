//! Preemption.

use corten_client::Key;
use serde_json::{Value, json};

use super::{World, node, pod, requesting};
use crate::cache::Budget;
use crate::core::{Nomination, Step};
use crate::model::{Selector, hashed};

fn with_priority(priority: i32, cpu: &str) -> Value {
    let mut spec = requesting(cpu);
    spec["priority"] = priority.into();
    spec["labels"] = json!({"app": "web"});
    spec
}

#[test]
fn preempts_the_fewest_lowest_priority_victims() {
    let mut world = World::new().nodes(&["a", "b"], "4");
    world.placed("a", pod("a-low", with_priority(1, "1")));
    world.placed("a", pod("a-lower", with_priority(0, "1")));
    world.placed("a", pod("a-high", with_priority(5, "2")));
    world.placed("b", pod("b-mid", with_priority(3, "4")));
    world.pod(&pod("big", with_priority(4, "2")));
    assert_eq!(world.decide_all(), "big: 0/2 nodes are available: 2 Insufficient cpu. preempts a-low, a-lower");
    // The nomination keeps a pod of equal priority off the node.
    world.delete_pod("a-low");
    world.pod(&pod("small", with_priority(4, "1")));
    world.delete_pod("a-lower");
    world.advance(2);
    let lines = world.decide_all();
    assert!(lines.contains("big -> a"), "{lines}");
    assert!(!lines.contains("small -> a"), "{lines}");
}

#[test]
fn pods_that_cannot_preempt_stay_pending() {
    let mut world = World::new().nodes(&["a"], "1");
    world.placed("a", pod("there", with_priority(1, "1")));
    let line = world.try_pod(with_priority(1, "1"));
    assert!(line.ends_with("0/1 nodes are available: 1 No preemption victims found for incoming pod."), "{line}");
    let line = world.try_pod(with_priority(2, "2"));
    assert!(line.ends_with("0/1 nodes are available: 1 Preemption is not helpful for scheduling."), "{line}");
    let mut never = with_priority(2, "1");
    never["preemptionPolicy"] = "Never".into();
    assert!(world.try_pod(never).ends_with("preemption: not eligible due to preemptionPolicy=Never."));
}

#[test]
fn pdb_violations_are_avoided_where_possible() {
    let mut world = World::new().nodes(&["a", "b"], "1");
    for node in ["a", "b"] {
        let mut spec = with_priority(0, "1");
        spec["labels"] = json!({"app": node});
        world.placed(node, pod(&format!("{node}-0"), spec));
    }
    let selector = serde_json::from_value(json!({"matchLabels": {"app": "a"}})).expect("a selector");
    let budget = Budget {
        namespace: hashed("default"),
        selector: Selector::from_api(Some(&selector)),
        allowed: 0,
        disrupted: Vec::new(),
    };
    world.core.cache.budgets.set(Key::new("default", "budget"), Some(budget));
    assert!(world.try_pod(with_priority(1, "1")).ends_with("preempts b-0"));
    world.delete_pod("b-0");
    world.placed("b", pod("b-1", with_priority(9, "1")));
    // A PDB does not prevent preemption if there is no other candidate.
    assert!(world.try_pod(with_priority(1, "1")).ends_with("preempts a-0"));
}

#[test]
fn an_empty_pdb_selector_covers_every_pod_and_an_absent_one_none() {
    let empty = serde_json::from_value(json!({})).expect("a selector");
    for (selector, victim) in [(Some(&empty), "preempts b-0"), (None, "preempts a-0")] {
        let mut world = World::new().nodes(&["a", "b"], "1");
        world.placed("a", pod("a-0", with_priority(0, "1")));
        world.placed("b", pod("b-0", with_priority(1, "1")));
        let selector = Selector::from_api(selector);
        let budget = Budget { namespace: hashed("default"), selector, allowed: 0, disrupted: vec!["b-0".to_owned()] };
        world.core.cache.budgets.set(Key::new("default", "budget"), Some(budget));
        assert!(world.try_pod(with_priority(2, "1")).ends_with(victim));
    }
}

#[test]
fn preempts_for_anti_affinity_and_topology_spread() {
    let mut world = World::new().nodes(&["a"], "4");
    world.placed("a", pod("there", with_priority(0, "1")));
    let mut spec = with_priority(1, "1");
    spec["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "web"}}}]}});
    let line = world.try_pod(spec);
    assert!(line.ends_with("preempts there"), "{line}");

    let mut world = World::new().nodes(&["a", "b"], "4");
    world.placed("a", pod("there", with_priority(0, "1")));
    world.placed(
        "b",
        pod("full", {
            let mut spec = requesting("4");
            spec["priority"] = 9.into();
            spec
        }),
    );
    let mut spec = with_priority(1, "1");
    spec["topologySpreadConstraints"] = json!([{"topologyKey": "kubernetes.io/hostname", "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "web"}}}]);
    let line = world.try_pod(spec);
    assert!(line.ends_with("preempts there"), "{line}");
}

/// Builds a terminating preemption victim with priority 0.
fn terminating(name: &str) -> Value {
    let mut terminating = pod(name, with_priority(0, "1"));
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    terminating["status"]["conditions"] =
        json!([{"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]);
    terminating
}

#[test]
fn no_new_victims_while_victims_terminate() {
    let mut world = World::new().nodes(&["a"], "1");
    world.placed("a", pod("there", with_priority(0, "1")));
    world.pod(&pod("big", with_priority(1, "1")));
    assert!(world.decide_all().ends_with("preempts there"));
    world.placed("a", terminating("there"));
    assert_eq!(world.decide_all(), "", "a terminating pod frees nothing yet");
    world.advance(301);
    let line = world.decide_all();
    assert!(line.ends_with("preemption: not eligible due to a terminating pod on the nominated node."), "{line}");
    world.delete_pod("there");
    assert_eq!(world.decide_all(), "big -> a");
}

#[test]
fn no_new_victims_while_preemption_is_in_progress() {
    let mut world = World::new().nodes(&["a", "b"], "1");
    for name in ["a", "b"] {
        world.placed(name, pod(&format!("on-{name}"), with_priority(0, "1")));
    }
    world.pod(&pod("big", with_priority(1, "1")));
    let Some(Step::Reject(first)) = world.core.next(world.now, 0) else { panic!("expected an unschedulable pod") };
    assert_eq!(first.victims.len(), 1);
    let waits = |world: &mut World| {
        world.advance(60);
        world.core.queue.retry(&Key::new("default", "big"), world.now);
        let Some(Step::Reject(second)) = world.core.next(world.now, 0) else { panic!("expected an unschedulable pod") };
        let why = "preemption: waiting for the preemption for this pod to be finished";
        assert!(second.message.ends_with(why), "{}", second.message);
        assert!(second.victims.is_empty());
        assert_eq!(second.nomination, Nomination::Keep);
    };
    waits(&mut world);
    world.core.finish_eviction(&first.pod, true, world.now);
    // The victim's deletion has been requested, but the cache does not show it yet.
    waits(&mut world);
    let victim = first.victims[0].key.name.clone();
    world.placed(victim.trim_start_matches("on-"), terminating(&victim));
    world.delete_pod(&victim);
    assert!(world.decide_all().starts_with("big -> "));
}

#[test]
fn displaced_pod_is_retried_while_victims_terminate() {
    let mut world = World::new().nodes(&["a", "b"], "1");
    world.placed("a", pod("on-a", with_priority(0, "1")));
    world.placed("b", pod("on-b", with_priority(4, "1")));
    world.pod(&pod("big", with_priority(1, "1")));
    let Some(Step::Reject(first)) = world.core.next(world.now, 0) else { panic!("expected an unschedulable pod") };
    assert_eq!(first.victims[0].key.name, "on-a");
    // A higher-priority pod takes over the nomination before the victim is deleted.
    world.pod(&pod("bigger", with_priority(2, "1")));
    let Some(Step::Reject(second)) = world.core.next(world.now, 0) else { panic!("expected an unschedulable pod") };
    assert_eq!(second.displaced[0].key.name, "big");
    world.advance(60);
    assert!(world.decide_all().contains("big: "), "rejected while its preemption is in progress");
    assert_eq!(world.decide_all(), "");
    world.core.finish_eviction(&first.pod, true, world.now);
    world.placed("a", terminating("on-a"));
    world.advance(60);
    assert!(world.decide_all().starts_with("big: "), "it does not wait until the victim has gone");
}

#[test]
fn failed_eviction_is_retried() {
    let mut world = World::new().nodes(&["a"], "1");
    world.placed("a", pod("there", with_priority(0, "1")));
    world.pod(&pod("big", with_priority(1, "1")));
    let Some(Step::Reject(first)) = world.core.next(world.now, 0) else { panic!("expected an unschedulable pod") };
    world.core.finish_eviction(&first.pod, false, world.now);
    assert_eq!(world.decide_all(), "", "not at once");
    world.advance(60);
    assert!(world.decide_all().ends_with("preempts there"));
}

fn with_disk(name: &str) -> Value {
    let mut node = node(name, "1");
    node["metadata"]["labels"]["disk"] = "ssd".into();
    node
}

fn big() -> Value {
    let mut spec = with_priority(2, "1");
    spec["nodeSelector"] = json!({"disk": "ssd"});
    pod("big", spec)
}

/// Nominates `big` to a node that `small` also needs, applies `change`, and returns the resulting decisions.
fn after_nomination(change: impl Fn(&mut World)) -> String {
    let mut world = World::new();
    world.node(&with_disk("a"));
    world.node(&node("b", "1"));
    world.placed("a", pod("there", with_priority(0, "1")));
    world.pod(&big());
    let line = world.decide_all();
    assert!(line.ends_with("preempts there"), "{line}");
    let mut spec = with_priority(1, "1");
    spec["nodeSelector"] = json!({"kubernetes.io/hostname": "a"});
    world.pod(&pod("small", spec));
    let line = world.decide_all();
    assert!(line.starts_with("small: 0/2 nodes") && !line.contains("preempts"), "{line}");
    world.advance(60);
    change(&mut world);
    world.decide_all()
}

fn assert_requeues(what: &str, change: impl Fn(&mut World)) {
    let lines = after_nomination(change);
    let last = lines.lines().last().unwrap_or_default();
    assert!(last.starts_with("small: ") && last.ends_with(" preempts there"), "{what}: {lines}");
}

#[test]
fn dropped_nomination_requeues_waiting_pods() {
    assert_requeues("deleted", |world| world.delete_pod("big"));
    assert_requeues("terminating", |world| {
        let mut deleted = big();
        deleted["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        world.pod(&deleted);
    });
    assert_requeues("bound to another node", |world| world.placed("b", big()));
    assert_requeues("it fits elsewhere", |world| world.node(&with_disk("b")));
    assert_requeues("nominated to another node", |world| {
        world.placed("a", terminating("there"));
        world.placed("b", pod("other", with_priority(0, "1")));
        world.node(&with_disk("b"));
        world.node(&node("a", "1"));
    });
    assert_eq!(after_nomination(|world| world.placed("a", big())), "", "bound to its nominated node");
    let lines = after_nomination(|world| {
        world.placed("a", terminating("there"));
        let mut shrunk = with_disk("a");
        shrunk["status"]["allocatable"]["cpu"] = "500m".into();
        world.node(&shrunk);
        world.core.queue.retry(&Key::new("default", "big"), world.now);
    });
    assert!(lines.starts_with("big: ") && lines.contains("\nsmall: "), "preemption cannot help: {lines}");
}
