//! Runs one seed.

use std::hash::RandomState;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::faults::{Fault, heal};
use crate::randomness;
use crate::report::Report;
use crate::workload::Ask;
use crate::world::Weather;

/// Time allowed for convergence. Job retries and eviction from a lost node take minutes.
const PATIENCE: Duration = Duration::from_secs(45 * 60);
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// Possible pauses between steps, in milliseconds.
const PAUSES: [u64; 8] = [0, 0, 5, 100, 1_000, 3_000, 15_000, 60_000];
/// One seed in this many also runs an idle phase, whose cost is mostly lease renewals.
const IDLE_ONE_OF: u64 = 4;
const IDLE: Duration = Duration::from_secs(330);

/// The first panic message of any component.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

/// Runs a seed on a cluster that has just started.
pub(crate) async fn seed(cluster: &mut Cluster, seed: u64, trace: bool) -> Report {
    std::panic::set_hook(Box::new(|panic| {
        PANIC.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| panic.to_string());
    }));
    randomness::seed(seed);
    cluster.random.reseed(seed);
    shuffle(seed).await;
    let coin = || cluster.random.below(2) == 0;
    let weather = Weather { pods_are_lost: coin(), answers_are_lost: coin(), watches_are_slow: coin() };
    cluster.observer.begin(seed, weather, trace);
    let steps = 5 + cluster.random.below(25);
    for _ in 0..steps {
        step(cluster, weather).await;
        let pause = PAUSES[cluster.random.below(PAUSES.len())];
        sleep(Duration::from_millis(pause)).await;
        if is_over(cluster) {
            return cluster.observer.report();
        }
    }
    cluster.observer.step("all faults are cleared");
    heal(cluster);
    // Let the observer see the last step.
    sleep(Duration::from_millis(1)).await;
    for ask in cluster.observer.with(Ask::resume) {
        send(cluster, &ask).await;
    }
    settle(cluster).await;
    if seed.is_multiple_of(IDLE_ONE_OF) && !is_over(cluster) {
        cluster.observer.step("idle");
        sleep(IDLE / 2).await;
        cluster.observer.expect_idle(true);
        sleep(IDLE).await;
        is_over(cluster);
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
async fn step(cluster: &mut Cluster, weather: Weather) {
    if cluster.random.below(3) > 0 {
        let ask = cluster.observer.with(|world| Ask::choose(&cluster.random, world));
        cluster.observer.step(&ask.to_string());
        return send(cluster, &ask).await;
    }
    let fault = Fault::choose(cluster, weather);
    cluster.observer.step(&fault.to_string());
    if let Err(error) = fault.strike(cluster).await {
        cluster.observer.violated("components restart", format!("{error:#}"));
    }
}

async fn send(cluster: &Cluster, ask: &Ask) {
    let (answer, is_wrong) = ask.send(&cluster.user).await;
    cluster.observer.answer(format!("  {answer}"));
    if is_wrong {
        cluster.observer.violated("requests cause no server errors", format!("{ask}: {answer}"));
    }
}

/// Waits until all steady-state checks pass.
async fn settle(cluster: &Cluster) {
    let mut waited = Duration::ZERO;
    while !is_over(cluster) {
        let Some((promise, why)) = cluster.observer.unsettled() else { return };
        if waited > PATIENCE {
            return cluster.observer.violated(promise, format!("not converged after {PATIENCE:?}: {why}"));
        }
        sleep(LOOK_AGAIN).await;
        waited += LOOK_AGAIN;
    }
}

/// Returns whether an invariant was violated, or a component panicked or exited.
fn is_over(cluster: &Cluster) -> bool {
    if let Some(panic) = PANIC.lock().unwrap_or_else(PoisonError::into_inner).take() {
        cluster.observer.violated("nothing panics", panic);
    }
    if !cluster.lives() {
        cluster.observer.violated("no component exits", "the controllers or the scheduler exited".to_owned());
    }
    cluster.observer.is_over()
}
