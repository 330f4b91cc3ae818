//! The scheduler's view of a pod.

use std::collections::VecDeque;
use std::sync::Arc;

use corten_api::api::core::v1::{self as core, Pod};
use corten_base::Timestamp;
use corten_client::Key;
use kube::ResourceExt;

use super::requests::pod_requests;
use super::{Labels, NodeTerm, RequiredNodeAffinity, Resources, Selector, Term, Tolerations, hashed};

/// A pending or assigned pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PodInfo {
    pub(crate) key: Key,
    pub(crate) uid: String,
    pub(crate) namespace: u64,
    pub(crate) labels: Labels,
    pub(crate) priority: i32,
    /// The start time, or the creation time if the pod has not started. It ranks preemption victims.
    pub(crate) start: Timestamp,
    /// The assigned node; empty while the pod is pending.
    pub(crate) node: String,
    /// `status.nominatedNodeName`.
    pub(crate) nominated: String,
    pub(crate) requests: Resources,
    pub(crate) non_zero_cpu: i64,
    pub(crate) non_zero_memory: i64,
    pub(crate) ports: Vec<HostPort>,
    pub(crate) claims: Vec<ClaimName>,
    /// Inter-pod affinity terms, which also constrain other pods. Most pods have none.
    pub(crate) terms: Option<Arc<Terms>>,
    pub(crate) deleting: bool,
    /// Whether the pod is a preemption victim.
    pub(crate) preempted: bool,
    /// Scheduling constraints; `None` once the pod has a node.
    pub(crate) spec: Option<Arc<SchedulingSpec>>,
}

/// A host port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostPort {
    pub(crate) protocol: String,
    pub(crate) address: String,
    pub(crate) port: i32,
}

/// A persistent volume claim that a pod uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClaimName {
    pub(crate) name: String,
    /// Whether this is a generic ephemeral volume, whose claim the pod must own.
    pub(crate) ephemeral: bool,
}

/// Inter-pod affinity and anti-affinity terms.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Terms {
    pub(crate) affinity: Vec<Term>,
    pub(crate) anti_affinity: Vec<Term>,
    /// Preferred terms with their weights: positive for affinity, negative for anti-affinity.
    pub(crate) preferred: Vec<(i64, Term)>,
}

/// The parts of a pod's spec that are needed only while it is pending.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SchedulingSpec {
    pub(crate) scheduler: String,
    pub(crate) gated: bool,
    pub(crate) never_preempts: bool,
    pub(crate) required_affinity: RequiredNodeAffinity,
    pub(crate) preferred_nodes: Vec<(i64, NodeTerm)>,
    pub(crate) tolerations: Tolerations,
    pub(crate) spread: Vec<SpreadConstraint>,
    /// Hashes of the names of its images.
    pub(crate) images: Vec<u64>,
    /// Kind and name of the controller.
    pub(crate) controller: Option<(String, String)>,
    /// Names of the requested resources other than CPU, memory and ephemeral storage.
    pub(crate) resource_names: Vec<(u64, String)>,
    pub(crate) has_resource_claims: bool,
}

/// A topology spread constraint.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SpreadConstraint {
    pub(crate) topology: u64,
    pub(crate) max_skew: i64,
    pub(crate) min_domains: usize,
    pub(crate) when_unsatisfiable: Unsatisfiable,
    pub(crate) selector: Selector,
    /// Nodes that do not match the pod's node affinity do not count.
    pub(crate) honour_affinity: bool,
    /// Nodes whose taints the pod does not tolerate do not count.
    pub(crate) honour_taints: bool,
}

/// The action when a constraint cannot be satisfied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unsatisfiable {
    DoNotSchedule,
    ScheduleAnyway,
}

