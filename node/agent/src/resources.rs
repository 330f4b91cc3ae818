//! Derives cgroup settings, QoS class and OOM score from requests and limits.
//!
//! Source: pkg/kubelet/cm/helpers_linux.go and pkg/kubelet/qos of Kubernetes v1.36.

use std::collections::BTreeMap;

use corten_api::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::quantity::Quantity;

use crate::api_pod::{priority, regular_containers};
use crate::ports::Resources;

/// Prefix of huge page resource names; the page size follows.
pub(crate) const HUGE_PAGES: &str = "hugepages-";
const SHARES_PER_CPU: i64 = 1024;
const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;
/// Microseconds of quota per millicore, with a period of 100 ms.
const QUOTA_PER_MILLI: i64 = 100;
const MIN_QUOTA: i64 = 1000;
/// Minimum priority of node-critical pods.
const NODE_CRITICAL: i32 = 2_000_001_000;
const GUARANTEED_SCORE: i32 = -997;
const BEST_EFFORT_SCORE: i32 = 1000;

/// Returns the QoS class of a pod: `Guaranteed`, `Burstable` or `BestEffort`.
pub(crate) fn qos(pod: &Pod) -> &'static str {
    let Some(spec) = &pod.spec else { return "BestEffort" };
    let mut sums = (BTreeMap::new(), BTreeMap::new());
    let mut all_limited = true;
    let pod_level =
        spec.resources.as_ref().filter(|pod_level| pod_level.requests.is_some() || pod_level.limits.is_some());
    let parts: Vec<&ResourceRequirements> = match pod_level {
        Some(pod_level) => vec![pod_level],
        None => {
            let containers: Vec<_> = regular_containers(pod).collect();
            all_limited = containers.iter().all(|container| container.resources.is_some());
            containers.into_iter().filter_map(|container| container.resources.as_ref()).collect()
        }
    };
    for part in parts {
        let mut limited = 0;
        for name in ["cpu", "memory"] {
            let (request, limit) = amounts_in(Some(part), name);
            for (sum, amount) in [(&mut sums.0, request), (&mut sums.1, limit)] {
                if !amount.is_zero() {
                    *sum.entry(name).or_insert(Quantity::ZERO) += amount;
                }
            }
            limited += usize::from(!limit.is_zero());
        }
        all_limited &= limited == 2;
    }
    let (requests, limits) = sums;
    if requests.is_empty() && limits.is_empty() {
        "BestEffort"
    } else if all_limited && requests == limits {
        "Guaranteed"
    } else {
        "Burstable"
    }
}

/// Limits of a container's cgroup.
pub(crate) fn container(pod: &Pod, container: &Container) -> Resources {
    let own = container.resources.as_ref();
    let (request, limit) = effective_amounts(own, pod_level(pod), "cpu");
    let has_request = own.and_then(|own| own.requests.as_ref()).is_some_and(|requests| requests.contains_key("cpu"));
    let weight = if has_request { request } else { limit };
    Resources {
        cpu_shares: Some(shares(weight.millis())),
        cpu_quota: quota(limit.millis()),
        memory_limit: positive(effective_amounts(own, pod_level(pod), "memory").1.units()),
        ..Resources::default()
    }
}

/// Limits of a pod's cgroup.
pub(crate) fn pod(pod: &Pod) -> Resources {
    let Some(spec) = &pod.spec else { return Resources::default() };
    let class = qos(pod);
    if class == "BestEffort" {
        return Resources { cpu_shares: Some(shares(0)), ..Resources::default() };
    }
    let limit = |name: &str| {
        let (_, pod_level) = amounts_in(spec.resources.as_ref(), name);
        if !pod_level.is_zero() {
            return Some(pod_level + overhead(spec, name));
        }
        let limit_of = |container: &Container| amounts_of(container, name).1;
        // If any container has no limit, neither has the pod.
        let all_limited = regular_containers(pod).all(|container| !limit_of(container).is_zero());
        all_limited.then(|| total(spec, limit_of) + overhead(spec, name))
    };
    Resources {
        cpu_shares: Some(shares(requested(pod, "cpu").millis())),
        cpu_quota: limit("cpu").and_then(|limit| quota(limit.millis())),
        memory_limit: limit("memory").and_then(|limit| positive(limit.units())),
        ..Resources::default()
    }
}

/// Returns a pod's request for a resource, including overhead.
pub(crate) fn requested(pod: &Pod, name: &str) -> Quantity {
    let Some(spec) = &pod.spec else { return Quantity::ZERO };
    let (pod_level, _) = amounts_in(spec.resources.as_ref(), name);
    let request = if pod_level.is_zero() { total(spec, |container| amounts_of(container, name).0) } else { pod_level };
    request + overhead(spec, name)
}

