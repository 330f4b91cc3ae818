use corten_api::api::core::v1::Pod;
use corten_api::{compose, pod_options, well_known};
use expect_test::expect;
use kube::runtime::watcher::Event;
use serde_json::{Value, json};

use super::super::record::Record;
use super::cache::{Cache, MAX_BYTES};
use super::{changes, describe, logs};

/// A running pod of the service `web`, created `age` seconds into the day.
fn pod(name: &str, age: u32, is_ready: bool, host: &str) -> Value {
    let description = json!({
        "name": "front", "labels": {"host[0]": host}, "ports": ["80/tcp", "90-91/udp"],
        "addresses": {"127.0.0.1": ["udp-9090"]},
    });
    let time = format!("2026-01-01T00:00:{age:02}Z");
    json!({
        "metadata": {
            "name": name, "namespace": "shop", "uid": name, "creationTimestamp": time,
            "labels": {(well_known::COMPOSE_PROJECT_LABEL): "shop", (compose::SERVICE_LABEL): "web"},
            "annotations": {
                (compose::DESCRIPTION_ANNOTATION): description.to_string(),
                (pod_options::ANNOTATION): r#"{"resolver": {"networks": {"proxy": null}}}"#,
            },
        },
        "spec": {"nodeName": name, "containers": [{
            "name": "web", "image": "i", "env": [{"name": "A", "value": "$$(b)"}],
            "ports": [{"name": "tcp-8080", "containerPort": 80}, {"name": "udp-9090", "containerPort": 90, "protocol": "UDP"}],
        }]},
        "status": {
            "podIP": "10.0.0.2",
            "conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "False" }}],
            "containerStatuses": [{
                "name": "web", "image": "i", "imageID": "i@sha256:1", "ready": is_ready, "started": true,
                "restartCount": 0, "state": {"running": {"startedAt": time}},
            }],
        },
    })
}

fn records(pods: &[Value], lost: &str) -> Vec<Record> {
    let pods: Vec<Pod> = pods.iter().map(|pod| serde_json::from_value(pod.clone()).unwrap()).collect();
    describe::records(&Vec::from_iter(&pods), &[lost.to_owned()], "2026-01-01T00:01:00Z".parse().unwrap())
}

#[test]
fn a_pod_has_the_labels_ports_and_networks_of_its_service() {
    let record = records(&[pod("a", 1, true, "x")], "").remove(0);
    let settings = record.attachments.inspect();
    assert_eq!((record.name.as_str(), record.image_id.as_str()), ("front", "sha256:1"));
    assert_eq!(record.config.env.unwrap(), ["A=$(b)"]);
    assert_eq!([&record.config.labels["host[0]"], &record.config.labels["com.docker.compose.service"]], ["x", "web"]);
    assert_eq!(settings["Networks"]["proxy"]["IPAddress"], "10.0.0.2");
    let published = json!([{"HostIp": "0.0.0.0", "HostPort": "8080"}]);
    let local = json!([{"HostIp": "127.0.0.1", "HostPort": "9090"}]);
    assert_eq!(settings["Ports"], json!({"80/tcp": published, "90/udp": local, "91/udp": null}));
}

#[test]
fn a_container_becomes_unhealthy_without_a_change_of_its_pod() {
    let mut pod = pod("a", 1, false, "x");
    pod["spec"]["containers"][0]["readinessProbe"] = json!({"periodSeconds": 10, "failureThreshold": 3});
    let pod: Pod = serde_json::from_value(pod).unwrap();
    for (time, health, valid_for) in [("00:21", "starting", Some(10)), ("00:31", "unhealthy", None)] {
        let now = format!("2026-01-01T00:{time}Z").parse().unwrap();
        assert_eq!(describe::records(&[&pod], &[], now).remove(0).state.health.unwrap().status, health);
        assert_eq!(describe::valid_for(&[&pod], now).map(|time| time.as_secs()), valid_for);
    }
}

