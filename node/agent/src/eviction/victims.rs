//! Ranks pods for eviction and checks local storage limits. Pure.
//!
//! Behaviour: pkg/kubelet/eviction/helpers.go and eviction_manager.go of Kubernetes v1.36. The QoS class matters only
//! through requests: a BestEffort pod always exceeds them, a Guaranteed pod never does.

use std::cmp::Reverse;

use corten_api::api::core::v1::{Container, Pod};
use corten_api::quantity::Quantity;
use corten_node_settings::Resource;

use super::thresholds::Shortage;
use crate::api_pod::{is_static_pod, priority};
use crate::resources::{amounts_of, is_sidecar};
use crate::stats::{PodDiskUsage, PodStats};

/// Minimum priority of cluster-critical pods.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;
const STORAGE: &str = "ephemeral-storage";

/// An eviction candidate, with its disk usage where relevant.
pub(crate) type Candidate = (PodStats, Option<PodDiskUsage>);

/// Returns the pod to evict first and the eviction message.
pub(crate) fn select<'a>(shortage: &Shortage, pods: &'a [Candidate]) -> Option<(&'a PodStats, String)> {
    let ranked = pods.iter().filter(|(stats, _)| !is_critical(&stats.view.pod));
    let (stats, space) = ranked.min_by_key(|candidate| {
        let (used, requested) =
            (used(shortage.resource, candidate), requested(shortage.resource, &candidate.0.view.pod));
        (used <= requested, priority(&candidate.0.view.pod), Reverse(used.saturating_sub(requested)))
    })?;
    Some((stats, message(shortage, stats, space.as_ref())))
}

/// Whether a pod is exempt from eviction: it has critical priority or is a static pod.
pub(crate) fn is_critical(pod: &Pod) -> bool {
    priority(pod) >= CRITICAL_PRIORITY || is_static_pod(pod)
}

fn used(resource: Resource, (stats, space): &Candidate) -> u64 {
    let space = || space.as_ref().map(PodDiskUsage::total).unwrap_or_default();
    match resource {
        Resource::Memory => stats.usage.total.working_set,
        Resource::Disk => space().bytes,
        Resource::Inodes => space().inodes,
        Resource::Processes => stats.usage.total.processes,
    }
}

/// Returns the sum of the containers' requests. Inodes and PIDs cannot be requested.
fn requested(resource: Resource, pod: &Pod) -> u64 {
    let name = match resource {
        Resource::Memory => "memory",
        Resource::Disk => STORAGE,
        Resource::Inodes | Resource::Processes => return 0,
    };
    running(pod).map(|container| request(container, name)).sum()
}

/// Returns the containers that run concurrently: regular containers and sidecars.
fn running(pod: &Pod) -> impl Iterator<Item = &Container> {
    let spec = pod.spec.iter();
    spec.flat_map(|spec| {
        spec.containers.iter().chain(spec.init_containers.iter().flatten().filter(|container| is_sidecar(container)))
    })
}

fn request(container: &Container, name: &str) -> u64 {
    u64::try_from(amounts_of(container, name).0.units()).unwrap_or(0)
}

fn message(shortage: &Shortage, stats: &PodStats, space: Option<&PodDiskUsage>) -> String {
    let resource = shortage.resource.name();
    let text = |number: u64| match shortage.resource {
        Resource::Memory | Resource::Disk => bytes(number),
        Resource::Inodes | Resource::Processes => number.to_string(),
    };
    let mut message = format!(
        "The node was low on resource: {resource}. Threshold quantity: {}, available: {}. ",
        text(shortage.threshold),
        text(shortage.available)
    );
    for container in running(&stats.view.pod) {
        let measured = stats.containers.iter().find(|candidate| candidate.name == container.name);
        let used = match shortage.resource {
            Resource::Memory => measured.map_or(0, |found| found.usage.working_set),
            Resource::Disk => space.map_or(0, |space| container_disk_usage(space, &container.name)),
            Resource::Inodes | Resource::Processes => continue,
        };
        let requested = request(container, resource);
        if used > requested {
            message.push_str(&format!(
                "Container {} was using {}, request is {}, has larger consumption of {resource}. ",
                container.name,
                bytes(used),
                bytes(requested)
            ));
        }
    }
    message
}

fn container_disk_usage(space: &PodDiskUsage, name: &str) -> u64 {
    space
        .containers
        .iter()
        .find(|(container, ..)| container == name)
        .map_or(0, |(_, layer, logs)| layer.bytes + logs.bytes)
}

/// Formats bytes as a quantity in whole KiB.
fn bytes(number: u64) -> String {
    if number == 0 { "0".to_owned() } else { format!("{}Ki", number.div_ceil(1024)) }
}

/// Whether a pod has local storage limits.
pub(crate) fn has_limits(pod: &Pod) -> bool {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut sizes = volumes.filter_map(|volume| volume.empty_dir.as_ref()?.size_limit.as_ref());
    sizes.next().is_some() || running(pod).any(|container| limit(container).is_some())
}

fn limit(container: &Container) -> Option<Quantity> {
    Some(amounts_of(container, STORAGE).1).filter(|limit| !limit.is_zero())
}

