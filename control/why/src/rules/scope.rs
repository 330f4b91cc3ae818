//! Selects the objects to examine, and assembles the report.

use std::collections::HashMap;

use corten_api::status::Status;
use corten_client::Resource;

use super::finding::Diagnosis;
use super::node_reads::MAX_LOGS;
use super::{
    AUTOSCALER, CLAIM, CRON_JOB, Context, DAEMON_SET, DEPLOYMENT, INGRESS, JOB, NAMESPACE, NODE, POD, REPLICA_SET,
    REPLICATION_CONTROLLER, SERVICE, STATEFUL_SET, VOLUME, cluster, network_policies,
};
use crate::Subject;
use crate::log::LogTail;
use crate::object::Object;
use crate::report::{Cause, Evidence, Item, Ref, Report, Source, State};
use crate::snapshot::{Kind, Lookup, View};

const MAX_ITEMS: usize = 500;

/// The built-in kinds that are examined in a namespace, in the order of the report.
const NAMESPACED: [Kind<'_>; 12] = [
    DEPLOYMENT,
    STATEFUL_SET,
    DAEMON_SET,
    CRON_JOB,
    JOB,
    REPLICA_SET,
    REPLICATION_CONTROLLER,
    POD,
    CLAIM,
    SERVICE,
    INGRESS,
    AUTOSCALER,
];
/// The kinds that only a deep list has.
const DEEP: [Kind<'_>; 2] = [network_policies::POLICY, ("policy", "PodDisruptionBudget")];
const CLUSTER_SCOPED: [Kind<'_>; 3] = [NODE, VOLUME, ("apiregistration.k8s.io", "APIService")];
/// The groups under `k8s.io` that are defined by CustomResourceDefinitions.
const CUSTOM_GROUPS: [&str; 3] = ["gateway.networking.k8s.io", "snapshot.storage.k8s.io", "autoscaling.k8s.io"];

/// Runs the rules once. Returns `None` if the subject has not been read.
pub(crate) fn report(view: &View<'_>, subject: &Subject) -> Result<Option<Report>, Status> {
    let cx = Context::new(view, subject.is_targeted());
    let mut incomplete = Vec::new();
    let mut unknown = Vec::new();
    let mut unhealthy = |objects| {
        let (items, rest) = list(&cx, objects);
        unknown = rest;
        items
    };
    let mut items = match subject {
        Subject::All { namespace } | Subject::Deep { namespace } => unhealthy(everything(&cx, namespace.as_deref())?),
        Subject::Machines => unhealthy(cx.list(NODE, "").unwrap_or_default()),
        Subject::Global => unhealthy(global(&cx)),
        Subject::One { group, resource, namespace, name } => {
            let Some(object) = find(&cx, group, resource, namespace.as_deref(), name)? else { return Ok(None) };
            vec![item(object, cx.examine(object))]
        }
    };
    incomplete.extend(cx.node_reads.incomplete());
    let lacks_objects = items.len() > MAX_ITEMS;
    if lacks_objects {
        incomplete.push(format!("only {MAX_ITEMS} of {} unhealthy objects are listed", items.len()));
        items.truncate(MAX_ITEMS);
    }
    let mut risks = cx.risks.take().findings;
    let findings = items.iter_mut().flat_map(|item| &mut item.findings).chain(&mut risks);
    for finding in findings.filter(|finding| finding.log.is_some()).take(MAX_LOGS) {
        let log =
            finding.log.take().and_then(|log| view.log(log)).map(LogTail::excerpt).filter(|text| !text.is_empty());
        finding.evidence.extend(log.map(|text| Evidence { source: Source::Log, text }));
    }
    let is_progressing = cx.examined.borrow().values().any(|it| it.is_progressing && !it.has_findings());
    let mut report = Report { unknown, is_progressing, lacks_objects, ..Report::new(items, incomplete) };
    if let Some(facts) = view.facts().filter(|_| subject.includes_cluster()) {
        cluster::complete(&cx, facts, &mut report);
    }
    report.risks.extend(risks);
    Ok(Some(report))
}

fn find<'a>(
    cx: &Context<'a>,
    group: &str,
    plural: &str,
    namespace: Option<&str>,
    name: &str,
) -> Result<Option<&'a Object>, Status> {
    let Some(resource) = cx.resources().find(|resource| resource.group == group && resource.plural == plural) else {
        return Err(not_found(format!("the server has no resource {plural:?} in group {group:?}")));
    };
    if resource.namespaced != namespace.is_some() {
        let problem = if resource.namespaced { "need a namespace" } else { "have no namespace" };
        return Err(Status::bad_request(format!("{plural} {problem}")));
    }
    match cx.get_any((group, &resource.kind), namespace.unwrap_or_default(), name) {
        Lookup::Missing => {
            let place = namespace.map(|namespace| format!(" in namespace {namespace:?}")).unwrap_or_default();
            Err(not_found(format!("{plural} {name:?} not found{place}")))
        }
        lookup => Ok(lookup.found()),
    }
}

fn not_found(message: String) -> Status {
    Status::failure(404, "NotFound", message)
}

