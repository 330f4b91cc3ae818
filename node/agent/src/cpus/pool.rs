//! Assignment of CPUs to containers. Pure.
//!
//! A container of a Guaranteed pod with an integer CPU request gets exclusive CPUs. All others use the shared pool,
//! which includes the reserved CPUs and so is never empty.
//!
//! Behaviour: the static policy of pkg/kubelet/cm/cpumanager of Kubernetes v1.36.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::api::core::v1::{Container, Pod};
use corten_node_settings::CpuSet;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::api_pod::{ContainerKind, containers};
use crate::machine::Processor;
use crate::resources::{amounts_of, qos};

/// The exclusive CPUs of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Assignment {
    /// UID.
    pub(super) pod: String,
    pub(super) container: String,
    cpus: CpuSet,
}

/// The CPUs of a machine and their assignments.
#[derive(Debug)]
pub(super) struct Pool {
    processors: Vec<Processor>,
    /// Never assigned exclusively.
    reserved: BTreeSet<u32>,
    pub(super) assignments: Vec<Assignment>,
}

/// Not enough free CPUs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shortage {
    pub(super) requested: usize,
    pub(super) available: usize,
}

impl Pool {
    /// Reserves the CPUs in `reserved` or, if it names none, `count` CPUs. A pod with an assigned CPU that is now
    /// missing or reserved loses all its assignments and can be allocated again.
    pub(super) fn new(
        processors: Vec<Processor>,
        reserved: &CpuSet,
        count: usize,
        mut assignments: Vec<Assignment>,
    ) -> Self {
        let all: BTreeSet<u32> = processors.iter().map(|cpu| cpu.id).collect();
        let named: BTreeSet<u32> = reserved.0.intersection(&all).copied().collect();
        let reserved = if named.is_empty() {
            take_by_topology(&processors, &all, count).unwrap_or_else(|| all.clone())
        } else {
            named
        };
        let fits = |claim: &Assignment| claim.cpus.0.is_subset(&all) && claim.cpus.0.is_disjoint(&reserved);
        let invalid_pods: BTreeSet<String> =
            assignments.iter().filter(|claim| !fits(claim)).map(|claim| claim.pod.clone()).collect();
        assignments.retain(|claim| !invalid_pods.contains(&claim.pod));
        Self { processors, reserved, assignments }
    }

    fn all(&self) -> BTreeSet<u32> {
        self.processors.iter().map(|cpu| cpu.id).collect()
    }

    /// Returns the CPUs that are not reserved.
    pub(super) fn allocatable(&self) -> CpuSet {
        CpuSet(self.all().difference(&self.reserved).copied().collect())
    }

    /// Returns the shared pool.
    pub(super) fn shared(&self) -> CpuSet {
        let mut all = self.all();
        all.retain(|id| !self.assignments.iter().any(|claim| claim.cpus.0.contains(id)));
        CpuSet(all)
    }

    /// Returns a container's cpuset.
    pub(super) fn cpuset(&self, pod: &str, container: &str) -> CpuSet {
        let assignment = self.assignments.iter().find(|claim| claim.pod == pod && claim.container == container);
        assignment.map_or_else(|| self.shared(), |claim| claim.cpus.clone())
    }

    /// Whether a container has exclusive CPUs; if `container` is `None`, whether any container of the pod has.
    pub(super) fn has_exclusive(&self, pod: &str, container: Option<&str>) -> bool {
        self.assignments.iter().any(|claim| claim.pod == pod && container.is_none_or(|name| claim.container == name))
    }

