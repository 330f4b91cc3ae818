//! Rendering of metrics in the Prometheus text format, version 0.0.4. Performs no I/O.
//!
//! Names and labels match upstream, because dashboards depend on them: `/metrics/resource` follows
//! pkg/kubelet/metrics/collectors/resource_metrics.go, and `/metrics/cadvisor` follows cAdvisor's
//! metrics/prometheus.go.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use corten_base::Timestamp;
use corten_base::metrics::MetricType::{self, Counter, Gauge};
use corten_base::metrics::{Exposition, Labels};

use super::disk::DiskUsage;
use super::{ContainerStats, MachineStats, PodDiskUsage, PodStats};
use crate::api_pod::regular_containers;
use crate::ports::{DiskIo, FileSystem, Interface, Resources, Usage};
use crate::resources;

#[expect(clippy::cast_precision_loss, reason = "samples are floats by definition")]
fn float(number: u64) -> f64 {
    number as f64
}

fn seconds(nanos: u64) -> f64 {
    float(nanos) / 1e9
}

/// Extracts a metric's value from a usage sample.
type Value = fn(&Usage) -> f64;

const RESOURCE: [(&str, MetricType, &str, Value); 3] = [
    ("cpu_usage_seconds_total", Counter, "CPU time used, in core-seconds", |usage| seconds(usage.cpu_nanos)),
    ("memory_working_set_bytes", Gauge, "Working set, in bytes", |usage| float(usage.working_set)),
    ("swap_usage_bytes", Gauge, "Swap space used, in bytes", |usage| float(usage.swap)),
];

/// Renders `/metrics/resource`. `pods` are those of the `running` pods that could be measured.
pub(crate) fn resource(machine: &MachineStats, pods: &[PodStats], running: usize) -> String {
    let has_error = pods.len() < running;
    // A force-deleted pod can still run beside its successor, and the labels have only their common name.
    let mut pods: Vec<&PodStats> = pods.iter().collect();
    pods.sort_by_key(|stats| (names(stats), Reverse(stats.containers.iter().map(|each| each.started_at).min())));
    pods.dedup_by_key(|stats| names(stats));
    let mut out = Exposition::default();
    for (name, kind, help, value) in RESOURCE {
        let (node, container, pod) = (format!("node_{name}"), format!("container_{name}"), format!("pod_{name}"));
        out.family(&node, kind, &format!("{help}, by the node"));
        out.sample(&[], value(&machine.usage.total), Some(machine.at));
        out.family(&container, kind, &format!("{help}, by the container"));
        each_container(&pods, |stats, container_stats, labels| {
            out.sample(labels, value(&container_stats.usage), Some(stats.at));
        });
        out.family(&pod, kind, &format!("{help}, by the pod"));
        for stats in &pods {
            let (namespace, name) = names(stats);
            out.sample(&[("namespace", namespace), ("pod", name)], value(&stats.usage.total), Some(stats.at));
        }
    }
    let name = "container_start_time_seconds";
    out.family(name, Gauge, "Start time of the container, in seconds since the Unix epoch");
    each_container(&pods, |_, container, labels| out.sample(labels, unix_seconds(container.started_at), None));
    out.family("resource_scrape_error", Gauge, "1 if there was an error while collecting metrics, 0 otherwise");
    out.sample(&[], f64::from(has_error), None);
    out.finish()
}

