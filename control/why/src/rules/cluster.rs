//! The cluster itself: its servers, backups, client certificates, copies and alerts.

use std::collections::BTreeMap;

use corten_admin_api::alerts::ClientCertificate;
use corten_admin_api::problem::Problem;
use jiff::Timestamp;

use super::{Context, NODE, mistakes, nodes, text};
use crate::facts::{Facts, Server, ServerFault};
use crate::report::{Cause, Finding, Item, Ref, Report, Source, State};
use crate::snapshot::Lookup;

/// Adds what no API object shows.
pub(super) fn complete(cx: &Context<'_>, facts: &Facts, report: &mut Report) {
    let has_no_node = |server: &&Server| matches!(cx.get(NODE, "", &server.name), Lookup::Missing);
    let orphans = facts.servers.iter().filter(has_no_node).filter_map(|orphan| server(facts, orphan));
    let orphans = orphans.map(|finding| finding.with(Source::Status, "it has no Node, but is still a member"));
    let (risks, failures): (Vec<_>, Vec<_>) =
        facts.backups.iter().map(backup).partition(|finding| finding.cause == Cause::BackupMissing);
    let certificates =
        facts.client_certificates.iter().map(client_certificate).chain(facts.expiring_users.iter().map(expiring_user));
    let unfinished = ca_rotation(facts).into_iter().chain(facts.upgrade.iter().map(upgrade));
    let findings: Vec<Finding> =
        orphans.chain(unfinished).chain(failures).chain(certificates).chain(failing_targets(facts)).collect();
    if !findings.is_empty() {
        report.items.insert(0, item(findings));
    }
    let others = [few_servers(facts), single_images(facts), versions(cx), no_target(facts)];
    let others = others.into_iter().flatten().chain(mistakes::dns::all(cx));
    report.risks = item(risks.into_iter().chain(others).collect()).findings;
    report.cluster = Some(facts.redundancy());
}

/// Returns the report of a server that cannot use the store.
#[must_use]
pub fn without_quorum(facts: &Facts, name: &str) -> Report {
    let finding = if facts.has_external_etcd {
        Finding::about(Cause::NoQuorum, Ref::cluster(), format!("Server {name:?} cannot use the external etcd."))
            .with(Source::Probe, "etcd is unreachable, or has no quorum")
            .next("Check it with `etcdctl endpoint health`.")
    } else {
        let summary = format!(
            "Server {name:?} has no quorum: most servers have failed, or it is cut off from them. Running pods \
             continue, but without a quorum nothing is replaced or changed."
        );
        let is_full = facts.servers.iter().any(|server| server.fault == Some(ServerFault::DiskFull));
        let finding = Finding::about(Cause::NoQuorum, Ref::cluster(), summary).next(match is_full {
            true => "Free space on the servers whose disks are full, and start those that are down.",
            false => {
                "Start the other servers, or repair the network. Only if most are lost for good, stop corten on this \
                 one, run `corten member recover` there, and start it again. Writes that it has not received are lost."
            }
        });
        let faults = facts.servers.iter().filter_map(|server| Some((&server.name, describe(server.fault.as_ref()?))));
        faults.fold(finding, |finding, (name, fault)| finding.with(Source::Probe, format!("{name}: {fault}")))
    };
    Report {
        cluster: Some(facts.redundancy()),
        ..Report::new(vec![item(vec![finding])], vec!["no object can be read without a quorum".to_owned()])
    }
}

