//! Pods without a node.

use corten_api::api::core::v1::{Container, PodSpec, ResourceRequirements, Taint};
use corten_api::placement::{matches_node, tolerates};
use corten_api::quantity::Quantity;

use super::finding::Diagnosis;
use super::text::{self, kubectl, word};
use super::{Context, NODE, SETTLE_SECONDS, STUCK_SECONDS, VOLUME, pods, storage};
use crate::messages::Code;
use crate::messages::control_plane::{self as messages, Filter};
use crate::object::Object;
use crate::optional::{OrEmpty, quantity};
use crate::report::{Cause, Detail, Finding, Source};
use crate::snapshot::selector;

pub(super) fn examine<'a>(cx: &Context<'a>, pod: &'a Object) -> Diagnosis {
    let gates = pod.as_pod().spec.scheduling_gates.or_empty();
    if !gates.is_empty() {
        return if cx.since(pod.created) < SETTLE_SECONDS { Diagnosis::progressing() } else { gated(pod).into() };
    }
    let claims = pods::claims(cx, pod);
    if claims.has_findings() {
        return claims;
    }
    let condition = pod.condition("PodScheduled");
    if condition.status != "False" || condition.reason == "SchedulingGated" {
        return unprocessed(cx, pod).map_or_else(Diagnosis::progressing, Into::into);
    }
    let message = messages::filter_results(&condition.message);
    let is_preempting = pod.as_pod().status.nominated_node_name.is_some();
    let awaits_claim = claims.is_progressing && Filter::AnyClaim.is_in(message);
    if (is_preempting || awaits_claim) && cx.since(pod.created) < 2 * STUCK_SECONDS {
        return Diagnosis::progressing();
    }
    rejected(cx, pod, message).map(|finding| finding.with(Source::Scheduler, message))
}

fn gated(pod: &Object) -> Finding {
    let gates = text::list(pod.as_pod().spec.scheduling_gates.or_empty().iter().map(|gate| gate.name.as_str()));
    let patch = format!(r#"patch {} --type=merge -p '{{"spec":{{"schedulingGates":null}}}}'"#, text::name(pod));
    Finding::new(Cause::SchedulingGated, pod, "The pod is held back by scheduling gates.")
        .because(&gates)
        .warning()
        .with(Source::Spec, format!("schedulingGates: {gates}"))
        .next(format!("Check the controller that removes them, or remove them: {}.", kubectl(pod, patch)))
}

/// Examines a pod for which no scheduler has reported a result.
fn unprocessed(cx: &Context<'_>, pod: &Object) -> Option<Finding> {
    let (age, scheduler) = (cx.since(pod.created), pod.as_pod().spec.scheduler_name.or_empty());
    if age < STUCK_SECONDS {
        return None;
    }
    if let Some(finding) = unbound_claim(cx, pod) {
        return Some(finding);
    }
    let step = match scheduler {
        "default-scheduler" => "Check the scheduler with `corten status` on a server.".to_owned(),
        _ => text::edit(pod, "Start that scheduler, or remove schedulerName"),
    };
    let finding =
        Finding::new(Cause::SchedulerMissing, pod, format!("Scheduler {scheduler:?} has not processed the pod."));
    Some(finding.with(Source::Status, format!("no scheduling result after {}", text::duration(age))).next(step))
}

/// The scheduler names the first filter that each node failed. The nodes that failed last came closest to fitting.
fn rejected<'a>(cx: &Context<'a>, pod: &'a Object, message: &str) -> Diagnosis {
    let has = |filter: Filter| filter.is_in(message);
    let finding =
        |cause: Cause, summary: &str, change: &str| Finding::new(cause, pod, summary).next(text::edit(pod, change));
    let unsatisfied = |rule: &str| {
        let change = "Add nodes, run fewer replicas, or make the rule a preference";
        finding(Cause::PodAffinityUnsatisfied, &format!("No node satisfies the {rule}."), change)
    };
    if messages::lacks_topology_label(message) {
        let rules = pod.as_pod().spec.topology_spread_constraints.or_empty();
        let keys = text::list(rules.iter().map(|rule| &rule.topology_key));
        let summary = "The nodes lack a label that the topology spread constraints need.";
        finding(Cause::PodAffinityUnsatisfied, summary, "Label the nodes, or correct topologyKey").because(&keys).into()
    } else if has(Filter::PodAntiAffinity) {
        unsatisfied("pod anti-affinity").with_detail(Detail::NeedsRoom).into()
    } else if has(Filter::PodAffinity) {
        unsatisfied("pod affinity").into()
    } else if has(Filter::TopologySpread) {
        unsatisfied("topology spread constraints").into()
    } else if has(Filter::Resources) {
        insufficient(cx, pod, message).into()
    } else if has(Filter::HostPorts) {
        let ports = pod.as_pod().spec.containers.iter().flat_map(|container| container.ports.or_empty());
        let ports = text::list(ports.filter_map(|port| port.host_port).map(|port| port.to_string()));
        let summary = format!("Host port {ports} is in use on every suitable node.");
        finding(Cause::HostPortConflict, &summary, "Use a Service instead of hostPort, or one replica per node").into()
    } else if has(Filter::StorageCapacity) {
        Finding::new(Cause::Unschedulable, pod, "No node has enough free storage for the pod's new volumes.")
            .next("Free disk space, add a node, or recreate the claim with a smaller size.")
            .next("A volume of the class local-volume takes twice its size, unless its class sets reservePercent.")
            .into()
    } else if let Some(remedy) = messages::volume_remedy(message) {
        let finding = Finding::new(Cause::Unschedulable, pod, "No node can create the pod's new volumes.");
        finding.next(format!("Prepare a node: {remedy}.")).into()
    } else if !has(Filter::AnyVolume) && (has(Filter::NodeAffinity) || has(Filter::Taints)) {
        placement(cx, pod, message)
    } else if let Some(finding) = has(Filter::UnboundClaim).then(|| unbound_claim(cx, pod)).flatten() {
        finding.into()
    } else if let Some(finding) = has(Filter::VolumeAffinity).then(|| stranded(cx, pod)).flatten() {
        finding.into()
    } else {
        let command = format!("corten explain-scheduling -n {} {}", word(&pod.namespace), word(&pod.name));
        let finding = Finding::new(Cause::Unschedulable, pod, "No node can run the pod.");
        finding.next(format!("See the result for each node with `{command}` on a server.")).into()
    }
}

