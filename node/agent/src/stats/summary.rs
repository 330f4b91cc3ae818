//! Rendering of `/stats/summary`. Performs no I/O.
//!
//! Fields and units: staging/src/k8s.io/kubelet/pkg/apis/stats/v1alpha1/types.go of Kubernetes v1.36.

use corten_base::Timestamp;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::usage::api_time;
use super::{DiskUsage, MachineStats, PodDiskUsage, PodStats, Rate};
use crate::ports::{FileSystem, Interface, Usage};

/// Builds the summary. Pods have no disk usage if only CPU and memory were requested.
pub(crate) fn summary(node_name: &str, machine: &MachineStats, pods: &[(PodStats, Option<PodDiskUsage>)]) -> Value {
    let (at, usage, disk) = (machine.at, &machine.usage, &machine.usage.disk);
    let mut node = json!({
        "nodeName": node_name,
        "startTime": Timestamp::from_second(usage.booted_at).map(api_time).ok(),
        "cpu": cpu(at, &usage.total, machine.rate),
        "memory": memory(at, &usage.total, Some(usage.memory)),
        "swap": swap(at, &usage.total, Some(usage.swap)),
        "rlimit": {"time": api_time(at), "maxpid": usage.processes, "curproc": usage.total.processes},
    });
    if pods.iter().all(|(_, space)| space.is_some()) {
        let all = file_system(at, disk, DiskUsage::of_disk(disk));
        node["network"] = network(at, &usage.network);
        node["fs"] = all.clone();
        // Images, containers and volumes share one file system.
        node["runtime"] = json!({"imageFs": all, "containerFs": all});
    }
    let pods: Vec<Value> = pods.iter().map(|(stats, space)| pod(stats, space.as_ref(), disk)).collect();
    json!({"node": node, "pods": pods})
}

fn pod(stats: &PodStats, space: Option<&PodDiskUsage>, disk: &FileSystem) -> Value {
    let (at, pod) = (stats.at, &stats.view.pod);
    let containers: Vec<Value> = stats
        .containers
        .iter()
        .map(|container_stats| {
            let mut container = json!({
                "name": container_stats.name,
                "startTime": api_time(container_stats.started_at),
                "cpu": cpu(at, &container_stats.usage, container_stats.rate),
                "memory": memory(at, &container_stats.usage, None),
                "swap": swap(at, &container_stats.usage, None),
            });
            let space =
                space.and_then(|space| space.containers.iter().find(|(name, ..)| *name == container_stats.name));
            if let Some((_, layer, logs)) = space {
                container["rootfs"] = file_system(at, disk, *layer);
                container["logs"] = file_system(at, disk, *logs);
            }
            container
        })
        .collect();
    let start = pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| api_time(time.0));
    let mut value = json!({
        "podRef": {"name": pod.name_any(), "namespace": pod.namespace(), "uid": pod.uid()},
        "startTime": start,
        "containers": containers,
        "cpu": cpu(at, &stats.usage.total, stats.rate()),
        "memory": memory(at, &stats.usage.total, None),
        "swap": swap(at, &stats.usage.total, None),
        "process_stats": {"process_count": stats.usage.total.processes},
    });
    if let Some(space) = space {
        let named = |name: &str, disk: &FileSystem, used: DiskUsage| {
            let mut volume = file_system(at, disk, used);
            volume["name"] = name.into();
            volume
        };
        let mut volumes: Vec<Value> = space.volumes.iter().map(|(name, used)| named(name, disk, *used)).collect();
        volumes.extend(space.external.iter().map(|external| {
            let mut volume = named(&external.name, &external.disk, external.used);
            if let Some(claim) = &external.claim {
                volume["pvcRef"] = json!({"name": claim, "namespace": pod.namespace()});
            }
            volume
        }));
        value["volume"] = volumes.into();
        value["ephemeral-storage"] = file_system(at, disk, space.total());
        if !stats.usage.network.is_empty() {
            value["network"] = network(at, &stats.usage.network);
        }
    }
    value
}

fn cpu(at: Timestamp, usage: &Usage, rate: Option<Rate>) -> Value {
    let mut cpu = json!({"time": api_time(at), "usageCoreNanoSeconds": usage.cpu_nanos});
    if let Some(rate) = rate {
        cpu["usageNanoCores"] = rate.nanocores.into();
    }
    cpu
}

fn memory(at: Timestamp, usage: &Usage, capacity: Option<u64>) -> Value {
    let mut memory = json!({
        "time": api_time(at), "usageBytes": usage.memory, "workingSetBytes": usage.working_set, "rssBytes": usage.rss,
        "pageFaults": usage.faults, "majorPageFaults": usage.major_faults,
    });
    if let Some(capacity) = capacity {
        memory["availableBytes"] = capacity.saturating_sub(usage.working_set).into();
    }
    memory
}

fn swap(at: Timestamp, usage: &Usage, capacity: Option<u64>) -> Value {
    let mut swap = json!({"time": api_time(at), "swapUsageBytes": usage.swap});
    if let Some(capacity) = capacity {
        swap["swapAvailableBytes"] = capacity.saturating_sub(usage.swap).into();
    }
    swap
}

fn file_system(at: Timestamp, disk: &FileSystem, used: DiskUsage) -> Value {
    json!({
        "time": api_time(at), "availableBytes": disk.available, "capacityBytes": disk.size, "usedBytes": used.bytes,
        "inodesFree": disk.free_inodes, "inodes": disk.inodes, "inodesUsed": used.inodes,
    })
}

/// Renders network stats. The first interface is the default one and also fills the top-level fields.
fn network(at: Timestamp, interfaces: &[Interface]) -> Value {
    let all: Vec<Value> = interfaces
        .iter()
        .map(|interface| {
            json!({
                "name": interface.name, "rxBytes": interface.received[0], "rxErrors": interface.received[2],
                "txBytes": interface.sent[0], "txErrors": interface.sent[2],
            })
        })
        .collect();
    let mut network = all.first().cloned().unwrap_or_else(|| json!({"name": ""}));
    network["time"] = api_time(at).into();
    network["interfaces"] = all.into();
    network
}