impl PodInfo {
    pub(crate) fn from_api(pod: &Pod) -> Self {
        let Some(spec) = &pod.spec else { return Self { key: Key::from_object(pod), ..Self::default() } };
        let status = pod.status.as_ref();
        let (requests, non_zero_cpu, non_zero_memory) = pod_requests(pod);
        let labels = Labels::from_api(pod.metadata.labels.as_ref());
        let node = spec.node_name.clone().unwrap_or_default();
        let start = status.and_then(|status| status.start_time.as_ref()).or(pod.metadata.creation_timestamp.as_ref());
        let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
        let preempted = conditions.any(|condition| {
            condition.type_ == "DisruptionTarget"
                && condition.status == "True"
                && condition.reason.as_deref() == Some("PreemptionByScheduler")
        });
        Self {
            key: Key::from_object(pod),
            uid: pod.uid().unwrap_or_default(),
            namespace: hashed(pod.metadata.namespace.as_deref().unwrap_or_default()),
            priority: spec.priority.unwrap_or(0),
            start: start.map_or(Timestamp::UNIX_EPOCH, |time| time.0),
            nominated: status.and_then(|status| status.nominated_node_name.clone()).unwrap_or_default(),
            requests,
            non_zero_cpu,
            non_zero_memory,
            ports: ports(spec),
            claims: claims(pod, spec),
            terms: terms(pod, spec, &labels).map(Arc::new),
            deleting: pod.metadata.deletion_timestamp.is_some(),
            preempted,
            spec: node.is_empty().then(|| Arc::new(SchedulingSpec::from_api(pod, spec, &labels))),
            labels,
            node,
        }
    }

    /// Whether the scheduling inputs are equal. A status change alone does not trigger a retry.
    pub(crate) fn schedules_same_as(&self, other: &Self) -> bool {
        self.labels == other.labels
            && self.requests == other.requests
            && self.spec == other.spec
            && self.claims == other.claims
            && self.terms == other.terms
            && self.priority == other.priority
    }
}

/// Deduplicates [`SchedulingSpec`]s: pods from one template have equal specs and tend to arrive together.
#[derive(Default)]
pub(crate) struct SpecInterner(VecDeque<Arc<SchedulingSpec>>);

impl SpecInterner {
    /// Number of recent distinct specs to remember.
    const CAPACITY: usize = 16;

    /// Replaces the pod's spec with an equal recent one, if there is one.
    pub(crate) fn intern(&mut self, pod: &mut PodInfo) {
        let Some(spec) = &mut pod.spec else { return };
        if let Some(index) = self.0.iter().position(|recent| recent == spec) {
            *spec = Arc::clone(&self.0[index]);
            self.0.swap(0, index);
        } else {
            self.0.truncate(Self::CAPACITY - 1);
            self.0.push_front(Arc::clone(spec));
        }
    }
}

impl SchedulingSpec {
    fn from_api(pod: &Pod, spec: &core::PodSpec, labels: &Labels) -> Self {
        let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
        let mounted = spec.volumes.iter().flatten().filter_map(|volume| volume.image.as_ref()?.reference.as_deref());
        let controller = pod.owner_references().iter().find(|owner| owner.controller == Some(true));
        Self {
            scheduler: spec.scheduler_name.clone().unwrap_or_default(),
            gated: spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty()),
            never_preempts: spec.preemption_policy.as_deref() == Some("Never"),
            required_affinity: RequiredNodeAffinity::from_api(spec),
            preferred_nodes: affinity
                .into_iter()
                .flat_map(NodeTerm::preferred)
                .filter(|(weight, _)| *weight != 0)
                .collect(),
            tolerations: Tolerations(spec.tolerations.clone().unwrap_or_default()),
            spread: spec
                .topology_spread_constraints
                .iter()
                .flatten()
                .map(|constraint| spread(constraint, labels))
                .collect(),
            images: spec
                .init_containers
                .iter()
                .flatten()
                .chain(&spec.containers)
                .filter_map(|container| container.image.as_deref())
                .chain(mounted)
                .map(|image| hashed(&full_name(image)))
                .collect(),
            controller: controller.map(|owner| (owner.kind.clone(), owner.name.clone())),
            resource_names: resource_names(spec),
            has_resource_claims: spec.resource_claims.as_ref().is_some_and(|claims| !claims.is_empty()),
        }
    }
}

/// Returns an image name as nodes report it, with the default tag added.
fn full_name(image: &str) -> String {
    let tagged = image.rfind(':') > image.rfind('/') || image.contains('@');
    if tagged { image.to_owned() } else { format!("{image}:latest") }
}

fn resource_names(spec: &core::PodSpec) -> Vec<(u64, String)> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let of_containers = containers.filter_map(|container| container.resources.as_ref());
    let requests = of_containers.chain(&spec.resources).filter_map(|resources| resources.requests.as_ref());
    let names = requests.chain(&spec.overhead).flat_map(|requests| requests.keys());
    let mut names: Vec<(u64, String)> = names
        .filter(|name| !["cpu", "memory", "ephemeral-storage"].contains(&name.as_str()))
        .map(|name| (hashed(name), name.clone()))
        .collect();
    names.sort_unstable_by(|left, right| left.1.cmp(&right.1));
    names.dedup();
    names
}

