//! The leader's part: diagnoses what has changed, sends the alerts, and stores their state.

use std::time::Duration;

use corten_api::status::Status;
use corten_apiserver::Identity;
use corten_health::Health;
use corten_store::Store;
use corten_why::Report;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use super::{Alerts, LEDGER, TICK};
use crate::{Courier, Ledger, Outbox, Schedule, Scope, Settings};

const NAMESPACES: &str = "/registry/namespaces/";
/// The user of the diagnoses in the audit log.
const USER: &str = "corten:alerts";
/// The heartbeat stops when the machines have not been examined for this long.
const MAX_DIAGNOSIS_AGE: Duration = Duration::from_mins(1);

/// Returns when another server has written the ledger.
pub(super) async fn run(alerts: &Alerts, settings: &Settings) -> anyhow::Result<()> {
    alerts.cx.store.read_barrier().await?;
    let schedule = Mutex::default();
    tokio::select! {
        () = follow_changes(&alerts.cx.store, &schedule) => {}
        () = lead(alerts, settings, &schedule) => {}
    }
    Ok(())
}

/// Marks the scopes that change. After a gap in the watch, all may have.
async fn follow_changes(store: &Store, schedule: &Mutex<Schedule>) {
    let touch = |scope| schedule.lock().touch(scope, Instant::now());
    let is_namespace = |name: &str| store.snapshot().get(format!("{NAMESPACES}{name}").as_bytes()).is_some();
    while let Ok(mut watch) = store.watch("/registry/".into(), store.revision()) {
        [Scope::Machines, Scope::Global].into_iter().for_each(touch);
        store.snapshot().below(NAMESPACES).for_each(|(name, _)| touch(Scope::Namespace(name.to_owned())));
        while let Ok(events) = watch.next().await {
            events
                .iter()
                .filter_map(|event| Scope::of_key(str::from_utf8(&event.key).ok()?, is_namespace))
                .for_each(touch);
            tokio::task::consume_budget().await;
        }
    }
}

/// Sending does not wait for the store.
async fn lead(alerts: &Alerts, settings: &Settings, schedule: &Mutex<Schedule>) {
    let (Alerts { cx, health, .. }, snapshot) = (alerts, alerts.cx.store.snapshot());
    let (read, mut revision) = (LEDGER.read(&snapshot), LEDGER.revision(&snapshot));
    drop(snapshot);
    // Alerts must go out even if the ledger is unreadable. It is left as it is, and their state stays in memory.
    let may_store = read.as_ref().inspect_err(|error| tracing::warn!(%error, "alerts may be repeated")).is_ok();
    let mut ledger = read.ok().flatten().unwrap_or_default();
    ledger.resume(settings.includes_logs, cx.clock.now());
    ledger.scopes().for_each(|scope| schedule.lock().touch(scope.clone(), Instant::now()));
    // The first write creates the key. A store with a full disk accepts only updates.
    let mut stored: Option<Ledger> = None;
    let mut outbox = Outbox::new(Courier::new(settings.clone()));
    let mut diagnoses = FuturesUnordered::new();
    let mut writes = FuturesUnordered::new();
    let mut last_diagnosis: Option<Instant> = None;
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due = std::iter::from_fn(|| schedule.lock().start(Instant::now()));
        diagnoses.extend(due.map(|scope| diagnose(health, scope).boxed()));
        let now = cx.clock.now();
        let is_watching = last_diagnosis.is_some_and(|time| time.elapsed() < MAX_DIAGNOSIS_AGE);
        outbox.start(&mut ledger, &alerts.silences(&cx.store.snapshot()), is_watching, now);
        if may_store && writes.is_empty() && stored.as_ref() != Some(&ledger) {
            writes.push(save(&cx.store, ledger.clone(), revision).boxed());
        }
        tokio::select! {
            _ = tick.tick() => {}
            () = outbox.finish(&mut ledger) => {}
            Some((scope, result)) = diagnoses.next() => {
                let is_deleted = result.as_ref().is_err_and(|status| status.code == 404);
                let report = result.unwrap_or_else(failed);
                if scope == Scope::Machines && !report.lacks_objects {
                    last_diagnosis = Some(Instant::now());
                }
                let interval = ledger.observe(&scope, &report, settings.includes_logs, cx.clock.now());
                let is_needed = !is_deleted || ledger.scopes().any(|other| *other == scope);
                schedule.lock().finish(&scope, is_needed.then_some(interval), Instant::now());
            }
            Some(result) = writes.next() => match result {
                Saved::At(new, written) => {
                    revision = new;
                    stored = Some(written);
                }
                Saved::Conflict => return,
                Saved::Failed => {}
            }
        }
    }
}

#[tracing::instrument(name = "diagnosis", level = "debug", skip(health))]
async fn diagnose(health: &Health, scope: Scope) -> (Scope, Result<Report, Status>) {
    let result = health.diagnose(Identity { name: USER.to_owned(), ..Identity::admin() }, scope.subject()).await;
    tracing::debug!(items = ?result.as_ref().map(|report| report.items.len()), "the diagnosis has ended");
    (scope, result)
}

/// A deleted namespace has no problems, and any other error leaves them unknown.
fn failed(status: Status) -> Report {
    Report { lacks_objects: status.code != 404, ..Report::new(Vec::new(), vec![status.message]) }
}

enum Saved {
    At(u64, Ledger),
    Conflict,
    Failed,
}

async fn save(store: &Store, ledger: Ledger, revision: u64) -> Saved {
    match LEDGER.write(store, &ledger, revision).await {
        Ok(Some(revision)) => Saved::At(revision, ledger),
        Ok(None) => Saved::Conflict,
        Err(error) => {
            tracing::debug!(%error, "cannot store the state of alerts; retrying");
            tokio::time::sleep(5 * TICK).await;
            Saved::Failed
        }
    }
}
