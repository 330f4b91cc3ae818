//! Reduces a report to its root causes. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use corten_admin_api::alerts::Alert;
use corten_base::Timestamp;
use corten_why::{Cause, Finding, Item, Ref, Report, Severity, Source};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Scope;
use crate::message::{one_line, place};

const MAX_EVIDENCE_BYTES: usize = 2000;
const MAX_NAME_BYTES: usize = 320;
/// How much of the time before a finding was first seen may count. It is always seen twice before it is sent.
const MAX_BACKDATING_SECONDS: u64 = 45;
/// The problems that many nodes report when one thing is wrong.
const SHARED_PROBLEMS: [&str; 7] = [
    "PeerUnreachable",
    "PeerUnreachableOverIPv6",
    "OverlayUnencrypted",
    "OptionsDiffer",
    "OptionsNotApplied",
    "ApiPortsDiffer",
    "SnapshotFailed",
];

/// How a problem relates to the failure of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Relation {
    /// The machine is down.
    Down,
    /// It is up, but fails in part.
    Degraded,
    /// It can follow from a failure at any time, as a replacement that finds no node does.
    Follows,
    /// It follows from a failure if it begins with it, as the crash of a client of a lost database does.
    FollowsAtOnce,
    /// It has a cause of its own.
    #[serde(other)]
    Independent,
}

/// A root cause.
pub(crate) struct Observation {
    pub(crate) alert: Alert,
    pub(crate) relation: Relation,
    /// When what fails was created. If it never worked, no machine is to blame.
    pub(crate) created: Option<Timestamp>,
}

/// The content of a report.
#[derive(Default)]
pub(crate) struct Observations {
    pub(crate) causes: Vec<Observation>,
    /// By the ID of an alert, which may be of another scope, the objects that suffer from it.
    pub(crate) affected: BTreeMap<String, BTreeSet<String>>,
    /// The objects whose errors have their cause in another.
    pub(crate) dependents: BTreeSet<String>,
}

pub(crate) fn observe(scope: &Scope, report: &Report, includes_logs: bool, now: Timestamp) -> Observations {
    let all = report.items.iter().flat_map(|item| item.findings.iter().map(move |finding| (item, finding)));
    let mut all: Vec<(&Item, &Finding)> = all.filter(|(_, finding)| !is_replaced(finding)).collect();
    all.sort_by_key(|(_, finding)| (!is_owned(finding), finding.severity));
    let mut workloads: HashMap<&str, &Ref> = HashMap::new();
    let mut ids = BTreeSet::new();
    let mut observations = Observations::default();
    for (item, finding) in all {
        let is_own = belongs_to(scope, &finding.object);
        let is_delegated = !is_own && (*scope == Scope::Global || is_unhealthy_itself(finding));
        let subject = match (finding.object.kind.as_str(), &finding.origin.owner) {
            _ if !is_own && !is_delegated => &item.object,
            // Pods come and go, so their alert belongs to their workload.
            ("Pod" | "ReplicaSet" | "Job", Some(owner)) => *workloads.entry(owner).or_insert(&item.object),
            _ => &finding.object,
        };
        let (family, relation) = classify(finding);
        let reason = finding.origin.reason.as_str();
        let key =
            if SHARED_PROBLEMS.contains(&reason) { reason.to_owned() } else { format!("{} {family}", name(subject)) };
        let id = crate::id::short_hash(&key);
        let is_first = !is_delegated && ids.insert(id.clone());
        if item.object != *subject && item.object != Ref::cluster() || !is_first && key == reason {
            observations.affected.entry(id.clone()).or_default().insert(name(&item.object));
        }
        if finding.severity == Severity::Error && (is_delegated || item.object != *subject) {
            observations.dependents.insert(item.object.to_string());
        }
        if is_first {
            let created = if relation == Relation::Follows { item.created } else { finding.origin.created };
            let alert = Alert { id, ..alert(subject, finding, includes_logs, now) };
            observations.causes.push(Observation { alert, relation, created });
        }
    }
    observations
}

/// Describes a scope whose health is unknown.
pub(crate) fn unknown(scope: &Scope, errors: &[String], now: Timestamp) -> Observation {
    let namespace = if let Scope::Namespace(name) = scope { name.clone() } else { String::new() };
    let alert = Alert {
        id: crate::id::short_hash(&format!("{scope:?} unknown")),
        cause: format!("{:?}", Cause::HealthUnknown),
        severity: "warning".to_owned(),
        object: Ref::cluster().to_string(),
        namespace,
        summary: "Some objects cannot be examined, so their problems are not reported.".to_owned(),
        evidence: errors.iter().take(3).map(|error| one_line(error, 400)).collect(),
        next_step: "See what `corten why` lists as incomplete.".to_owned(),
        since: now,
        ..Alert::default()
    };
    Observation { alert, relation: Relation::Independent, created: None }
}

