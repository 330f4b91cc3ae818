//! Rendering of `/stats/summary`. Performs no I/O.
//!
//! Fields and units: staging/src/k8s.io/kubelet/pkg/apis/stats/v1alpha1/types.go of Kubernetes v1.36.

use corten_base::Timestamp;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::usage::second;
use super::{MachineStats, PodSpace, PodStats, Rate, Space};
use crate::ports::{FileSystem, Interface, Usage};

/// Builds the summary. Pods have no disk usage if only CPU and memory were requested.
pub(crate) fn summary(node_name: &str, machine: &MachineStats, pods: &[(PodStats, Option<PodSpace>)]) -> Value {
    let (at, usage, disk) = (machine.at, &machine.usage, &machine.usage.disk);
    let mut node = json!({
        "nodeName": node_name,
        "startTime": Timestamp::from_second(usage.booted_at).map(second).ok(),
        "cpu": cpu(at, &usage.whole, machine.rate),
        "memory": memory(at, &usage.whole, Some(usage.memory)),
        "swap": swap(at, &usage.whole, Some(usage.swap)),
        "rlimit": {"time": second(at), "maxpid": usage.processes, "curproc": usage.whole.processes},
    });
    if pods.iter().all(|(_, space)| space.is_some()) {
        let all = file_system(at, disk, in_use(disk));
        node["network"] = network(at, &usage.network);
        node["fs"] = all.clone();
        // Images, containers and volumes share one file system.
        node["runtime"] = json!({"imageFs": all, "containerFs": all});
    }
    let pods: Vec<Value> = pods.iter().map(|(stats, space)| pod(stats, space.as_ref(), disk)).collect();
    json!({"node": node, "pods": pods})
}

fn pod(stats: &PodStats, space: Option<&PodSpace>, disk: &FileSystem) -> Value {
    let (at, pod) = (stats.at, &stats.view.pod);
    let containers: Vec<Value> = stats
        .containers
        .iter()
        .map(|own| {
            let mut container = json!({
                "name": own.name,
                "startTime": second(own.started_at),
                "cpu": cpu(at, &own.usage, own.rate),
                "memory": memory(at, &own.usage, None),
                "swap": swap(at, &own.usage, None),
            });
            let space = space.and_then(|space| space.containers.iter().find(|(name, ..)| *name == own.name));
            if let Some((_, layer, logs)) = space {
                container["rootfs"] = file_system(at, disk, *layer);
                container["logs"] = file_system(at, disk, *logs);
            }
            container
        })
        .collect();
    let start = pod.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| second(time.0));
    let mut value = json!({
        "podRef": {"name": pod.name_any(), "namespace": pod.namespace(), "uid": pod.uid()},
        "startTime": start,
        "containers": containers,
        "cpu": cpu(at, &stats.usage.whole, stats.rate()),
        "memory": memory(at, &stats.usage.whole, None),
        "swap": swap(at, &stats.usage.whole, None),
        "process_stats": {"process_count": stats.usage.whole.processes},
    });
    if let Some(space) = space {
        let named = |name: &str, disk: &FileSystem, used: Space| {
            let mut volume = file_system(at, disk, used);
            volume["name"] = name.into();
            volume
        };
        let mut volumes: Vec<Value> = space.volumes.iter().map(|(name, used)| named(name, disk, *used)).collect();
        volumes.extend(space.brought.iter().map(|own| {
            let mut volume = named(&own.name, &own.disk, in_use(&own.disk));
            if let Some(claim) = &own.claim {
                volume["pvcRef"] = json!({"name": claim, "namespace": pod.namespace()});
            }
            volume
        }));
        value["volume"] = volumes.into();
        value["ephemeral-storage"] = file_system(at, disk, space.whole());
        if !stats.usage.network.is_empty() {
            value["network"] = network(at, &stats.usage.network);
        }
    }
    value
}

fn cpu(at: Timestamp, usage: &Usage, rate: Option<Rate>) -> Value {
    let mut cpu = json!({"time": second(at), "usageCoreNanoSeconds": usage.cpu_nanos});
    if let Some(rate) = rate {
        cpu["usageNanoCores"] = rate.nanocores.into();
    }
    cpu
}

fn memory(at: Timestamp, usage: &Usage, all: Option<u64>) -> Value {
    let mut memory = json!({
        "time": second(at), "usageBytes": usage.memory, "workingSetBytes": usage.working_set, "rssBytes": usage.rss,
        "pageFaults": usage.faults, "majorPageFaults": usage.major_faults,
    });
    if let Some(all) = all {
        memory["availableBytes"] = all.saturating_sub(usage.working_set).into();
    }
    memory
}

fn swap(at: Timestamp, usage: &Usage, all: Option<u64>) -> Value {
    let mut swap = json!({"time": second(at), "swapUsageBytes": usage.swap});
    if let Some(all) = all {
        swap["swapAvailableBytes"] = all.saturating_sub(usage.swap).into();
    }
    swap
}

fn in_use(disk: &FileSystem) -> Space {
    Space { bytes: disk.size.saturating_sub(disk.available), inodes: disk.inodes.saturating_sub(disk.free_inodes) }
}

fn file_system(at: Timestamp, disk: &FileSystem, used: Space) -> Value {
    json!({
        "time": second(at), "availableBytes": disk.available, "capacityBytes": disk.size, "usedBytes": used.bytes,
        "inodesFree": disk.free_inodes, "inodes": disk.inodes, "inodesUsed": used.inodes,
    })
}

/// Renders network stats. The first interface is the default one and also fills the top-level fields.
fn network(at: Timestamp, interfaces: &[Interface]) -> Value {
    let all: Vec<Value> = interfaces
        .iter()
        .map(|own| {
            json!({
                "name": own.name, "rxBytes": own.received[0], "rxErrors": own.received[2],
                "txBytes": own.sent[0], "txErrors": own.sent[2],
            })
        })
        .collect();
    let mut network = all.first().cloned().unwrap_or_else(|| json!({"name": ""}));
    network["time"] = second(at).into();
    network["interfaces"] = all.into();
    network
}
