//! Prints the state of a rotation.

use corten_admin_api::ca_rotation::{Dependent, Progress, Stage};

use crate::printable;

pub(super) fn status(progress: &Progress) {
    say!("CA fingerprint: {}", progress.fingerprint);
    match (progress.started, progress.position.stage) {
        (None, _) => say!("The CA has never been rotated."),
        (Some(started), Stage::Done) => {
            say!("The rotation of {started:.0} is finished.");
            follow_ups(progress);
        }
        (Some(started), current) => {
            say!("The rotation of {started:.0} is unfinished: `corten certificate rotate-ca` continues it.");
            stage(current);
            dependents("Waiting for:", &progress.dependents);
        }
    }
}

pub(super) fn plan(progress: &Progress) {
    say!("This replaces the CA and the service account key, and ends all join tokens and dashboard sessions.");
    say!("Corten restarts three times on each node. Pods keep running.");
    say!("These servers receive the new keys: {}", printable(&progress.servers.join(", ")));
    say!("Until the end, the old keys give full access, also to the new ones. If someone else has them, first:");
    say!("  - remove the lost server with `corten member remove`");
    say!("  - close the API, peer and kubelet ports of all nodes to machines that are not yours");
    for option in &progress.exposing_options {
        say!("  - replace the credentials for the {}, which will hold the new keys", printable(option));
    }
}

pub(super) fn stage(stage: Stage) {
    let (number, effect) = match stage {
        Stage::Trust => (1, "all nodes accept both CAs"),
        Stage::Issue => (2, "the servers sign with the new keys"),
        Stage::Renew => (3, "workers, pods and clients get new credentials"),
        Stage::Retire => (4, "all nodes drop the old keys"),
        Stage::Done => return,
    };
    say!("Stage {number} of 4, {stage}: {effect}");
}

pub(super) fn dependents(heading: &str, dependents: &[Dependent]) {
    let line = |Dependent { name, reason, remedy, .. }: &Dependent| format!("{name}: {reason}; {remedy}");
    list(heading, &dependents.iter().map(line).collect::<Vec<_>>());
}

pub(super) fn summary(progress: &Progress) {
    let exception = if progress.left_behind.is_empty() { "" } else { ", except by the nodes below" };
    say!("The CA and the service account key are replaced. The old ones are refused{exception}.");
    follow_ups(progress);
    say!("Copy admin.conf again where you use it. Other kubeconfigs trust the old CA until their owners run:");
    say!("  corten certificate update-kubeconfig {}", progress.fingerprint);
    say!("Save a new snapshot and a new backup: earlier ones have the old keys.");
    say!("A lost server also has every Secret: replace their content, and review `corten history`.");
}

fn follow_ups(progress: &Progress) {
    list("These nodes may accept the old keys until they catch up or join again:", &progress.left_behind);
    list(
        "Check that you expected these during the rotation (each worker requests 2 certificates):",
        &progress.admitted,
    );
    list("These pods use the API, and may trust the old CA until you restart them:", &progress.pods_to_restart);
}

fn list(heading: &str, lines: &[String]) {
    if !lines.is_empty() {
        say!("{heading}");
    }
    for line in lines {
        say!("  {}", printable(line));
    }
}