/// Returns a container's `oom_score_adj`: the smaller its memory request, the higher the score.
pub(crate) fn oom_score_adj(pod: &Pod, container: &Container, memory_capacity: i64) -> i32 {
    match qos(pod) {
        _ if priority(pod) >= NODE_CRITICAL => GUARANTEED_SCORE,
        "Guaranteed" => GUARANTEED_SCORE,
        "BestEffort" => BEST_EFFORT_SCORE,
        _ => {
            let request = i128::from(memory_for_oom_score(pod, container));
            let share = 1000 * request / i128::from(memory_capacity.max(1));
            // Stay between the scores of Guaranteed and BestEffort pods.
            i32::try_from(1000 - share).unwrap_or(0).clamp(BEST_EFFORT_SCORE + GUARANTEED_SCORE, BEST_EFFORT_SCORE - 1)
        }
    }
}

/// Returns the memory request that protects a container from the OOM killer. A sidecar is protected at least as well as
/// the smallest main container, and all containers share the part of a pod-level request that none of them requests.
fn memory_for_oom_score(pod: &Pod, container: &Container) -> i64 {
    let Some(spec) = &pod.spec else { return 0 };
    let request_of = |container: &Container| amounts_of(container, "memory").0;
    let is_init = spec.containers.iter().all(|main| main.name != container.name);
    let smallest_main = spec.containers.iter().map(request_of).min().filter(|_| is_init && is_sidecar(container));
    let unassigned = amounts_in(pod_level(pod), "memory").0.units().saturating_sub(total(spec, request_of).units());
    let count = i64::try_from(regular_containers(pod).count()).unwrap_or(i64::MAX).max(1);
    request_of(container).max(smallest_main.unwrap_or_default()).units().saturating_add(unassigned.max(0) / count)
}

/// Returns the larger of the sum over concurrently running containers and the peak during initialization.
fn total(spec: &PodSpec, amount_of: impl Fn(&Container) -> Quantity) -> Quantity {
    let mut sidecars = Quantity::ZERO;
    let mut init_peak = Quantity::ZERO;
    for container in spec.init_containers.iter().flatten() {
        if is_sidecar(container) {
            sidecars += amount_of(container);
            init_peak = init_peak.max(sidecars);
        } else {
            init_peak = init_peak.max(sidecars + amount_of(container));
        }
    }
    let main: Quantity = spec.containers.iter().map(amount_of).sum();
    init_peak.max(main + sidecars)
}

/// Whether an init container keeps running beside the others.
pub(crate) fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

type Amounts = BTreeMap<String, ApiQuantity>;

/// Returns a container's request and limit for a resource; zero if unset.
pub(crate) fn amounts_of(container: &Container, name: &str) -> (Quantity, Quantity) {
    amounts_in(container.resources.as_ref(), name)
}

/// Returns the pod-level resources, `spec.resources`.
pub(crate) fn pod_level(pod: &Pod) -> Option<&ResourceRequirements> {
    pod.spec.as_ref()?.resources.as_ref()
}

/// Returns the request and the limit that a container runs with. Without a limit of its own it has the pod's, so that
/// programs which size themselves from their cgroup find it.
pub(crate) fn effective_amounts(
    own: Option<&ResourceRequirements>,
    pod_level: Option<&ResourceRequirements>,
    name: &str,
) -> (Quantity, Quantity) {
    let (request, limit) = amounts_in(own, name);
    (request, if limit.is_zero() { amounts_in(pod_level, name).1 } else { limit })
}

/// The request and the limit of a resource in a container's or a pod's requirements.
pub(crate) fn amounts_in(resources: Option<&ResourceRequirements>, name: &str) -> (Quantity, Quantity) {
    let Some(resources) = resources else { return (Quantity::ZERO, Quantity::ZERO) };
    (amount(resources.requests.as_ref(), name), amount(resources.limits.as_ref(), name))
}

/// Returns a quantity, or zero if absent. The API server has validated its syntax.
fn amount(amounts: Option<&Amounts>, name: &str) -> Quantity {
    amounts
        .and_then(|amounts| amounts.get(name))
        .and_then(|text| Quantity::from_api(text).ok())
        .unwrap_or(Quantity::ZERO)
}

fn overhead(spec: &PodSpec, name: &str) -> Quantity {
    amount(spec.overhead.as_ref(), name)
}

/// Converts millicores to CPU shares.
pub(crate) fn shares(millis: i64) -> u64 {
    (millis.saturating_mul(SHARES_PER_CPU) / 1000).clamp(MIN_SHARES, MAX_SHARES).unsigned_abs()
}

fn quota(millis: i64) -> Option<i64> {
    positive(millis).map(|millis| millis.saturating_mul(QUOTA_PER_MILLI).max(MIN_QUOTA))
}