fn everything<'a>(cx: &Context<'a>, namespace: Option<&str>) -> Result<Vec<&'a Object>, Status> {
    let namespaces = match namespace {
        Some(name) => find(cx, "", "namespaces", None, name)?.into_iter().collect(),
        None => {
            // Otherwise these would be read for each namespace, and in a later pass.
            cx.use_cluster_events();
            cx.list(network_policies::POLICY, "");
            cx.list(NAMESPACE, "").unwrap_or_default()
        }
    };
    let mut objects = top_level(cx, namespace.unwrap_or_default());
    for kind in DEEP.into_iter().filter(|_| cx.is_targeted) {
        objects.extend(cx.list(kind, namespace.unwrap_or_default()).unwrap_or_default());
    }
    objects.extend(namespaces.into_iter().filter(|namespace| namespace.deleted.is_some()));
    Ok(objects)
}

fn global<'a>(cx: &Context<'a>) -> Vec<&'a Object> {
    let custom = cx.resources().filter(|resource| is_custom(resource) && !resource.namespaced);
    let kinds = custom.map(|resource| (resource.group.as_str(), resource.kind.as_str())).chain(CLUSTER_SCOPED);
    kinds.filter(|kind| *kind != NODE).filter_map(|kind| cx.list(kind, "")).flatten().collect()
}

/// Returns the unhealthy objects, and the unknown ones.
fn list<'a>(cx: &Context<'a>, objects: Vec<&'a Object>) -> (Vec<Item>, Vec<Ref>) {
    let mut items = Vec::new();
    let mut unknown = Vec::new();
    for object in objects {
        let diagnosis = cx.examine(object);
        if diagnosis.has_findings() {
            items.push(item(object, diagnosis));
        } else if diagnosis.is_partial && unknown.len() < MAX_ITEMS {
            unknown.push(object.reference());
        }
    }
    items.sort_by(|a, b| a.object.namespace.cmp(&b.object.namespace));
    (items, unknown)
}

/// Returns the objects of a namespace, or of the cluster if it is empty, that are not examined through their owner.
pub(super) fn top_level<'a>(cx: &Context<'a>, namespace: &str) -> Vec<&'a Object> {
    let mut kinds: Vec<Kind<'_>> = CLUSTER_SCOPED.into_iter().filter(|_| namespace.is_empty()).collect();
    let custom = cx.resources().filter(|resource| is_custom(resource) && (resource.namespaced || namespace.is_empty()));
    kinds.extend(custom.map(|resource| (resource.group.as_str(), resource.kind.as_str())).chain(NAMESPACED));
    let all: Vec<&Object> = kinds.into_iter().filter_map(|kind| cx.list(kind, namespace)).flatten().collect();
    let mut owners: HashMap<&str, (&Object, Option<Vec<Kind<'_>>>)> =
        all.iter().filter(|object| object.kind() != POD).map(|object| (object.uid.as_str(), (*object, None))).collect();
    let is_top_level = |object: &&Object| {
        let owner = object.owner.as_ref().and_then(|owner| owners.get_mut(owner.uid.as_str()));
        let Some((owner, kinds)) = owner else { return true };
        !kinds.get_or_insert_with(|| dependent_kinds(cx, owner)).contains(&object.kind())
    };
    all.iter().copied().filter(is_top_level).collect()
}

/// Returns the kinds of the dependents that the rule of `owner` follows.
pub(super) fn dependent_kinds<'a>(cx: &Context<'a>, owner: &Object) -> Vec<Kind<'a>> {
    match owner.kind() {
        DEPLOYMENT => vec![REPLICA_SET],
        CRON_JOB => vec![JOB],
        REPLICA_SET | REPLICATION_CONTROLLER | STATEFUL_SET | DAEMON_SET | JOB => vec![POD],
        (group, _) if is_custom(&owner.resource) => {
            let related = cx.resources().filter(|resource| resource.group == group && resource.listable);
            let related = related.filter(|resource| resource.namespaced || !owner.resource.namespaced);
            related.map(|resource| (resource.group.as_str(), resource.kind.as_str())).chain(NAMESPACED).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the dependents of an object, of the kinds that its rule follows.
pub(super) fn dependents<'a>(cx: &Context<'a>, owner: &Object) -> Vec<&'a Object> {
    let kinds = dependent_kinds(cx, owner).into_iter();
    kinds.filter_map(|kind| cx.owned(kind, owner, &Default::default())).flatten().collect()
}

pub(crate) fn is_custom(resource: &Resource) -> bool {
    let group = resource.group.as_str();
    resource.listable && group.contains('.') && (!group.ends_with(".k8s.io") || CUSTOM_GROUPS.contains(&group))
}

fn item(object: &Object, diagnosis: Diagnosis) -> Item {
    let Diagnosis { mut findings, is_progressing, is_partial } = diagnosis;
    findings.sort_by_key(|finding| (finding.severity, finding.cause == Cause::ErrorsLogged));
    let state = match () {
        () if !findings.is_empty() => State::Unhealthy,
        () if is_partial => State::Unknown,
        () if is_progressing => State::Progressing,
        () => State::Healthy,
    };
    let healthy = matches!(state, State::Healthy | State::Progressing);
    Item { object: object.reference(), healthy, state, findings, created: object.created }
}
