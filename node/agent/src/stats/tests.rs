//! Tests of the stats and metrics output for a machine with one pod.

use std::collections::BTreeMap;
use std::path::PathBuf;

use corten_base::Timestamp;
use serde_json::json;

use super::*;
use crate::api_pod::ContainerKind;
use crate::lookup::ContainerView;
use crate::ports::{FileSystem, Interface};
use crate::testing::pod;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time")
}

fn used(cpu_seconds: u64, memory: u64) -> Usage {
    let cpu_nanos = cpu_seconds * 1_000_000_000;
    Usage { cpu_nanos, memory, working_set: memory / 2, processes: 3, oom_kills: 1, ..Usage::default() }
}

fn disk() -> FileSystem {
    FileSystem { size: 1000, available: 400, inodes: 100, free_inodes: 60 }
}

fn machine() -> MachineStats {
    let usage = MachineUsage {
        total: used(70, 4096),
        memory: 8192,
        processors: 2,
        booted_at: 5,
        disk: disk(),
        ..MachineUsage::default()
    };
    MachineStats {
        at: at(100),
        usage,
        rate: Some(Rate { nanocores: 250_000_000, window: Duration::from_millis(10_250) }),
    }
}

fn one_pod(rate: Option<Rate>) -> PodStats {
    let container = ContainerView {
        name: "c".to_owned(),
        kind: ContainerKind::Main,
        id: Some("1a".to_owned()),
        attempt: 0,
        running: true,
        started_at: Some(at(90)),
        tty: false,
        stdin: false,
        stdin_once: false,
        log_dir: PathBuf::new(),
        waiting: None,
    };
    let pod = pod(json!({"metadata": {"name": "web", "namespace": "demo", "uid": "u"},
        "spec": {"containers": [{"name": "c", "image": "web:1", "resources": {"limits": {"memory": "1Mi"}}}]}}));
    let view = PodView { uid: "u".to_owned(), pod: Arc::new(pod), ips: Vec::new(), containers: vec![container] };
    let usage = PodUsage {
        cgroup: PathBuf::from("corten/pods/burstable/podu"),
        total: used(8, 3072),
        containers: BTreeMap::from([("1a".to_owned(), used(7, 2048))]),
        network: vec![Interface { name: "eth0".to_owned(), received: [11, 1, 0, 0], sent: [22, 2, 0, 0] }],
        ..PodUsage::default()
    };
    let container_stats =
        ContainerStats { name: "c".to_owned(), id: "1a".to_owned(), started_at: at(90), usage: used(7, 2048), rate };
    PodStats { view: Arc::new(view), at: at(100), usage, containers: vec![container_stats] }
}

const RATE: Rate = Rate { nanocores: 700_000_000, window: Duration::from_secs(10) };

fn space() -> PodDiskUsage {
    let bytes = |bytes| DiskUsage { bytes, inodes: 1 };
    PodDiskUsage {
        containers: vec![("c".to_owned(), bytes(10), bytes(5))],
        volumes: vec![("v".to_owned(), bytes(20))],
        external: vec![ExternalVolumeStats {
            name: "data".to_owned(),
            claim: Some("own".to_owned()),
            disk: disk(),
            used: DiskUsage::of_disk(&disk()),
        }],
        ..PodDiskUsage::default()
    }
}

#[test]
fn usage_has_metrics_server_units() {
    let node = node_metrics(&machine()).expect("known");
    assert_eq!(
        node,
        json!({"timestamp": "1970-01-01T00:01:40Z", "window": "10.25s", "usage": {"cpu": "250000000n", "memory": "2Ki"}})
    );
    let pod = pod_metrics(&one_pod(Some(RATE))).expect("known");
    assert_eq!((&pod["uid"], &pod["window"]), (&json!("u"), &json!("10s")));
    assert_eq!(pod["containers"], json!([{"name": "c", "usage": {"cpu": "700000000n", "memory": "1Ki"}}]));
    assert_eq!(pod_metrics(&one_pod(None)), None, "the CPU rate is not known yet");
}