/// Returns the eviction message if a pod exceeds a local storage limit.
pub(crate) fn exceeded_limit(pod: &Pod, space: &PodDiskUsage) -> Option<(&'static str, String)> {
    let exceeds = |used: u64, limit: Quantity| i64::try_from(used).unwrap_or(i64::MAX) > limit.units();
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let Some(limit) = volume.empty_dir.as_ref().and_then(|empty_dir| empty_dir.size_limit.as_ref()) else {
            continue;
        };
        let used = space.volumes.iter().find(|(name, _)| *name == volume.name).map_or(0, |(_, usage)| usage.bytes);
        if Quantity::from_api(limit).is_ok_and(|limit| !limit.is_zero() && exceeds(used, limit)) {
            let why = format!("Usage of EmptyDir volume {:?} exceeds the limit {:?}. ", volume.name, limit.0);
            return Some(("emptydirfs.limit", why));
        }
    }
    for container in running(pod) {
        if let Some(limit) =
            limit(container).filter(|limit| exceeds(container_disk_usage(space, &container.name), *limit))
        {
            let name = &container.name;
            let why = format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". ");
            return Some(("ephemeralcontainerfs.limit", why));
        }
    }
    // If any container has no limit, neither has the pod.
    let limits: Option<Vec<Quantity>> = running(pod).map(limit).collect();
    let sum = limits?.into_iter().reduce(|sum, next| sum + next)?;
    let why = format!("Pod ephemeral local storage usage exceeds the total limit of containers {sum}. ");
    exceeds(space.total().bytes, sum).then_some(("ephemeralpodfs.limit", why))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::lookup::PodView;
    use crate::ports::{PodUsage, Usage};
    use crate::stats::DiskUsage;
    use crate::testing::pod;

    const MIB: u64 = 1 << 20;

    /// A single-container pod with this request, priority and memory usage in MiB.
    fn candidate(name: &str, request: Option<&str>, priority: i32, used: u64) -> Candidate {
        let resources = request.map_or_else(|| json!({}), |request| json!({"requests": {"memory": request}}));
        let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
        let pod = Arc::new(pod(json!({"metadata": {"name": name}, "spec": spec})));
        let view = Arc::new(PodView { uid: name.to_owned(), pod, ips: Vec::new(), containers: Vec::new() });
        let total = Usage { working_set: used * MIB, processes: used, ..Usage::default() };
        let usage = PodUsage { total, ..PodUsage::default() };
        (PodStats { view, at: corten_base::Timestamp::UNIX_EPOCH, usage, containers: Vec::new() }, None)
    }

    #[test]
    fn pods_exceeding_their_requests_are_evicted_first() {
        let first_of = |resource: Resource, pods: &[Candidate]| {
            let (stats, _) = select(&Shortage { signal: "", resource, available: 0, threshold: 1, grace: None }, pods)?;
            stats.view.pod.metadata.name.clone()
        };
        let within = candidate("within", Some("1Gi"), 0, 900);
        let best_effort = candidate("best-effort", None, 0, 10);
        let greedy = candidate("greedy", Some("100Mi"), 0, 300);
        let important = candidate("important", None, 5, 5000);
        let critical = candidate("critical", None, CRITICAL_PRIORITY, 5000);
        for (pods, expected) in [
            (vec![&within, &best_effort], Some("best-effort")),
            (vec![&within, &best_effort, &greedy], Some("greedy")),
            (vec![&important, &best_effort], Some("best-effort")),
            (vec![&important, &within], Some("important")),
            (vec![&critical, &within], Some("within")),
            (vec![&critical], None),
        ] {
            let pods: Vec<Candidate> = pods.into_iter().cloned().collect();
            assert_eq!(first_of(Resource::Memory, &pods).as_deref(), expected);
        }
        assert_eq!(first_of(Resource::Processes, &[best_effort, within]).as_deref(), Some("within"));
    }

    #[test]
    fn the_message_names_the_starved_resource() {
        let pods = [candidate("a", None, 0, 10)];
        let shortage =
            Shortage { signal: "", resource: Resource::Memory, available: 50 * MIB, threshold: 100 * MIB, grace: None };
        let (_, message) = select(&shortage, &pods).expect("one");
        let expected = "The node was low on resource: memory. Threshold quantity: 102400Ki, available: 51200Ki. ";
        assert_eq!(message, expected);
    }

    #[test]
    fn storage_limits_apply_to_volumes_containers_and_pods() {
        let space = |layer: u64, volume: u64| {
            let bytes = |mib: u64| DiskUsage { bytes: mib * MIB, inodes: 1 };
            PodDiskUsage {
                containers: vec![("c".to_owned(), bytes(layer), bytes(1))],
                volumes: vec![("v".to_owned(), bytes(volume))],
                ..PodDiskUsage::default()
            }
        };
        let limited = |limits: Value, size: Value| {
            let containers = json!([{"name": "c", "resources": {"limits": limits}}]);
            pod(json!({"spec": {"containers": containers, "volumes": [{"name": "v", "emptyDir": size}]}}))
        };
        let (storage, size) = (json!({"ephemeral-storage": "10Mi"}), json!({"sizeLimit": "4Mi"}));
        for (pod, space, expected) in [
            (limited(json!({}), json!({})), space(99, 99), None),
            (limited(json!({}), size.clone()), space(99, 4), None),
            (limited(json!({}), size), space(0, 5), Some("Usage of EmptyDir volume \"v\" exceeds the limit \"4Mi\". ")),
            (
                limited(storage.clone(), json!({})),
                space(10, 0),
                Some("Container c exceeded its local ephemeral storage limit \"10Mi\". "),
            ),
            (
                limited(storage, json!({})),
                space(5, 5),
                Some("Pod ephemeral local storage usage exceeds the total limit of containers 10Mi. "),
            ),
        ] {
            assert_eq!(exceeded_limit(&pod, &space).map(|(_, why)| why).as_deref(), expected);
        }
    }
}