fn unbound_claim(cx: &Context<'_>, pod: &Object) -> Option<Finding> {
    let claim = cx.claims_of(pod).find(|claim| claim.phase() == "Pending")?;
    Some(Finding { path: vec![claim.reference()], ..storage::unprovisioned(cx, claim) })
}

/// Reports the nodes to which a pod's volumes are tied.
fn stranded(cx: &Context<'_>, pod: &Object) -> Option<Finding> {
    let ties = text::list(cx.claims_of(pod).filter_map(|claim| {
        let volume = cx.optionally(|| cx.get(VOLUME, "", claim.as_claim().spec.volume_name.or_empty())).found()?;
        let term = volume.as_volume().spec.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms.first()?;
        let nodes = term.match_expressions.or_empty().first()?.values.as_ref()?;
        Some(format!("claim {} is tied to {}", claim.name, text::json(nodes)))
    }));
    (!ties.is_empty()).then(|| {
        Finding::new(Cause::Unschedulable, pod, "No node that can run the pod has its volumes.")
            .with(Source::Spec, ties)
            .next("Make that node available to the pod. If it is lost, restore its volumes from a backup on another.")
    })
}

fn insufficient(cx: &Context<'_>, pod: &Object, message: &str) -> Finding {
    let names = messages::insufficient_resources(message);
    if names.is_empty() {
        return Finding::new(Cause::InsufficientResources, pod, "Every suitable node has its maximum number of pods.")
            .next("Add a node with `corten join`, or remove pods.");
    }
    let summary = format!("No node has enough free {}.", names.join(" and "));
    let mut finding = Finding::new(Cause::InsufficientResources, pod, summary);
    let nodes = cx.list(NODE, "").unwrap_or_default();
    let spec = &pod.as_pod().spec;
    let mut is_too_large = false;
    for name in names {
        let request = |resources: &Option<ResourceRequirements>| quantity(&resources.or_empty().requests, name);
        let of_container = |container: &Container| request(&container.resources);
        let main: Quantity = spec.containers.iter().map(of_container).sum();
        let init = spec.init_containers.iter().flatten().map(of_container);
        let requested = init.fold(main.max(request(&spec.resources)), Ord::max);
        finding = finding.with(Source::Spec, format!("the pod requests {name}: {requested}"));
        if let Some(largest) = nodes.iter().map(|node| quantity(&node.as_node().status.allocatable, name)).max() {
            is_too_large |= requested > largest;
            finding = finding.with(Source::Status, format!("the largest node has {name}: {largest} in total"));
        }
    }
    if is_too_large {
        return finding.next(text::edit(pod, "It would not fit on an empty node. Lower resources.requests"));
    }
    finding
        .next(text::edit(pod, "Lower resources.requests"))
        .next("Or free capacity, or add a node with `corten join`.")
}