/// Returns the finding of a server that is unavailable.
pub(super) fn server(facts: &Facts, Server { name, is_voter, fault }: &Server) -> Option<Finding> {
    let fault = fault.as_ref()?;
    let node = Ref { api_version: "v1".to_owned(), kind: "Node".to_owned(), namespace: None, name: name.clone() };
    let finding = match fault {
        ServerFault::Disconnected | ServerFault::Lagging(_) if !is_voter => return None,
        ServerFault::DiskFull => Finding::about(Cause::DiskFull, node, format!("The disk of server {name:?} is full."))
            .next(nodes::FREE_SPACE)
            .next("The server then continues by itself."),
        ServerFault::Lagging(_) => {
            Finding::about(Cause::ServerUnavailable, node, format!("Server {name:?} does not keep up with the others."))
                .next("Check the speed of its disk and network, and its CPU load.")
        }
        ServerFault::Disconnected => {
            Finding::about(Cause::ServerUnavailable, node, format!("Server {name:?} runs, but cannot use the store."))
                .next("Check the network and the peer port between the servers, and run `corten doctor` on it.")
        }
        ServerFault::UnreachableLeader => Finding::about(
            Cause::ServerUnavailable,
            node,
            format!("The other servers cannot reach the leader, {name:?}."),
        )
        .next("Open its peer port to them, in its firewall and security group."),
        ServerFault::Unreachable(_) => {
            Finding::about(Cause::ServerUnavailable, node, format!("Server {name:?} does not respond."))
                .next("Start corten on it, or check the network and the peer port between the servers.")
                .next(nodes::removal(name, !facts.has_external_etcd))
        }
    };
    Some(finding.with(Source::Probe, describe(fault)).with(Source::Status, format!("servers: {}", facts.redundancy())))
}

fn describe(fault: &ServerFault) -> String {
    match fault {
        ServerFault::Unreachable(error) => error.clone(),
        ServerFault::DiskFull => "its disk has no space for the store".to_owned(),
        ServerFault::Disconnected => "it has no contact with a leader".to_owned(),
        ServerFault::UnreachableLeader => "it reaches the others, but none of them can use the store".to_owned(),
        ServerFault::Lagging(revisions) => format!("it is {revisions} revisions behind"),
    }
}

fn item(mut findings: Vec<Finding>) -> Item {
    for finding in &mut findings {
        finding.path = vec![Ref::cluster(), finding.object.clone()];
        finding.path.dedup();
    }
    Item { object: Ref::cluster(), healthy: false, state: State::Unhealthy, findings, created: None }
}

fn warning(cause: Cause, summary: impl AsRef<str>) -> Finding {
    Finding::about(cause, Ref::cluster(), summary).warning()
}

fn ca_rotation(facts: &Facts) -> Option<Finding> {
    let (stage, started) = facts.ca_rotation?;
    let finding = warning(
        Cause::CaRotationUnfinished,
        "The rotation of the CA is unfinished, so old credentials may still work.",
    )
    .with(Source::Status, format!("it started at {started:.0}, and is in the stage {stage}"))
    .next("`corten certificate status` shows what it waits for, and `corten certificate rotate-ca` continues it.");
    Some(finding)
}

fn upgrade(problem: &Problem) -> Finding {
    match problem.reason.as_str() {
        "UpgradeStopped" => of_problem(Cause::UpgradeStopped, "An upgrade has stopped.", problem),
        _ => of_problem(Cause::UpgradeNotFinalized, "An upgrade has not been finalized.", problem),
    }
}

fn backup(problem: &Problem) -> Finding {
    let (cause, summary) = match problem.reason.as_str() {
        "BackupFailed" => (Cause::BackupFailed, "The last backup failed."),
        "BackupDamaged" => (Cause::BackupDamaged, "The last verification of the backups failed."),
        "BackupStale" => (Cause::BackupStale, "The scheduled backups are overdue."),
        "BackupsSuspended" => (Cause::BackupMissing, "Scheduled backups are suspended."),
        "PassiveCopy" => (Cause::PassiveCopy, "This cluster does not replace its original."),
        "VolumesNotBackedUp" => (Cause::BackupMissing, "Some volumes would be lost with their machine."),
        _ => (Cause::BackupMissing, "The cluster has no backup."),
    };
    of_problem(cause, summary, problem)
}