#[test]
fn summary_has_the_expected_fields() {
    let whole = summary("n1", &machine(), &[(one_pod(Some(RATE)), Some(space()))]);
    let (node, pod) = (&whole["node"], &whole["pods"][0]);
    assert_eq!(node["memory"]["availableBytes"], 8192 - 2048);
    assert_eq!((&node["fs"]["usedBytes"], &node["runtime"]["imageFs"]["inodesFree"]), (&json!(600), &json!(60)));
    assert_eq!(pod["podRef"], json!({"name": "web", "namespace": "demo", "uid": "u"}));
    assert_eq!(pod["containers"][0]["cpu"]["usageNanoCores"], 700_000_000);
    assert_eq!(pod["containers"][0]["rootfs"]["usedBytes"], 10);
    assert_eq!((&pod["network"]["txBytes"], &pod["ephemeral-storage"]["usedBytes"]), (&json!(22), &json!(35)));
    assert_eq!((&pod["volume"][0]["name"], &pod["process_stats"]["process_count"]), (&json!("v"), &json!(3)));
    let claim = &pod["volume"][1];
    assert_eq!((&claim["pvcRef"], &claim["usedBytes"]), (&json!({"name": "own", "namespace": "demo"}), &json!(600)));
    let short = summary("n1", &machine(), &[(one_pod(None), None)]);
    assert!(short["node"].get("fs").is_none() && short["pods"][0].get("network").is_none(), "{short}");
}

#[test]
fn cadvisor_and_resource_series_match_upstream() {
    let text = cadvisor(&machine(), &[(one_pod(None), space())]);
    let group = "/corten/pods/burstable/podu";
    let container_labels =
        format!(r#"container="c",id="{group}/1a",image="web:1",name="1a",namespace="demo",pod="web""#);
    let pod_labels = format!(r#"container="",id="{group}",image="",name="",namespace="demo",pod="web""#);
    for line in [
        format!(r#"container_cpu_usage_seconds_total{{cpu="total",{container_labels}}} 7 100000"#),
        format!("container_memory_working_set_bytes{{{container_labels}}} 1024 100000"),
        format!(r#"container_network_transmit_bytes_total{{interface="eth0",{pod_labels}}} 22 100000"#),
        format!("container_fs_usage_bytes{{{container_labels}}} 10 100000"),
        format!("container_oom_events_total{{{container_labels}}} 1 100000"),
        format!("container_spec_memory_limit_bytes{{{container_labels}}} 1048576 100000"),
        r#"container_memory_usage_bytes{container="",id="/",image="",name="",namespace="",pod=""} 4096 100000"#
            .to_owned(),
        "machine_cpu_cores 2".to_owned(),
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line} is missing in\n{text}");
    }
    assert!(!text.contains("container_spec_cpu_quota{"), "the quota is omitted without a CPU limit\n{text}");
    let heads: Vec<&str> = text.lines().filter(|line| line.starts_with("# TYPE")).collect();
    assert_eq!(
        heads.len(),
        heads.iter().collect::<std::collections::BTreeSet<_>>().len(),
        "each family is declared once"
    );
    let text = resource(&machine(), &[one_pod(None)], 1);
    for line in [
        "node_cpu_usage_seconds_total 70 100000",
        r#"container_memory_working_set_bytes{container="c",namespace="demo",pod="web"} 1024 100000"#,
        r#"pod_cpu_usage_seconds_total{namespace="demo",pod="web"} 8 100000"#,
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line} is missing in\n{text}");
    }
}

#[test]
fn volume_stats_series_match_upstream() {
    let text =
        claims(&BTreeMap::from([(("demo".to_owned(), "own".to_owned()), (disk(), DiskUsage::of_disk(&disk())))]));
    let labels = r#"{namespace="demo",persistentvolumeclaim="own"}"#;
    for line in [
        format!("kubelet_volume_stats_available_bytes{labels} 400"),
        format!("kubelet_volume_stats_inodes_used{labels} 40"),
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line} is missing in\n{text}");
    }
}

#[test]
fn of_two_pods_with_one_name_only_the_later_has_resource_metrics() {
    let later = || {
        let mut pod = one_pod(None);
        pod.containers[0].started_at += Duration::from_secs(5);
        pod
    };
    let expected = resource(&machine(), &[later()], 1);
    assert_eq!(resource(&machine(), &[one_pod(None), later()], 2), expected);
    assert_eq!(resource(&machine(), &[later(), one_pod(None)], 2), expected);
}

#[test]
fn a_pod_that_cannot_be_measured_is_a_scrape_error() {
    for (running, line) in [(1, "\nresource_scrape_error 0\n"), (2, "\nresource_scrape_error 1\n")] {
        assert!(resource(&machine(), &[one_pod(None)], running).contains(line));
    }
}