/// Tells a selector that matches no node from one whose nodes are all tainted, cordoned or down.
fn placement<'a>(cx: &Context<'a>, pod: &'a Object, message: &str) -> Diagnosis {
    let spec = &pod.as_pod().spec;
    let Some(nodes) = cx.list(NODE, "") else {
        return if Filter::NodeAffinity.is_in(message) { mismatch(pod) } else { tainted(pod, None) }.into();
    };
    let selected: Vec<&Object> =
        nodes.into_iter().filter(|node| matches_node(spec, &node.name, Some(&node.labels))).collect();
    if selected.is_empty() {
        return mismatch(pod).into();
    }
    // A node that only needs to recover or be uncordoned is more likely meant for the pod than a reserved one.
    let is_reserved = |taint: &&Taint| !taint.key.starts_with("node.kubernetes.io/");
    let blocked = selected.into_iter().map(|node| (node, untolerated(spec, node)));
    let (reserved, others): (Vec<_>, Vec<_>) = blocked.partition(|(_, taints)| taints.iter().any(is_reserved));
    let mut diagnosis = Diagnosis::default();
    for (node, _) in others {
        let mut own = cx.examine(node);
        own.findings.retain(|it| matches!(it.cause, Cause::NodeNotReady | Cause::NodePressure | Cause::DiskFull));
        diagnosis.merge(own);
        if node.as_node().spec.unschedulable == Some(true) {
            let mut finding = Finding::new(Cause::NodeCordoned, node, format!("Node {:?} is cordoned.", node.name));
            finding.path.push(node.reference());
            diagnosis.add(finding.next(format!("Allow new pods on it: `kubectl uncordon {}`.", word(&node.name))));
        }
    }
    if diagnosis.has_findings() {
        return diagnosis;
    }
    match reserved.iter().find_map(|(node, taints)| Some((*node, taints.iter().copied().find(is_reserved)?))) {
        Some(taint) => tainted(pod, Some(taint)).into(),
        // The nodes have changed since the scheduler's attempt, or are still starting.
        None if cx.since(pod.created) < 2 * STUCK_SECONDS => Diagnosis::progressing(),
        None => tainted(pod, None).into(),
    }
}

fn untolerated<'a>(spec: &PodSpec, node: &'a Object) -> Vec<&'a Taint> {
    let taints = node.as_node().spec.taints.or_empty().iter();
    let tolerations = spec.tolerations.as_deref().unwrap_or_default();
    taints.filter(|taint| taint.effect != "PreferNoSchedule" && !tolerates(tolerations, taint)).collect()
}

fn mismatch(pod: &Object) -> Finding {
    let spec = &pod.as_pod().spec;
    let labels = selector(spec.node_selector.or_empty());
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let Some(affinity) = affinity.and_then(|its| its.required_during_scheduling_ignored_during_execution.as_ref())
    else {
        return Finding::new(Cause::NodeSelectorMismatch, pod, format!("No node has the labels {labels}."))
            .with(Source::Spec, format!("nodeSelector: {labels}"))
            .next(format!("Label a node: `kubectl label node NODE {}`.", word(&labels).replace(',', " ")))
            .next(text::edit(pod, "Or correct nodeSelector"));
    };
    let terms = affinity.node_selector_terms.iter().map(|term| {
        let requirements = term.match_expressions.or_empty().iter().chain(term.match_fields.or_empty());
        text::list(requirements.map(|requirement| {
            let values = text::list(requirement.values.or_empty());
            format!("{} {} ({values})", requirement.key, requirement.operator)
        }))
    });
    Finding::new(Cause::NodeSelectorMismatch, pod, "No node matches the required node affinity.")
        .with(Source::Spec, format!("nodeAffinity: {}", terms.collect::<Vec<_>>().join(" or ")))
        .with(Source::Spec, if labels.is_empty() { labels } else { format!("nodeSelector: {labels}") })
        .next("Compare it with `kubectl get nodes --show-labels`.")
        .next(text::edit(pod, "Label a node, or correct the affinity"))
}

fn tainted(pod: &Object, example: Option<(&Object, &Taint)>) -> Finding {
    let Some((node, Taint { key, value, effect, .. })) = example else {
        return Finding::new(Cause::UntoleratedTaint, pod, "The suitable nodes are tainted or cordoned.")
            .next("See their taints with `kubectl describe nodes`.")
            .next(text::edit(pod, "Remove a taint, or add a toleration"));
    };
    let taint = format!("{key}{}:{effect}", value.as_ref().map(|value| format!("={value}")).unwrap_or_default());
    Finding::new(Cause::UntoleratedTaint, pod, format!("The pod does not tolerate the taint {taint}."))
        .with(Source::Spec, format!("node {} has the taint {taint}", node.name))
        .next(text::edit(pod, "Add a toleration"))
        .next(format!("Or remove the taint: `kubectl taint node {} {}-`.", word(&node.name), word(&taint)))
}