    /// Assigns exclusive CPUs to a pod's containers, all or nothing. Idempotent.
    pub(super) fn allocate(&mut self, pod: &Pod) -> Result<(), Shortage> {
        let uid = pod.uid().unwrap_or_default();
        if self.has_exclusive(&uid, None) {
            return Ok(());
        }
        let mut free = self.shared().0;
        free.retain(|id| !self.reserved.contains(id));
        let (mut claims, mut reusable) = (Vec::new(), BTreeSet::new());
        for (kind, container) in pod.spec.iter().flat_map(containers) {
            let count = exclusive_count(pod, &container);
            if count == 0 {
                continue;
            }
            // An init container's CPUs are reusable: it exits before the next container starts.
            let available: BTreeSet<u32> = free.union(&reusable).copied().collect();
            let shortage = Shortage { requested: count, available: available.len() };
            let cpus = take_by_topology(&self.processors, &available, count).ok_or(shortage)?;
            free.retain(|id| !cpus.contains(id));
            match kind {
                ContainerKind::Init => reusable.extend(&cpus),
                _ => reusable.retain(|id| !cpus.contains(id)),
            }
            claims.push(Assignment { pod: uid.clone(), container: container.name.clone(), cpus: CpuSet(cpus) });
        }
        self.assignments.extend(claims);
        Ok(())
    }
}

/// Returns the number of exclusive CPUs a container is entitled to; 0 if the pod has pod-level resources.
pub(super) fn exclusive_count(pod: &Pod, container: &Container) -> usize {
    let pod_level = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    if pod_level.is_some_and(|resources| resources.requests.is_some() || resources.limits.is_some()) {
        return 0;
    }
    let (cpu, _) = amounts_of(container, "cpu");
    if !cpu.is_whole() || qos(pod) != "Guaranteed" { 0 } else { usize::try_from(cpu.units()).unwrap_or(0) }
}