fn name(object: &Ref) -> String {
    one_line(&place(&object.to_string(), object.namespace.as_deref().unwrap_or_default()), MAX_NAME_BYTES)
}

/// A failed pod that its workload has replaced needs no action.
fn is_replaced(finding: &Finding) -> bool {
    finding.severity == Severity::Warning && matches!(finding.cause, Cause::Evicted | Cause::PodFailed)
}

/// Whether the path leads from an owner to its dependents.
fn is_owned(finding: &Finding) -> bool {
    !finding.path.iter().any(|step| ["Service", "HorizontalPodAutoscaler"].contains(&step.kind.as_str()))
}

/// Whether the diagnosis of the finding's own scope has it too. A cordoned node is a problem only for a pod that waits.
fn is_unhealthy_itself(finding: &Finding) -> bool {
    ["Node", "Pod"].contains(&finding.object.kind.as_str()) && finding.cause != Cause::NodeCordoned
}

/// A diagnosis may follow a cause into another scope.
fn belongs_to(scope: &Scope, object: &Ref) -> bool {
    match (scope, &object.namespace) {
        (Scope::Machines, _) => true,
        (Scope::Global, namespace) => namespace.is_none() && (object.kind != "Node" || object.api_version != "v1"),
        (Scope::Namespace(name), Some(namespace)) => name == namespace,
        (Scope::Namespace(_), None) => object.kind == "Namespace",
    }
}

/// Returns a name for the causes among which one problem alternates, and their relation to machines.
fn classify(finding: &Finding) -> (String, Relation) {
    use Cause as C;
    use Relation::{Degraded, Down, Follows, FollowsAtOnce, Independent};

    let code = format!("{:?}", finding.cause);
    let own = format!("{code} {}", finding.origin.reason);
    let (family, relation) = match finding.cause {
        C::NodeNotReady if finding.object.kind == "Node" => ("down", Down),
        C::ServerUnavailable | C::DiskFull | C::NodePressure => ("degraded", Degraded),
        C::InsufficientResources
        | C::UntoleratedTaint
        | C::PodAffinityUnsatisfied
        | C::HostPortConflict
        | C::NodeCordoned
        | C::Unschedulable => ("scheduling", Follows),
        // A node that is down still has its labels.
        C::NodeSelectorMismatch => ("scheduling", Independent),
        C::CrashLoop
        | C::ContainerFailed
        | C::InitContainerFailed
        | C::ReadinessProbeFailed
        | C::LivenessProbeFailed
        | C::StartupProbeFailed
        | C::ConnectionFailed
        | C::JobFailed => ("containers", FollowsAtOnce),
        C::OOMKilled | C::ContainerExits | C::PostStartHookFailed => ("containers", Independent),
        C::ImageLost => ("image", Follows),
        C::ImageNotFound | C::ImagePullDenied | C::RegistryUnreachable | C::ImagePullFailed => ("image", Independent),
        C::Evicted | C::PodFailed | C::DeletionStuck | C::NotProgressing | C::RolloutStuck | C::MetricsUnavailable => {
            (&*own, Follows)
        }
        C::NoEndpoints | C::RequestsFailing | C::ConditionFailed | C::WarningEvent | C::WebhookUnavailable => {
            (&*own, FollowsAtOnce)
        }
        C::HostProblem if finding.origin.reason == "PeerUnreachable" => (&*own, FollowsAtOnce),
        C::ClockSkew => (&*code, Independent),
        _ => (&*own, Independent),
    };
    (family.to_owned(), relation)
}

fn alert(subject: &Ref, finding: &Finding, includes_logs: bool, now: Timestamp) -> Alert {
    let allowed = finding.evidence.iter().filter(|evidence| includes_logs || evidence.source != Source::Log);
    let lines = allowed.flat_map(|evidence| {
        let source = format!("{:?}", evidence.source).to_lowercase();
        evidence.text.lines().map(move |line| one_line(&format!("{source}: {line}"), 700))
    });
    let mut bytes = 0;
    let evidence = lines.take_while(|line| {
        bytes += line.len();
        bytes <= MAX_EVIDENCE_BYTES
    });
    Alert {
        cause: format!("{:?}", finding.cause),
        severity: format!("{:?}", finding.severity).to_lowercase(),
        object: one_line(&subject.to_string(), MAX_NAME_BYTES),
        namespace: subject.namespace.clone().unwrap_or_default(),
        summary: one_line(&finding.summary, 400),
        evidence: evidence.collect(),
        next_step: one_line(&finding.next_step, 1000),
        since: now - Duration::from_secs(finding.origin.lasted_seconds.min(MAX_BACKDATING_SECONDS)),
        ..Alert::default()
    }
}