fn positive(number: i64) -> Option<i64> {
    Some(number).filter(|number| *number > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use serde_json::{Value, json};

    fn check(spec: Value, expect: &Expect) {
        let given: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
        let mut lines = format!("{} {}\n", qos(&given), show(pod(&given)));
        for one in regular_containers(&given) {
            let score = oom_score_adj(&given, one, 1 << 30);
            lines += &format!("{} {} oom={score}\n", one.name, show(container(&given, one)));
        }
        expect.assert_eq(&lines);
    }

    fn show(resources: Resources) -> String {
        let Resources { cpu_shares, cpu_quota, memory_limit, .. } = resources;
        let number = |number: Option<i64>| number.map_or("-".to_owned(), |number| number.to_string());
        let shares = cpu_shares.map_or("-".to_owned(), |shares| shares.to_string());
        format!("shares={shares} quota={} memory={}", number(cpu_quota), number(memory_limit))
    }

    fn named(name: &str, requests: Value, limits: Value) -> Value {
        json!({"name": name, "resources": {"requests": requests, "limits": limits}})
    }

    #[test]
    fn no_requests_or_limits() {
        check(
            json!({"containers": [{"name": "a"}]}),
            &expect![[r"
            BestEffort shares=2 quota=- memory=-
            a shares=2 quota=- memory=- oom=1000
        "]],
        );
    }

    #[test]
    fn requests_that_equal_limits() {
        let amounts = json!({"cpu": "500m", "memory": "64Mi"});
        let spec =
            json!({"containers": [named("a", amounts.clone(), amounts.clone()), named("b", amounts.clone(), amounts)]});
        check(
            spec,
            &expect![[r"
            Guaranteed shares=1024 quota=100000 memory=134217728
            a shares=512 quota=50000 memory=67108864 oom=-997
            b shares=512 quota=50000 memory=67108864 oom=-997
        "]],
        );
    }

    #[test]
    fn one_unlimited_container_leaves_the_pod_unlimited() {
        let a = named("a", json!({"cpu": "100m", "memory": "512Mi"}), json!({"cpu": "1", "memory": "1Gi"}));
        check(
            json!({"containers": [a, {"name": "b"}]}),
            &expect![[r"
            Burstable shares=102 quota=- memory=-
            a shares=102 quota=100000 memory=1073741824 oom=500
            b shares=2 quota=- memory=- oom=999
        "]],
        );
    }

    #[test]
    fn init_containers_and_sidecars() {
        let amounts = |cpu: &str| json!({"cpu": cpu, "memory": "10Mi"});
        let mut sidecar = named("side", amounts("100m"), amounts("100m"));
        sidecar["restartPolicy"] = "Always".into();
        let init = named("init", amounts("1"), amounts("1"));
        let main = named("main", amounts("5m"), amounts("5m"));
        check(
            json!({"initContainers": [sidecar, init], "containers": [main]}),
            &expect![[r"
            Guaranteed shares=1126 quota=110000 memory=20971520
            side shares=102 quota=10000 memory=10485760 oom=-997
            init shares=1024 quota=100000 memory=10485760 oom=-997
            main shares=5 quota=1000 memory=10485760 oom=-997
        "]],
        );
    }

    #[test]
    fn critical_pod_gets_the_guaranteed_oom_score() {
        check(
            json!({"priority": 2_000_001_000, "containers": [{"name": "a"}]}),
            &expect![[r"
            BestEffort shares=2 quota=- memory=-
            a shares=2 quota=- memory=- oom=-997
        "]],
        );
    }

    #[test]
    fn containers_inherit_pod_level_limits_and_share_its_request() {
        let own = named("own", json!({"cpu": "0", "memory": "256Mi"}), json!({"cpu": "500m", "memory": "256Mi"}));
        let resources = json!({"requests": {"cpu": "1", "memory": "512Mi"}, "limits": {"cpu": "2", "memory": "1Gi"}});
        check(
            json!({"resources": resources, "containers": [own, {"name": "plain"}]}),
            &expect![[r"
            Burstable shares=1024 quota=200000 memory=1073741824
            own shares=2 quota=50000 memory=268435456 oom=625
            plain shares=2048 quota=200000 memory=1073741824 oom=875
        "]],
        );
    }

    #[test]
    fn a_sidecar_is_not_killed_before_the_main_containers() {
        let main = named("main", json!({"memory": "512Mi"}), json!({}));
        let init = json!([{"name": "side", "restartPolicy": "Always"}, {"name": "init"}]);
        check(
            json!({"initContainers": init, "containers": [main]}),
            &expect![[r"
            Burstable shares=2 quota=- memory=-
            side shares=2 quota=- memory=- oom=500
            init shares=2 quota=- memory=- oom=999
            main shares=2 quota=- memory=- oom=500
        "]],
        );
    }
}