/// Picks `count` available CPUs by topology: whole sockets, then whole cores, then single threads.
fn take_by_topology(processors: &[Processor], available: &BTreeSet<u32>, count: usize) -> Option<BTreeSet<u32>> {
    let mut taken = BTreeSet::new();
    if available.len() < count {
        return None;
    }
    let socket_key = |cpu: &Processor| (cpu.socket, 0_u32);
    let core_key = |cpu: &Processor| (cpu.socket, cpu.core);
    for group_of in [&socket_key as &dyn Fn(&Processor) -> (u32, u32), &core_key] {
        let mut groups: BTreeMap<(u32, u32), Vec<&Processor>> = BTreeMap::new();
        for cpu in processors {
            groups.entry(group_of(cpu)).or_default().push(cpu);
        }
        let is_free = |cpu: &&Processor| available.contains(&cpu.id);
        let mut whole: Vec<_> = groups.into_values().filter(|group| group.iter().all(is_free)).collect();
        // Prefer cores of partly used sockets, to keep other sockets whole.
        let free_beside = |group: &Vec<&Processor>| {
            let beside = |cpu: &&Processor| cpu.socket == group[0].socket && available.contains(&cpu.id);
            processors.iter().filter(beside).count()
        };
        whole.sort_by_key(free_beside);
        for group in whole {
            if taken.len() + group.len() <= count && !taken.contains(&group[0].id) {
                taken.extend(group.iter().map(|cpu| cpu.id));
            }
        }
    }
    // Take the remainder from partly used cores first.
    let siblings = |id: &u32| {
        let cpu = processors.iter().find(|cpu| cpu.id == *id);
        let beside = |other: &&Processor| cpu.is_some_and(|cpu| core_key(cpu) == core_key(other));
        processors
            .iter()
            .filter(beside)
            .filter(|other| available.contains(&other.id) && !taken.contains(&other.id))
            .count()
    };
    let mut rest: Vec<u32> = available.difference(&taken).copied().collect();
    rest.sort_by_key(siblings);
    let missing = count - taken.len();
    taken.extend(rest.into_iter().take(missing));
    Some(taken)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing;

    /// Two sockets of two cores of two threads each, numbered as Linux does: 0 and 4 are one core.
    fn machine() -> Vec<Processor> {
        (0..8).map(|id| Processor { id, core: id % 2, socket: id % 4 / 2 }).collect()
    }

    #[test]
    fn whole_sockets_come_first_then_whole_cores_then_the_rest() {
        for (available, count, expected) in [
            ("0-7", 1, "0"),
            ("0-7", 2, "0,4"),
            ("0-7", 3, "0-1,4"),
            ("0-7", 4, "0-1,4-5"),
            ("0-7", 5, "0-2,4-5"),
            // A core of the first socket is in use: the second stays whole.
            ("1-3,5-7", 2, "1,5"),
            ("1-3,5-7", 4, "2-3,6-7"),
            // The sibling of CPU 4 is already taken.
            ("1-7", 1, "4"),
            ("1-7", 3, "1,4-5"),
            ("0,1", 2, "0-1"),
        ] {
            let available: CpuSet = available.parse().expect("a set");
            let taken = take_by_topology(&machine(), &available.0, count).map(|taken| CpuSet(taken).to_string());
            assert_eq!(taken.as_deref(), Some(expected), "{count} of {available}");
        }
        assert_eq!(take_by_topology(&machine(), &BTreeSet::from([1]), 2), None);
    }

    fn container(name: &str, cpu: &str) -> Value {
        let amounts = json!({"cpu": cpu, "memory": "1Mi"});
        json!({"name": name, "resources": {"requests": amounts, "limits": amounts}})
    }

    fn pod(uid: &str, init: Value, main: Value) -> Pod {
        testing::pod(json!({"metadata": {"uid": uid}, "spec": {"initContainers": init, "containers": main}}))
    }

    #[test]
    fn guaranteed_pods_with_integer_requests_get_exclusive_cpus() {
        let mut pool = Pool::new(machine(), &CpuSet::default(), 1, Vec::new());
        assert_eq!(pool.reserved, BTreeSet::from([0]));
        let cpuset = |pool: &Pool, pod: &str, name: &str| pool.cpuset(pod, name).to_string();
        let one = pod("1", json!([container("init", "3")]), json!([container("a", "2"), container("b", "500m")]));
        pool.allocate(&one).expect("enough CPUs");
        pool.allocate(&one).expect("it has them");
        assert_eq!(
            [cpuset(&pool, "1", "init"), cpuset(&pool, "1", "a"), cpuset(&pool, "1", "b")],
            ["1,4-5", "1,5", "0,2-3,6-7"]
        );
        let mut burstable = container("a", "2");
        burstable["resources"]["limits"]["memory"] = "2Mi".into();
        pool.allocate(&pod("2", json!([]), json!([burstable]))).expect("it shares");
        assert_eq!(cpuset(&pool, "2", "a"), "0,2-3,6-7");
        let mut whole = pod("2", json!([]), json!([container("a", "2")]));
        let amounts = json!({"cpu": "2", "memory": "1Mi"});
        let of_pod = serde_json::from_value(json!({"requests": amounts, "limits": amounts})).expect("resources");
        whole.spec.as_mut().expect("a spec").resources = Some(of_pod);
        pool.allocate(&whole).expect("it shares");
        assert_eq!(cpuset(&pool, "2", "a"), "0,2-3,6-7");
        let greedy = pod("3", json!([]), json!([container("a", "4"), container("b", "1")]));
        assert_eq!(pool.allocate(&greedy), Err(Shortage { requested: 1, available: 0 }));
        assert_eq!(pool.shared().to_string(), "0,2-3,6-7", "all or nothing");
        pool.assignments.retain(|claim| claim.pod != "1");
        assert_eq!(pool.shared().to_string(), "0-7");
    }

    #[test]
    fn explicitly_reserved_cpus_are_limited_to_existing_ones() {
        let pool = Pool::new(machine(), &"2-3,99".parse().expect("a set"), 0, Vec::new());
        assert_eq!(pool.reserved, BTreeSet::from([2, 3]));
    }

    #[test]
    fn checkpointed_assignments_are_restored_if_still_valid() {
        let claim = |pod: &str, container: &str, cpus: &str| Assignment {
            pod: pod.to_owned(),
            container: container.to_owned(),
            cpus: cpus.parse().expect("a set"),
        };
        let claims = vec![
            claim("kept", "a", "1,5"),
            claim("reserved", "a", "0,4"),
            claim("reserved", "b", "2"),
            claim("gone", "a", "7-8"),
        ];
        let mut pool = Pool::new(machine(), &"0".parse().expect("a set"), 0, claims);
        assert_eq!(pool.assignments, [claim("kept", "a", "1,5")]);
        pool.allocate(&pod("gone", json!([]), json!([container("a", "2")]))).expect("there are others");
        assert_eq!(pool.cpuset("gone", "a").to_string(), "2,6");
    }
}