fn each_container(pods: &[&PodStats], mut visit: impl FnMut(&PodStats, &ContainerStats, Labels<'_>)) {
    for stats in pods {
        let (namespace, pod) = names(stats);
        for container in &stats.containers {
            visit(stats, container, &[("container", &container.name), ("namespace", namespace), ("pod", pod)]);
        }
    }
}

fn names(stats: &PodStats) -> (&str, &str) {
    let metadata = &stats.view.pod.metadata;
    (metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default())
}

#[expect(clippy::cast_precision_loss, reason = "samples are floats by definition")]
fn unix_seconds(at: Timestamp) -> f64 {
    at.as_millisecond() as f64 / 1000.0
}

/// Name without `kubelet_volume_stats_`, help, value.
type VolumeMetric = (&'static str, &'static str, fn(&FileSystem, DiskUsage) -> u64);

const VOLUME_METRICS: [VolumeMetric; 6] = [
    ("capacity_bytes", "Capacity of the volume, in bytes", |disk, _| disk.size),
    ("available_bytes", "Available bytes in the volume", |disk, _| disk.available),
    ("used_bytes", "Used bytes in the volume", |_, used| used.bytes),
    ("inodes", "Total inodes in the volume", |disk, _| disk.inodes),
    ("inodes_free", "Free inodes in the volume", |disk, _| disk.free_inodes),
    ("inodes_used", "Used inodes in the volume", |_, used| used.inodes),
];

/// Renders the `kubelet_volume_stats_*` part of `/metrics` for claims keyed by namespace and name.
pub(crate) fn claims(claims: &BTreeMap<(String, String), (FileSystem, DiskUsage)>) -> String {
    let mut out = Exposition::default();
    for (name, help, value) in VOLUME_METRICS {
        let name = format!("kubelet_volume_stats_{name}");
        out.family(&name, Gauge, help);
        for ((namespace, claim), (disk, used)) in claims {
            let labels = [("namespace", namespace.as_str()), ("persistentvolumeclaim", claim.as_str())];
            out.sample(&labels, float(value(disk, *used)), None);
        }
    }
    out.finish()
}

/// Name without `container_`, type, help, extra labels, value.
type Family = (&'static str, MetricType, &'static str, Labels<'static>, Value);

const CADVISOR: [Family; 16] = [
    ("cpu_usage_seconds_total", Counter, "CPU time", &[("cpu", "total")], |usage| seconds(usage.cpu_nanos)),
    ("cpu_user_seconds_total", Counter, "User CPU time", &[], |usage| seconds(usage.user_nanos)),
    ("cpu_system_seconds_total", Counter, "System CPU time", &[], |usage| seconds(usage.system_nanos)),
    ("cpu_cfs_periods_total", Counter, "Elapsed CFS periods", &[], |usage| float(usage.periods)),
    ("cpu_cfs_throttled_periods_total", Counter, "Throttled periods", &[], |usage| float(usage.throttled_periods)),
    ("cpu_cfs_throttled_seconds_total", Counter, "Throttled time", &[], |usage| seconds(usage.throttled_nanos)),
    ("memory_usage_bytes", Gauge, "Memory usage including cache", &[], |usage| float(usage.memory)),
    ("memory_working_set_bytes", Gauge, "Working set", &[], |usage| float(usage.working_set)),
    ("memory_rss", Gauge, "Anonymous memory (RSS)", &[], |usage| float(usage.rss)),
    ("memory_cache", Gauge, "Page cache", &[], |usage| float(usage.cache)),
    ("memory_mapped_file", Gauge, "Memory of mapped files", &[], |usage| float(usage.mapped)),
    ("memory_swap", Gauge, "Swap space", &[], |usage| float(usage.swap)),
    ("processes", Gauge, "Processes and threads", &[], |usage| float(usage.processes)),
    ("oom_events_total", Counter, "OOM kills", &[], |usage| float(usage.oom_kills)),
    (
        "memory_failures_total",
        Counter,
        "Page faults",
        &[("failure_type", "pgfault"), ("scope", "hierarchy")],
        |usage| float(usage.faults),
    ),
    (
        "memory_failures_total",
        Counter,
        "Page faults",
        &[("failure_type", "pgmajfault"), ("scope", "hierarchy")],
        |usage| float(usage.major_faults),
    ),
];

/// Name without `container_network_`, help, value.
type NetworkMetric = (&'static str, &'static str, fn(&Interface) -> u64);

const NETWORK: [NetworkMetric; 8] = [
    ("receive_bytes_total", "Bytes received", |interface| interface.received[0]),
    ("receive_packets_total", "Packets received", |interface| interface.received[1]),
    ("receive_errors_total", "Errors while receiving", |interface| interface.received[2]),
    ("receive_packets_dropped_total", "Packets dropped while receiving", |interface| interface.received[3]),
    ("transmit_bytes_total", "Bytes sent", |interface| interface.sent[0]),
    ("transmit_packets_total", "Packets sent", |interface| interface.sent[1]),
    ("transmit_errors_total", "Errors while sending", |interface| interface.sent[2]),
    ("transmit_packets_dropped_total", "Packets dropped while sending", |interface| interface.sent[3]),
];

/// Name without `container_fs_`, help, value.
type DiskMetric = (&'static str, &'static str, fn(&DiskIo) -> u64);

const DISK_IO: [DiskMetric; 4] = [
    ("reads_total", "Completed reads", |disk| disk.reads),
    ("reads_bytes_total", "Bytes read", |disk| disk.read_bytes),
    ("writes_total", "Completed writes", |disk| disk.writes),
    ("writes_bytes_total", "Bytes written", |disk| disk.written_bytes),
];

/// Name without `container_spec_`, help, value. As upstream, without a limit memory is 0 and the CPU quota is omitted.
type Limit = (&'static str, &'static str, fn(&Resources) -> Option<i64>);

const LIMITS: [Limit; 4] = [
    ("cpu_shares", "CPU shares", |limits| limits.cpu_shares.map(u64::cast_signed)),
    ("cpu_quota", "CFS quota, in microseconds", |limits| limits.cpu_quota),
    ("cpu_period", "CFS period, in microseconds", |_| Some(100_000)),
    ("memory_limit_bytes", "Memory limit", |limits| limits.memory_limit.or(Some(0))),
];

/// One cgroup with its cAdvisor labels.
struct Row<'a> {
    labels: [(&'static str, String); 6],
    usage: &'a Usage,
    started_at: Option<Timestamp>,
    network: &'a [Interface],
    disk_io: &'a [DiskIo],
    /// Disk usage in bytes.
    disk_bytes: Option<u64>,
    /// `None` for the machine.
    limits: Option<Resources>,
}

/// Renders `/metrics/cadvisor`.
pub(crate) fn cadvisor(machine: &MachineStats, pods: &[(PodStats, PodDiskUsage)]) -> String {
    let labels = |container: &str, id: String, image: &str, name: &str, (namespace, pod): (&str, &str)| {
        [
            ("container", container.to_owned()),
            ("id", id),
            ("image", image.to_owned()),
            ("name", name.to_owned()),
            ("namespace", namespace.to_owned()),
            ("pod", pod.to_owned()),
        ]
    };
    let node = &machine.usage;
    let mut rows = vec![Row {
        labels: labels("", "/".to_owned(), "", "", ("", "")),
        usage: &node.total,
        started_at: Timestamp::from_second(node.booted_at).ok(),
        network: &node.network,
        disk_io: &node.disk_io,
        disk_bytes: Some(node.disk.size.saturating_sub(node.disk.available)),
        limits: None,
    }];
    for (stats, space) in pods {
        let group = format!("/{}", stats.usage.cgroup.display());
        for container in &stats.containers {
            let spec = regular_containers(&stats.view.pod).find(|spec| spec.name == container.name);
            let image = spec.and_then(|spec| spec.image.as_deref()).unwrap_or_default();
            let written = space.containers.iter().find(|(name, ..)| *name == container.name);
            rows.push(Row {
                labels: labels(
                    &container.name,
                    format!("{group}/{}", container.id),
                    image,
                    &container.id,
                    names(stats),
                ),
                usage: &container.usage,
                started_at: Some(container.started_at),
                network: &[],
                disk_io: stats.usage.container_disk_io.get(&container.id).map_or(&[], Vec::as_slice),
                disk_bytes: written.map(|(_, layer, _)| layer.bytes),
                limits: spec.map(|spec| resources::container(&stats.view.pod, spec)),
            });
        }
        rows.push(Row {
            labels: labels("", group, "", "", names(stats)),
            usage: &stats.usage.total,
            started_at: stats.containers.iter().map(|container| container.started_at).min(),
            network: &stats.usage.network,
            disk_io: stats.usage.disk_io.as_deref().unwrap_or_default(),
            disk_bytes: None,
            limits: Some(resources::pod(&stats.view.pod)),
        });
    }
    let mut out = Exposition::default();
    write_rows(&mut out, &rows, machine);
    out.family("machine_cpu_cores", Gauge, "Number of logical CPUs");
    out.sample(&[], float(node.processors), None);
    out.family("machine_memory_bytes", Gauge, "Installed memory, in bytes");
    out.sample(&[], float(node.memory), None);
    out.finish()
}

fn write_rows(out: &mut Exposition, rows: &[Row<'_>], machine: &MachineStats) {
    let line = |out: &mut Exposition, row: &Row<'_>, extra_labels: Labels<'_>, value: f64| {
        let all: Vec<(&str, &str)> = extra_labels
            .iter()
            .copied()
            .chain(row.labels.iter().map(|(label, value)| (*label, value.as_str())))
            .collect();
        out.sample(&all, value, Some(machine.at));
    };
    for (name, kind, help, extra_labels, value) in CADVISOR {
        let name = format!("container_{name}");
        out.family(&name, kind, help);
        rows.iter().for_each(|row| line(out, row, extra_labels, value(row.usage)));
    }
    for (name, help, value) in LIMITS {
        let name = format!("container_spec_{name}");
        out.family(&name, Gauge, help);
        for (row, limit) in rows.iter().filter_map(|row| Some((row, value(row.limits.as_ref()?)?))) {
            line(out, row, &[], float(limit.unsigned_abs()));
        }
    }
    out.family("container_start_time_seconds", Gauge, "Start time, in seconds since the Unix epoch");
    for (row, at) in rows.iter().filter_map(|row| Some((row, row.started_at?))) {
        line(out, row, &[], unix_seconds(at));
    }
    out.family("container_last_seen", Gauge, "Time of the last sample, in seconds since the Unix epoch");
    rows.iter().for_each(|row| line(out, row, &[], unix_seconds(machine.at)));
    out.family("container_fs_usage_bytes", Gauge, "Bytes written outside volumes");
    for (row, bytes) in rows.iter().filter_map(|row| Some((row, row.disk_bytes?))) {
        line(out, row, &[], float(bytes));
    }
    out.family("container_fs_limit_bytes", Gauge, "Size of the file system");
    let size = float(machine.usage.disk.size);
    for row in rows.iter().filter(|row| row.disk_bytes.is_some()) {
        line(out, row, &[], size);
    }
    for (name, help, value) in DISK_IO {
        out.family(&format!("container_fs_{name}"), Counter, help);
        for (row, disk) in rows.iter().flat_map(|row| row.disk_io.iter().map(move |disk| (row, disk))) {
            line(out, row, &[("device", &disk.device)], float(value(disk)));
        }
    }
    for (name, help, value) in NETWORK {
        let name = format!("container_network_{name}");
        out.family(&name, Counter, help);
        for (row, interface) in rows.iter().flat_map(|row| row.network.iter().map(move |interface| (row, interface))) {
            line(out, row, &[("interface", &interface.name)], float(value(interface)));
        }
    }
}
