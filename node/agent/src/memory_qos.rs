//! Memory QoS: computes `memory.high`, `memory.min` and `memory.low`. Pure. Requires cgroup v2.
//!
//! Source: KEP-2570 as of Kubernetes v1.37, where it is also off by default.

use corten_api::api::core::v1::{Container, Pod};
use corten_node_settings::MemoryQos;

use crate::machine::Machine;
use crate::ports::Resources;
use crate::resources::{amounts_of, qos, requested};

/// Memory sizes are rounded down to whole pages.
const PAGE: i64 = 4096;

/// Returns the settings that the machine supports. On cgroup v1, runtimes reject containers with v2-only settings.
pub(crate) fn supported_by(settings: MemoryQos, machine: &Machine) -> MemoryQos {
    if machine.unified_cgroups { settings } else { MemoryQos::default() }
}

/// Adds memory QoS to a container's resources. A missing memory limit defaults to `allocatable` bytes.
pub(crate) fn apply(
    settings: MemoryQos,
    limits: Resources,
    pod: &Pod,
    container: &Container,
    allocatable: i64,
) -> Resources {
    let (request, limit) = amounts_of(container, "memory");
    let (request, limit) = (request.units(), limit.units());
    let high = settings.throttling.map(|factor| {
        let max = if limit == 0 { allocatable } else { limit };
        let above = (max - request).max(0) as f64 * factor;
        let high = (request + above as i64) / PAGE * PAGE;
        // Also set for unthrottled containers, to clear a value from before a resize.
        if high > request { high } else { -1 }
    });
    Resources { memory_high: high, ..protect(settings, limits, pod, request) }
}

/// Adds memory QoS to a pod's resources.
pub(crate) fn apply_to_pod(settings: MemoryQos, limits: Resources, pod: &Pod) -> Resources {
    protect(settings, limits, pod, requested(pod, "memory").units())
}

fn protect(settings: MemoryQos, limits: Resources, pod: &Pod, request: i64) -> Resources {
    match qos(pod) {
        _ if !settings.reserve => limits,
        "Guaranteed" => Resources { memory_min: Some(request), ..limits },
        "Burstable" => Resources { memory_low: Some(request), ..limits },
        _ => limits,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing;

    const MIB: i64 = 1 << 20;

    /// Returns high, min and low in MiB, for the container and for its pod; -1 means no limit.
    fn applied(qos: MemoryQos, requests: Value, limits: Value) -> [[Option<i64>; 3]; 2] {
        let container = json!({"name": "a", "resources": {"requests": requests, "limits": limits}});
        let pod = testing::pod(json!({"spec": {"containers": [container]}}));
        let container = &pod.spec.as_ref().expect("a spec").containers[0];
        let mib = |bytes: Option<i64>| Some(bytes?.div_euclid(MIB));
        let resources = apply(qos, Resources::default(), &pod, container, 1000 * MIB);
        let whole = apply_to_pod(qos, Resources::default(), &pod);
        [resources, whole].map(|resources| [resources.memory_high, resources.memory_min, resources.memory_low].map(mib))
    }

    #[test]
    fn disabled_by_default() {
        let amounts = json!({"cpu": "1", "memory": "100Mi"});
        assert_eq!(applied(MemoryQos::default(), amounts.clone(), amounts), [[None; 3]; 2]);
    }

    #[test]
    fn disabled_on_cgroup_v1() {
        let qos = MemoryQos { throttling: Some(0.9), reserve: true };
        let on = |unified_cgroups| supported_by(qos, &Machine { unified_cgroups, ..Machine::default() });
        assert_eq!([on(false), on(true)], [MemoryQos::default(), qos]);
    }

    #[test]
    fn containers_are_throttled_between_request_and_limit() {
        let qos = MemoryQos { throttling: Some(0.9), reserve: false };
        let high = |requests, limits| applied(qos, requests, limits)[0][0];
        assert_eq!(high(json!({"memory": "100Mi"}), json!({"memory": "200Mi"})), Some(190));
        assert_eq!(high(json!({"memory": "100Mi"}), json!({})), Some(910));
        assert_eq!(high(json!({}), json!({})), Some(900));
        assert_eq!(high(json!({"memory": "100Mi"}), json!({"memory": "100Mi"})), Some(-1), "clears an earlier value");
    }

    #[test]
    fn memory_protection_depends_on_qos_class() {
        let qos = MemoryQos { throttling: None, reserve: true };
        let amounts = json!({"cpu": "1", "memory": "100Mi"});
        assert_eq!(applied(qos, amounts.clone(), amounts), [[None, Some(100), None]; 2]);
        assert_eq!(applied(qos, json!({"memory": "100Mi"}), json!({})), [[None, None, Some(100)]; 2]);
        assert_eq!(applied(qos, json!({}), json!({})), [[None; 3]; 2]);
    }
}
