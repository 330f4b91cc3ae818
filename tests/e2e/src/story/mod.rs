//! The acceptance scenario, as chapters of steps.

mod examples;
mod failures;
mod inspection;
mod nodes;
mod restart;
mod self_healing;
mod servers;
mod setup;
mod teardown;
mod update;

use std::time::Instant;

use anyhow::{Context, Result};
use corten_testkit::{Lan, Sandbox};

/// A step performs an action, verifies the result and returns a summary.
pub type Step<T = Sandbox> = fn(&T) -> Result<String>;

/// A sequence of named steps that depends only on [`SETUP`].
pub type Chapter<T = Sandbox> = &'static [(&'static str, Step<T>)];

/// Starts a cluster and deploys an application.
pub const SETUP: Chapter = &[
    ("start a cluster in an empty directory", setup::start),
    ("import the application's images", setup::import),
    ("apply one file: namespace, config, secret, deployment, service", setup::apply),
    ("kubectl rollout status", setup::rollout),
    ("apply it again: nothing changes", setup::apply_again),
];
/// Inspects the application with common kubectl commands.
pub const INSPECTION: Chapter = &[
    ("kubectl get all -o wide", inspection::get_all),
    ("kubectl describe", inspection::describe),
    ("environment and files from ConfigMap and Secret", inspection::configuration),
    ("reach the Service by DNS name, balanced across all pods", inspection::service),
    ("kubectl logs -f", inspection::logs),
    ("kubectl exec -it", inspection::exec),
    ("kubectl port-forward", inspection::port_forward),
];
/// Injects failures and checks recovery.
pub const SELF_HEALING: Chapter = &[
    ("kill a container's process: it is restarted", self_healing::kill_container),
    ("delete a pod: it is replaced", self_healing::delete_pod),
    ("delete a pod that ignores SIGTERM: it is killed after the grace period", self_healing::delete_stubborn),
    ("fail a readiness probe: the pod leaves the endpoints", self_healing::fail_readiness),
];
/// Kills and restarts corten.
pub const RESTART: Chapter = &[("kill -9 corten and start it again: containers keep running", restart::kill_corten)];
/// Rolling update and rollback.
pub const UPDATE: Chapter = &[
    ("rolling update under load: no request fails", update::roll),
    ("kubectl rollout history and undo", update::undo),
];
/// From two Dockerfiles to the cluster. Needs `$CORTEN_BASE_IMAGES`.
pub const EXAMPLES: Chapter = &[
    ("import base images for Java, Node.js and nginx", examples::import),
    ("corten build: a Java service and a single-page application", examples::build),
    ("deploy both, without a push", examples::deploy),
    ("fetch the page, and the Java service through it", examples::fetch),
    ("delete both", examples::delete),
];
/// Invalid manifests and failing pods.
pub const FAILURES: Chapter = &[
    ("an invalid manifest is rejected with field paths", failures::manifest),
    ("an image that does not exist: ErrImagePull, ImagePullBackOff", failures::image),
    ("a probe that never passes: Unhealthy", failures::probe),
    ("a container that crashes: CrashLoopBackOff", failures::crash),
];
/// Grows the cluster to three machines, and shrinks it again.
pub const NODES: Chapter<Lan> = &[
    ("corten token create, and corten join on two more machines", nodes::join),
    ("scale up: pods start on all nodes, from the image imported on the first", nodes::spread),
    ("a NetworkPolicy admits only the client", nodes::isolate),
    ("kubectl drain under load: no request fails", nodes::drain),
    ("remove the workers: nothing is left on them", nodes::remove),
];
/// Grows the control plane to three servers, and shrinks it again.
pub const SERVERS: Chapter<Lan> = &[
    ("corten join --server on two more machines: no pod restarts", servers::join),
    ("kill -9 the leader during a rollout under load: no request fails", servers::kill_leader),
    ("start it again: it catches up", servers::restart),
    ("remove the two servers: nothing is left on them", servers::remove),
];
/// Stops and removes the cluster.
pub const TEARDOWN: Chapter = &[
    ("corten down stops everything and keeps the data", teardown::down),
    ("corten reset leaves no trace", teardown::reset),
];

/// Runs all chapters on three machines.
pub fn run_all(lan: &Lan) -> Result<()> {
    let start = Instant::now();
    run_chapters(start, lan.server(), &[SETUP, INSPECTION, SELF_HEALING, RESTART, UPDATE])?;
    run_chapters(start, lan, &[NODES, SERVERS])?;
    run_chapters(start, lan.server(), &[EXAMPLES, FAILURES, TEARDOWN])
}

/// Runs chapters and prints each step's summary, and its timing relative to `start`.
pub fn run_chapters<T>(start: Instant, machines: &T, chapters: &[Chapter<T>]) -> Result<()> {
    for (name, step) in chapters.iter().copied().flatten() {
        let before = Instant::now();
        let summary = step(machines).with_context(|| format!("step failed: {name}"))?;
        println!("{:7.2} s  {name} ({:.2} s)", start.elapsed().as_secs_f64(), before.elapsed().as_secs_f64());
        summary.lines().for_each(|line| println!("             {line}"));
    }
    Ok(())
}
