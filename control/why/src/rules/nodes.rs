//! Nodes that are down, short of a resource, or report a problem of their host.

use corten_admin_api::problem::{self, Problem};
use corten_api::well_known::SERVER_LABEL;

use super::finding::Diagnosis;
use super::text::{self, word};
use super::{Context, NODE, STUCK_SECONDS, cluster};
use crate::facts::ServerFault;
use crate::messages::nodes::lists_peer;
use crate::object::{Condition, Object};
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};

const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
const HEARTBEAT_SECONDS: u64 = 10;
const MAX_CLOCK_OFFSET_SECONDS: i64 = 30;
const DISK_FILLING: &str = "DiskFilling";
pub(super) const FREE_SPACE: &str = "Enlarge the file system of its data directory, or delete what is not needed, but \
    never files of the store. `corten image ls` and `corten registry ls` show what images take.";

/// The condition, the resource and the next step.
const PRESSURES: [(&str, &str, &str); 3] = [
    (
        "MemoryPressure",
        "memory",
        "Find the largest pods with `kubectl top pods -A --sort-by=memory`, and limit or move them.",
    ),
    ("DiskPressure", "disk space", FREE_SPACE),
    ("PIDPressure", "process IDs", "Find the pod that leaks processes, or raise kernel.pid_max."),
];

pub(super) fn is_ready(node: &Object) -> bool {
    node.has_condition("Ready")
}

pub(super) fn examine(cx: &Context<'_>, node: &Object) -> Diagnosis {
    let filling = if node.has_condition(DISK_FILLING) { node.condition(DISK_FILLING) } else { &Condition::default() };
    let as_server = cx.facts().and_then(|facts| cluster::server(facts, facts.server(&node.name)?));
    if let Some(full) = as_server.as_ref().filter(|finding| finding.cause == Cause::DiskFull) {
        return full.clone().with_condition(filling).into();
    }
    if is_down(cx, node) {
        let is_new = cx.since(node.created) < STUCK_SECONDS && node.condition("Ready").status != "Unknown";
        return if is_new { Diagnosis::progressing() } else { down(cx, node).into() };
    }
    let mut diagnosis = Diagnosis::default();
    for (condition, resource, step) in PRESSURES.into_iter().filter(|(condition, ..)| node.has_condition(condition)) {
        let summary = format!("Node {:?} is short of {resource}, so it evicts and refuses pods.", node.name);
        let finding = Finding::new(Cause::NodePressure, node, summary).with_condition(node.condition(condition));
        diagnosis.add(finding.with_condition(filling).next(step));
    }
    if node.has_condition(DISK_FILLING) && !node.has_condition("DiskPressure") {
        let summary = format!("The disk of node {:?} is filling up. When it is full, pods are evicted.", node.name);
        diagnosis
            .add(Finding::new(Cause::DiskFilling, node, summary).warning().with_condition(filling).next(FREE_SPACE));
    }
    let others = as_server.into_iter().chain(host_problems(cx, node)).chain(clock(cx, node));
    others.chain(other_conditions(node)).for_each(|finding| diagnosis.add(finding));
    diagnosis
}

/// The Ready condition is the last to tell.
fn is_down(cx: &Context<'_>, node: &Object) -> bool {
    let fault = cx.facts().and_then(|facts| facts.server(&node.name)?.fault.as_ref());
    !is_ready(node)
        || node.as_node().spec.taints.or_empty().iter().any(|taint| taint.key == UNREACHABLE_TAINT)
        || matches!(fault, Some(ServerFault::Unreachable(_))) && silence(cx, node) >= 3 * HEARTBEAT_SECONDS
}

fn silence(cx: &Context<'_>, node: &Object) -> u64 {
    cx.facts().and_then(|facts| facts.silences.get(&node.name).copied()).unwrap_or(0)
}

fn down(cx: &Context<'_>, node: &Object) -> Finding {
    let ready = node.condition("Ready");
    let (problem, step) = match ready.status.as_str() {
        "False" => ("is not ready", "Run `corten doctor` on it."),
        _ => (
            "does not report its status",
            "Check that the machine is up and reaches a server, and run `corten status` on it.",
        ),
    };
    let mut finding = Finding::new(Cause::NodeNotReady, node, format!("Node {:?} {problem}.", node.name)).next(step);
    finding.origin.lasted_seconds = silence(cx, node).saturating_sub(HEARTBEAT_SECONDS);
    finding = if is_ready(node) {
        finding.with(Source::Probe, "it does not respond, and has missed its heartbeat")
    } else {
        let age = text::duration(cx.since(ready.last_transition_time.or(node.created)));
        finding.with_condition(ready).with(Source::Status, format!("not ready for {age}"))
    };
    let is_member = match cx.facts() {
        Some(facts) if facts.server(&node.name).is_some() => {
            finding = finding.with(Source::Status, format!("servers: {}", facts.redundancy()));
            !facts.has_external_etcd
        }
        Some(_) => false,
        None => node.labels.contains_key(SERVER_LABEL),
    };
    finding.next(removal(&node.name, is_member))
}

