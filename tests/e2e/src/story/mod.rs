//! The acceptance scenario, as chapters of steps.

mod begin;
mod end;
mod look;
mod mistakes;
mod repair;
mod restart;
mod update;

use std::time::Instant;

use anyhow::{Context, Result};
use corten_testkit::Sandbox;

/// A step performs an action, verifies the result and returns a summary.
pub type Step = fn(&Sandbox) -> Result<String>;

/// A sequence of named steps that depends only on [`SETUP`].
pub type Chapter = &'static [(&'static str, Step)];

/// Starts a cluster and deploys an application.
pub const BEGINNING: Chapter = &[
    ("start a cluster in an empty folder", begin::start),
    ("import the application's images", begin::import),
    ("apply one file: namespace, config, secret, deployment, service", begin::apply),
    ("kubectl rollout status", begin::rollout),
    ("apply it again: nothing changes", begin::apply_again),
];
/// Inspects the application with common kubectl commands.
pub const LOOKING: Chapter = &[
    ("kubectl get all -o wide", look::get_all),
    ("kubectl describe", look::describe),
    ("environment and files from ConfigMap and Secret", look::configuration),
    ("reach the Service by DNS name, balanced across all pods", look::service),
    ("kubectl logs -f", look::logs),
    ("kubectl exec -it", look::exec),
    ("kubectl port-forward", look::port_forward),
];
/// Injects failures and checks recovery.
pub const REPAIR: Chapter = &[
    ("kill a container's process: it is restarted", repair::kill_container),
    ("delete a pod: it is replaced", repair::delete_pod),
    ("delete a pod that ignores SIGTERM: it is killed after the grace period", repair::delete_stubborn),
    ("fail a readiness probe: the pod leaves the endpoints", repair::fail_readiness),
];
/// Kills and restarts corten.
pub const RESTART: Chapter = &[("kill -9 corten and start it again: containers keep running", restart::kill_corten)];
/// Rolling update and rollback.
pub const UPDATE: Chapter = &[
    ("rolling update under load: no request fails", update::roll),
    ("kubectl rollout history and undo", update::undo),
];
/// Invalid manifests and failing pods.
pub const MISTAKES: Chapter = &[
    ("an invalid manifest is rejected with field paths", mistakes::manifest),
    ("an image that does not exist: ErrImagePull, ImagePullBackOff", mistakes::image),
    ("a probe that never passes: Unhealthy", mistakes::probe),
    ("a container that crashes: CrashLoopBackOff", mistakes::crash),
];
/// Stops and removes the cluster.
pub const ENDING: Chapter =
    &[("corten down stops everything and keeps the data", end::down), ("corten reset leaves no trace", end::reset)];

/// All chapters in order.
pub const STORY: [Chapter; 7] = [BEGINNING, LOOKING, REPAIR, RESTART, UPDATE, MISTAKES, ENDING];

/// Runs chapters and prints each step's timing and summary.
pub fn tell(sandbox: &Sandbox, chapters: &[Chapter]) -> Result<()> {
    let start = Instant::now();
    for (name, step) in chapters.iter().copied().flatten() {
        let before = Instant::now();
        let seen = step(sandbox).with_context(|| format!("step failed: {name}"))?;
        println!("{:7.2} s  {name} ({:.2} s)", start.elapsed().as_secs_f64(), before.elapsed().as_secs_f64());
        seen.lines().for_each(|line| println!("             {line}"));
    }
    Ok(())
}