fn of_problem(cause: Cause, summary: &'static str, problem: &Problem) -> Finding {
    let (first, rest) = problem.remedy.split_at_checked(1).unwrap_or_default();
    warning(cause, summary).with(Source::Status, &problem.message).next(format!("{}{rest}.", first.to_uppercase()))
}

fn client_certificate(ClientCertificate { user, is_admin, expiry, last_use, address }: &ClientCertificate) -> Finding {
    let summary = format!("A client certificate of user {user:?} is valid only until {expiry}.");
    let mut finding = warning(Cause::CertificateExpiring, summary)
        .with(Source::Status, format!("a client at {address} used it at {last_use:.0}"))
        .next(match is_admin {
            true => "Copy the current admin.conf from a server to that client, and use it there.",
            false => "Issue a new one with a CertificateSigningRequest, and use it on all clients of that user.",
        });
    finding.origin.reason = format!("user {user}");
    finding
}

fn expiring_user((user, expiry): &(String, Timestamp)) -> Finding {
    let mut finding = warning(
        Cause::CertificateExpiring,
        format!("The kubeconfig of user {user:?} is valid only until {expiry:.0}."),
    )
    .with(Source::Status, "the user has no later one")
    .next(format!("Give the user a new one from `corten user renew {user}`."));
    finding.origin.reason = format!("kubeconfig of {user}");
    finding
}

fn failing_targets(facts: &Facts) -> impl Iterator<Item = Finding> {
    facts.alert_targets.iter().filter_map(|target| {
        let mut finding = warning(Cause::AlertTargetFailing, format!("Messages do not reach {}.", target.name))
            .with(Source::Probe, target.error.as_ref()?)
            .next("Repair the target, or replace its URL with `corten config set`. `corten alert test` tries it.");
        finding.origin.reason.clone_from(&target.name);
        Some(finding)
    })
}

fn few_servers(facts: &Facts) -> Option<Finding> {
    let redundancy = facts.redundancy();
    let needed = if facts.has_external_etcd { 2 } else { 3 };
    (redundancy.servers < needed).then(|| {
        warning(Cause::NoRedundancy, "The API stops if one server fails.")
            .with(Source::Status, format!("servers: {redundancy}"))
            .next(format!("Run {needed} servers. To add one, run `corten token create --server` on a server."))
            .next("On the new machine, run `corten join URL --token TOKEN --server --detach`.")
    })
}

fn single_images(facts: &Facts) -> Option<Finding> {
    (!facts.single_images.is_empty()).then(|| {
        let images = facts.single_images.iter().map(|(image, node)| format!("{image} on {node}"));
        warning(Cause::SingleCopy, "Some images in use are on only one machine.")
            .with(Source::Status, text::list(images))
            .next("Check that another node of that architecture is up, shares images and has space.")
            .next("If the option image-copies is 1, run `corten config set image-copies 2`.")
    })
}

fn versions(cx: &Context<'_>) -> Option<Finding> {
    let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in cx.list(NODE, "")? {
        if let Some(version) = node.as_node().status.node_info.container_runtime_version.strip_prefix("corten://") {
            nodes.entry(version).or_default().push(&node.name);
        }
    }
    (nodes.len() > 1).then(|| {
        let finding = warning(Cause::VersionSkew, "The machines run different versions of Corten.")
            .next("Finish the upgrade: first the servers, then the workers.");
        let lines = nodes.iter().map(|(version, names)| format!("{version}: {}", text::list(names)));
        lines.fold(finding, |finding, line| finding.with(Source::Status, line))
    })
}

fn no_target(facts: &Facts) -> Option<Finding> {
    facts.alert_targets.is_empty().then(|| {
        warning(Cause::NoAlertTarget, "Nobody is told of problems.")
            .with(Source::Spec, "alert-url is not set")
            .next("Set a target: `corten config set alert-url URL`.")
    })
}