/// Deleting only the Node of a member would leave its vote.
pub(super) fn removal(node: &str, is_member: bool) -> String {
    let command = if is_member { "corten member remove" } else { "kubectl delete node" };
    format!("If it is gone for good, and its local volumes with it: `{command} {}`.", word(node))
}

fn host_problems(cx: &Context<'_>, node: &Object) -> Vec<Finding> {
    if !node.has_condition(problem::CONDITION) {
        return Vec::new();
    }
    let condition = node.condition(problem::CONDITION);
    let message = condition.message.as_str();
    // An earlier release writes only the condition.
    let listed = node.as_node().problems.clone().filter(|listed| Problem::condition_message(listed) == message);
    let unlisted = Problem::new(problem::Severity::Error, condition.reason.as_str(), message, "run `corten doctor`");
    let problems = listed.unwrap_or(vec![unlisted]);
    let is_explained = |problem: &Problem| match problem.reason.as_str() {
        problem::NO_QUORUM | problem::DISK_FULL => cx.facts().is_some_and(|facts| facts.server(&node.name).is_some()),
        "PeerUnreachable" => {
            let is_named = |peer: &&Object| lists_peer(&problem.message, &peer.name);
            let peers: Vec<&Object> = cx.list(NODE, "").unwrap_or_default().into_iter().filter(is_named).collect();
            !peers.is_empty() && peers.iter().all(|peer| is_down(cx, peer))
        }
        _ => false,
    };
    let finding = |problem: &Problem| {
        let cause = match problem.reason.as_str() {
            problem::SNAPSHOT_FAILED => Cause::SnapshotFailed,
            problem::CERTIFICATE_EXPIRING => Cause::CertificateExpiring,
            "ClockSkew" => Cause::ClockSkew,
            "VersionSkew" => Cause::VersionSkew,
            _ => Cause::HostProblem,
        };
        let mut finding = Finding::new(cause, node, format!("Node {:?} reports {}.", node.name, word(&problem.reason)))
            .with(Source::Status, &problem.message)
            .next(format!("On that machine, {}.", problem.remedy));
        finding.origin.reason = word(&problem.reason).to_owned();
        if problem.breaks_pods() { finding } else { finding.warning() }
    };
    problems.iter().filter(|problem| !is_explained(problem)).map(finding).collect()
}

fn clock(cx: &Context<'_>, node: &Object) -> Option<Finding> {
    let offset = cx.facts()?.clock_offsets.get(&node.name).filter(|offset| offset.abs() > MAX_CLOCK_OFFSET_SECONDS)?;
    let direction = if *offset < 0 { "behind" } else { "ahead" };
    let finding =
        Finding::new(Cause::ClockSkew, node, format!("The clock of node {:?} differs from the others.", node.name))
            .warning()
            .with(Source::Status, format!("its heartbeats are dated {} {direction}", text::duration(offset.abs())));
    Some(finding.next("Turn on time synchronization on all machines, for example with `timedatectl set-ntp true`."))
}

/// By convention, a node's conditions name problems, as those of node-problem-detector do. Some name a good state.
fn other_conditions(node: &Object) -> impl Iterator<Item = Finding> {
    let is_bad = |condition: &&Condition| {
        let name = condition.type_.as_str();
        let has_rule =
            ["Ready", DISK_FILLING, problem::CONDITION].contains(&name) || PRESSURES.iter().any(|it| it.0 == name);
        let is_positive =
            ["Ready", "Healthy", "Available"].iter().any(|suffix| name.ends_with(suffix)) && !name.contains("Not");
        !has_rule && condition.status == if is_positive { "False" } else { "True" }
    };
    node.conditions.iter().filter(is_bad).map(|condition| {
        let name = word(&condition.type_);
        let summary = format!("Condition {name} of node {:?} is {}.", node.name, condition.status);
        let mut finding = Finding::new(Cause::ConditionFailed, node, summary).warning().with_condition(condition);
        finding.origin.reason = name.to_owned();
        finding.next(format!("See `kubectl describe node {}`.", word(&node.name)))
    })
}