fn spread(constraint: &core::TopologySpreadConstraint, labels: &Labels) -> SpreadConstraint {
    let same = constraint.match_label_keys.as_deref().unwrap_or_default();
    SpreadConstraint {
        topology: hashed(&constraint.topology_key),
        max_skew: i64::from(constraint.max_skew),
        min_domains: usize::try_from(constraint.min_domains.unwrap_or(1)).unwrap_or(1),
        when_unsatisfiable: match constraint.when_unsatisfiable.as_str() {
            "ScheduleAnyway" => Unsatisfiable::ScheduleAnyway,
            _ => Unsatisfiable::DoNotSchedule,
        },
        selector: Selector::from_api(constraint.label_selector.as_ref()).with_label_keys(labels, same, &[]),
        honour_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
        honour_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
    }
}

fn ports(spec: &core::PodSpec) -> Vec<HostPort> {
    // Sidecars run alongside the containers; other init containers have exited by then.
    let sidecars =
        spec.init_containers.iter().flatten().filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let ports = sidecars.chain(&spec.containers).flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            Some(HostPort {
                port: port.host_port.filter(|&number| number > 0)?,
                protocol: port.protocol.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| "TCP".to_owned()),
                address: port.host_ip.clone().filter(|ip| !ip.is_empty()).unwrap_or_else(|| "0.0.0.0".to_owned()),
            })
        })
        .collect()
}

fn claims(pod: &Pod, spec: &core::PodSpec) -> Vec<ClaimName> {
    let claim = |volume: &core::Volume| {
        if let Some(claim) = &volume.persistent_volume_claim {
            return Some(ClaimName { name: claim.claim_name.clone(), ephemeral: false });
        }
        volume.ephemeral.as_ref()?;
        Some(ClaimName { name: format!("{}-{}", pod.name_any(), volume.name), ephemeral: true })
    };
    spec.volumes.iter().flatten().filter_map(claim).collect()
}

fn terms(pod: &Pod, spec: &core::PodSpec, labels: &Labels) -> Option<Terms> {
    let affinity = spec.affinity.as_ref()?;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let convert = |term: &core::PodAffinityTerm| Term::from_api(term, namespace, labels);
    let mut terms = Terms::default();
    let mut prefer = |sign: i64, weighted: &[core::WeightedPodAffinityTerm]| {
        let signed = weighted.iter().map(|term| (sign * i64::from(term.weight), convert(&term.pod_affinity_term)));
        terms.preferred.extend(signed);
    };
    if let Some(near) = &affinity.pod_affinity {
        let required = near.required_during_scheduling_ignored_during_execution.iter().flatten();
        terms.affinity = required.map(convert).collect();
        prefer(1, near.preferred_during_scheduling_ignored_during_execution.as_deref().unwrap_or_default());
    }
    if let Some(apart) = &affinity.pod_anti_affinity {
        let required = apart.required_during_scheduling_ignored_during_execution.iter().flatten();
        terms.anti_affinity = required.map(convert).collect();
        prefer(-1, apart.preferred_during_scheduling_ignored_during_execution.as_deref().unwrap_or_default());
    }
    terms.preferred.retain(|(weight, _)| *weight != 0);
    (terms != Terms::default()).then_some(terms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_of_one_template_share_their_spec() {
        let mut interner = SpecInterner::default();
        let mut intern = |image: u64| {
            let spec = SchedulingSpec { images: vec![image], ..SchedulingSpec::default() };
            let mut pod = PodInfo { spec: Some(Arc::new(spec)), ..PodInfo::default() };
            interner.intern(&mut pod);
            pod.spec.expect("a pending pod")
        };
        let first = intern(0);
        assert!(!Arc::ptr_eq(&first, &intern(1)));
        assert!(Arc::ptr_eq(&first, &intern(0)), "alternating templates are both remembered");
        (2..=17).for_each(|image| drop(intern(image)));
        let again = intern(0);
        assert!(!Arc::ptr_eq(&first, &again) && first == again, "evicted beyond the capacity");
    }
}
