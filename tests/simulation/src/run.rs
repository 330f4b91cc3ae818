//! Runs one seed.

use std::hash::RandomState;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::faults::{Fault, heal};
use crate::randomness;
use crate::report::Report;
use crate::workload::ApiRequest;
use crate::world::FaultProfile;

/// Time allowed for convergence. Job retries and eviction from a lost node take minutes.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(45 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Possible pauses between steps, in milliseconds.
const PAUSES: [u64; 8] = [0, 0, 5, 100, 1_000, 3_000, 15_000, 60_000];
/// One seed in this many also runs an idle phase, whose cost is mostly lease renewals.
const IDLE_SEED_INTERVAL: u64 = 4;
const IDLE_TIME: Duration = Duration::from_secs(330);

/// The first panic message of any component.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

/// Runs a seed on a cluster that has just started.
pub(crate) async fn seed(cluster: &mut Cluster, seed: u64, trace: bool) -> Report {
    std::panic::set_hook(Box::new(|panic| {
        PANIC.lock().get_or_insert_with(|| panic.to_string());
    }));
    randomness::seed(seed);
    cluster.random.reseed(seed);
    shuffle(seed).await;
    let coin = || cluster.random.below(2) == 0;
    let profile = FaultProfile { pods_are_lost: coin(), responses_are_lost: coin(), watches_are_slow: coin() };
    cluster.observer.begin(seed, profile, trace);
    let steps = 5 + cluster.random.below(25);
    for _ in 0..steps {
        step(cluster, profile).await;
        let pause = PAUSES[cluster.random.below(PAUSES.len())];
        sleep(Duration::from_millis(pause)).await;
        if has_failed(cluster) {
            return cluster.observer.report();
        }
    }
    cluster.observer.step("all faults are cleared");
    heal(cluster);
    // Let the observer see the last step.
    sleep(Duration::from_millis(1)).await;
    for request in cluster.observer.with_world(ApiRequest::resume) {
        send(cluster, &request).await;
    }
    wait_for_convergence(cluster).await;
    if seed.is_multiple_of(IDLE_SEED_INTERVAL) && !has_failed(cluster) {
        cluster.observer.step("idle");
        sleep(IDLE_TIME / 2).await;
        cluster.observer.expect_idle(true);
        sleep(IDLE_TIME).await;
        has_failed(cluster);
    }
    cluster.observer.report()
}

/// Hash maps and `select!` were seeded at cluster startup. Advances their generators so that they differ between seeds.
async fn shuffle(seed: u64) {
    for _ in 0..seed % 251 {
        drop(RandomState::new());
        tokio::select! {
            () = std::future::ready(()) => {}
            () = std::future::ready(()) => {}
        }
    }
}

/// Sends a random request or injects a random fault.
async fn step(cluster: &mut Cluster, profile: FaultProfile) {
    if cluster.random.below(3) > 0 {
        let request = cluster.observer.with_world(|world| ApiRequest::choose(&cluster.random, world));
        cluster.observer.step(&request.to_string());
        return send(cluster, &request).await;
    }
    let fault = Fault::choose(cluster, profile);
    cluster.observer.step(&fault.to_string());
    if let Err(error) = fault.inject(cluster).await {
        cluster.observer.record_violation("components restart", format!("{error:#}"));
    }
}

async fn send(cluster: &Cluster, request: &ApiRequest) {
    let (response, is_server_error) = request.send(&cluster.user).await;
    cluster.observer.record_response(format!("  {response}"));
    if is_server_error {
        cluster.observer.record_violation("requests cause no server errors", format!("{request}: {response}"));
    }
}

/// Waits until all steady-state checks pass.
async fn wait_for_convergence(cluster: &Cluster) {
    let mut waited = Duration::ZERO;
    while !has_failed(cluster) {
        let Some((invariant, why)) = cluster.observer.first_unconverged() else { return };
        if waited > CONVERGENCE_TIMEOUT {
            return cluster
                .observer
                .record_violation(invariant, format!("not converged after {CONVERGENCE_TIMEOUT:?}: {why}"));
        }
        sleep(POLL_INTERVAL).await;
        waited += POLL_INTERVAL;
    }
}

/// Returns whether an invariant was violated, or a component panicked or exited.
fn has_failed(cluster: &Cluster) -> bool {
    if let Some(panic) = PANIC.lock().take() {
        cluster.observer.record_violation("nothing panics", panic);
    }
    if !cluster.is_running() {
        cluster.observer.record_violation("no component exits", "the controllers or the scheduler exited".to_owned());
    }
    cluster.observer.has_violation()
}