#[test]
fn only_pods_that_can_serve_are_running() {
    let with = |mut pod: Value, pointer: &str, key: &str, value: Value| {
        pod.pointer_mut(pointer).unwrap()[key] = value;
        pod
    };
    let stopping = with(pod("a", 1, true, "x"), "/metadata", "deletionTimestamp", json!("2026-01-01T00:00:30Z"));
    let checked = |is_ready| {
        let probe = json!({"periodSeconds": 1, "failureThreshold": 3});
        with(pod("c", 3, is_ready, "y"), "/spec/containers/0", "readinessProbe", probe)
    };
    let restarted = with(checked(true), "/status/containerStatuses/0", "restartCount", json!(1));
    let (mut previous, mut report) = (Vec::new(), String::new());
    for (step, pods, lost) in [
        ("alone", vec![pod("a", 1, false, "x")], ""),
        ("update begins", vec![pod("a", 1, true, "x"), pod("b", 2, false, "x")], ""),
        ("both ready", vec![pod("a", 1, true, "x"), pod("b", 2, true, "x")], ""),
        ("node lost", vec![pod("a", 1, true, "x"), pod("b", 2, true, "x")], "b"),
        ("old one drains", vec![stopping, pod("b", 2, true, "x")], ""),
        ("new labels", vec![pod("b", 2, true, "x"), checked(true)], ""),
        ("check fails", vec![checked(false)], ""),
        ("restart", vec![restarted], ""),
    ] {
        let current = records(&pods, lost);
        let name = |record: &Record| record.pod.as_ref().unwrap().name.clone();
        let states = current.iter().map(|it| format!("{} {} {}", name(it), it.name, it.state.status.name()));
        let events = changes::between(&previous, &current).into_iter().map(|(action, it, _)| name(it) + " " + &action);
        report +=
            &format!("{step}: {}\n    {}\n", Vec::from_iter(states).join(", "), Vec::from_iter(events).join(", "));
        previous = current;
    }
    expect![[r#"
        alone: a front running
            a create, a start
        update begins: a front running, b shop-web-2 created
            b create
        both ready: a front running, b shop-web-2 running
            b start
        node lost: a front running, b shop-web-2 created
            b die
        old one drains: b front running, a shop-web-2 removing
            b rename, b start, a rename, a die
        new labels: c front running, b shop-web-2 removing
            c create, c start, c health_status: healthy, b rename, b die, a destroy
        check fails: c front running
            c health_status: unhealthy, b destroy
        restart: c front running
            c die, c start, c health_status: healthy
    "#]]
    .assert_eq(&report);
}

#[test]
fn log_lines_of_an_earlier_release_are_standard_output() {
    assert_eq!(*logs::entry(b"T stderr P a\n"), *b"T stderr P a\n");
    assert_eq!(*logs::entry(b"T a b\n"), *b"T stdout F a b\n");
}

#[test]
fn the_cache_counts_each_pod_once() {
    let quarter = |name: &str| (serde_json::from_value::<Pod>(pod(name, 1, true, "x")).unwrap(), MAX_BYTES / 4);
    let mut cache = Cache::default();
    let mut apply = |namespace: &str, event| cache.apply(namespace.to_owned(), event);
    assert_eq!(apply("proxy", Event::Apply(quarter("a"))), Ok(true));
    for _ in 0..2 {
        assert_eq!(apply("shop", Event::Init), Ok(false));
        for name in ["a", "b", "c"] {
            assert_eq!(apply("shop", Event::InitApply(quarter(name))), Ok(false));
        }
        assert_eq!(apply("shop", Event::InitDone), Ok(true));
    }
    for event in [Event::Apply(quarter("a")), Event::Delete(quarter("b")), Event::Apply(quarter("d"))] {
        assert_eq!(apply("shop", event), Ok(true));
    }
    let error = apply("proxy", Event::Apply(quarter("b"))).unwrap_err();
    assert!(error.contains("exceed 8 MiB, and the namespace shop has"), "{error}");
}
