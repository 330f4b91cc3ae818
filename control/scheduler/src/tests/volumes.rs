//! Volume plugins.

use serde_json::{Value, json};

use super::{World, node_in, pod};

fn world() -> World {
    let mut world = World::new();
    world.node(&node_in("x", "a", "4"));
    world.node(&node_in("y", "b", "4"));
    world.class(json!({"metadata": {"name": "wait"}, "provisioner": "example.com/disk", "volumeBindingMode": "WaitForFirstConsumer"}));
    world.class(json!({"metadata": {"name": "static"}, "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}));
    world.class(
        json!({"metadata": {"name": "now"}, "provisioner": "example.com/disk", "volumeBindingMode": "Immediate"}),
    );
    world
}

fn user(claim: &str) -> Value {
    json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]})
}

fn claim(class: &str, more: Value) -> Value {
    let mut claim = json!({"metadata": {"name": "data", "namespace": "default", "uid": "claim"}, "spec": {
        "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "5Gi"}}}});
    for (key, value) in more.as_object().into_iter().flatten() {
        match key.as_str() {
            "annotations" => claim["metadata"]["annotations"] = value.clone(),
            key => claim["spec"][key] = value.clone(),
        }
    }
    claim
}

fn volume(name: &str, size: &str, node: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"storageClassName": "static", "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": size}, "nodeAffinity": {"required": {"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}]}}}})
}

#[test]
fn missing_or_unbound_claim_blocks_its_pod() {
    let mut world = world();
    let assert_rejected =
        |line: &str, why: &str| assert!(line.contains(&format!("0/2 nodes are available: {why}.")), "{line}");
    assert_rejected(&world.try_pod(user("data")), "persistentvolumeclaim \"data\" not found");
    world.claim(claim("now", json!({})));
    assert_rejected(&world.try_pod(user("data")), "pod has unbound immediate PersistentVolumeClaims");
    let ephemeral = json!({"volumes": [{"name": "own", "ephemeral": {}}]});
    assert_rejected(
        &world.try_pod(ephemeral),
        "waiting for ephemeral volume controller to create the persistentvolumeclaim \"try-own\"",
    );
}

#[test]
fn bound_volume_restricts_nodes() {
    let mut world = world();
    world.volume(volume("v", "10Gi", "b"));
    let bound = json!({"volumeName": "v", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
    world.claim(claim("static", bound));
    assert_eq!(world.try_pod(user("data")), "b");
    world.volume(volume("v", "10Gi", "c"));
    let line = world.try_pod(user("data"));
    assert!(line.contains("2 node(s) didn't match PersistentVolume's node affinity"), "{line}");
    let mut zoned = volume("v", "10Gi", "a");
    zoned["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": "y"});
    world.volume(zoned);
    let line = world.try_pod(user("data"));
    assert!(line.contains("1 node(s) had no available volume zone"), "{line}");
}

#[test]
fn wait_for_first_consumer_claim_is_bound_or_provisioned() {
    let mut world = world();
    world.claim(claim("static", json!({})));
    let line = world.try_pod(user("data"));
    assert!(line.contains("2 node(s) didn't find available persistent volumes to bind"), "{line}");
    world.volume(volume("small", "1Gi", "a"));
    world.volume(volume("large", "100Gi", "b"));
    world.volume(volume("right", "5Gi", "b"));
    let line = world.try_pod(user("data"));
    assert!(line.starts_with("b Bind") && line.contains("\"right\""), "{line}");

    world.claim(claim("wait", json!({})));
    let line = world.try_pod(user("data"));
    assert!(line.contains("Provision"), "{line}");
    // A claim with a selected node restricts the pod to that node.
    world.claim(claim("wait", json!({"annotations": {"volume.kubernetes.io/selected-node": "b"}})));
    assert!(world.try_pod(user("data")).starts_with("b Provision"));
}

#[test]
fn provisioning_respects_storage_capacity() {
    let mut world = world();
    let capacity = |zone: &str, sizes: Value| {
        let mut object = json!({"metadata": {"name": zone, "namespace": "drivers"}, "storageClassName": "wait",
            "nodeTopology": {"matchLabels": {"topology.kubernetes.io/zone": zone}}});
        object.as_object_mut().expect("an object").extend(sizes.as_object().cloned().unwrap_or_default());
        object
    };
    world.claim(claim("wait", json!({})));
    world.core.cache.storage.set_publishes_capacity("example.com/disk", true);
    world.pod(&pod("waiting", user("data")));
    let line = world.decide_all();
    assert!(line.contains("2 node(s) did not have enough free storage"), "{line}");
    world.advance(60);
    world.capacity(capacity("x", json!({"capacity": "100Gi", "maximumVolumeSize": "4Gi"})));
    let line = world.decide_all();
    assert!(line.contains("2 node(s) did not have enough free storage"), "{line}");
    world.advance(60);
    world.capacity(capacity("y", json!({"capacity": "5Gi"})));
    assert!(world.decide_all().starts_with("waiting -> b Provision"));
    world.delete_pod("waiting");
    world.core.cache.storage.set_publishes_capacity("example.com/disk", false);
    world.capacity(capacity("y", json!({})));
    assert!(
        world.try_pod(user("data")).contains("Provision"),
        "capacity is not checked if the driver does not publish it"
    );
    world.core.cache.storage.set_publishes_capacity("example.com/disk", true);
    let mut anywhere = capacity("y", json!({"capacity": "5Gi"}));
    anywhere["nodeTopology"] = json!({});
    world.capacity(anywhere);
    assert!(world.try_pod(user("data")).contains("Provision"), "accessible from all nodes");
    world.capacity(capacity("y", json!({})));
    let line = world.try_pod(user("data"));
    assert!(line.contains("2 node(s) did not have enough free storage"), "{line}");
}

#[test]
fn two_claims_do_not_get_the_same_volume() {
    let mut world = world();
    world.volume(volume("only", "5Gi", "a"));
    world.claim(claim("static", json!({})));
    let mut other = claim("static", json!({}));
    other["metadata"]["name"] = "more".into();
    world.claim(other);
    let both = json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "more", "persistentVolumeClaim": {"claimName": "more"}}]});
    let line = world.try_pod(both);
    assert!(line.contains("2 node(s) didn't find available persistent volumes to bind"), "{line}");
}

#[test]
fn read_write_once_pod_claim_has_one_user() {
    let mut world = world();
    let bound = json!({"volumeName": "v", "accessModes": ["ReadWriteOncePod"], "annotations": {"pv.kubernetes.io/bind-completed": "yes"}});
    world.claim(claim("static", bound));
    world.volume(volume("v", "10Gi", "a"));
    world.placed("a", pod("first", user("data")));
    world.pod(&pod("second", user("data")));
    let line = world.decide_all();
    let why = "2 node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";
    assert!(line.contains(why), "{line}");
    let mut important = user("data");
    important["priority"] = 1.into();
    assert!(world.try_pod(important).ends_with("preempts first"));
    world.advance(60);
    world.delete_pod("first");
    assert_eq!(world.decide_all(), "second -> a");
}

#[test]
fn csi_volume_limit_is_enforced() {
    let mut world = World::new().nodes(&["a"], "4");
    world.core.cache.storage.set_limits("a", vec![("disk".to_owned(), 1)]);
    for name in ["one", "two"] {
        let mut bound =
            claim("x", json!({"volumeName": name, "annotations": {"pv.kubernetes.io/bind-completed": "yes"}}));
        bound["metadata"]["name"] = name.into();
        world.claim(bound);
        world.volume(json!({"metadata": {"name": name}, "spec": {"csi": {"driver": "disk", "volumeHandle": name}}}));
    }
    world.placed("a", pod("first", user("one")));
    assert_eq!(world.try_pod(user("one")), "a", "the same volume");
    let line = world.try_pod(user("two"));
    assert!(line.contains("1 node(s) exceed max volume count"), "{line}");
}

#[test]
fn pod_is_requeued_only_by_its_claim() {
    let mut world = world();
    world.pod(&pod("waiting", user("data")));
    assert!(world.decide_all().contains("not found"));
    world.advance(60);
    let mut other = claim("wait", json!({}));
    other["metadata"]["name"] = "other".into();
    world.claim(other);
    assert_eq!(world.decide_all(), "");
    world.claim(claim("wait", json!({})));
    assert!(world.decide_all().starts_with("waiting -> "));
}

#[test]
fn images_need_a_node_with_room_for_all_of_them() {
    let mut world = world();
    let class = json!({"metadata": {"name": "image"}, "provisioner": "local-volume.corten.dev", "volumeBindingMode": "WaitForFirstConsumer"});
    world.class(class);
    let report = |world: &mut World, support: Value| {
        let mut node = node_in("y", "b", "4");
        node["metadata"]["annotations"] = json!({"corten.dev/local-volume": support.to_string()});
        world.node(&node);
        world.advance(60);
        world.decide_all()
    };
    let mut second = claim("image", json!({}));
    second["metadata"]["name"] = json!("second");
    world.claim(second);
    world.claim(claim("image", json!({})));
    let volumes = ["data", "second"].map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    world.pod(&pod("waiting", json!({"volumes": volumes})));
    let line = report(&mut world, json!({"unsupported": "install it"}));
    assert!(
        line.contains("1 node(s) cannot create the volume (install it)") && line.contains("(upgrade corten"),
        "{line}"
    );
    let line = report(&mut world, json!({"available": 20_u64 << 30}));
    assert!(line.contains("1 node(s) did not have enough free storage"), "{line}");
    let line = report(&mut world, json!({"available": 21_u64 << 30}));
    assert!(!line.contains("node(s)") && line.contains(" b"), "{line}");
}
