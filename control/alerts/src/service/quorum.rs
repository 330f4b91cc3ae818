//! Reports a lost quorum. There is no leader then, and no store, so this alert exists only in one server's memory.

use std::time::Duration;

use corten_admin_api::alerts::State;
use corten_base::Timestamp;
use corten_store::Role;
use corten_why::{Report, ServerFault};
use futures::FutureExt;

use super::{Alerts, TICK};
use crate::{Courier, Ledger, Outbox, Scope, Settings};

/// If the others still have a quorum, their alert about this server comes first.
const HEAD_START: Duration = Duration::from_secs(15);
/// The time in which a leader notices the same loss, and stops sending.
const STEP_DOWN: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(alerts: &Alerts, settings: &Settings) {
    let (cx, courier) = (&alerts.cx, Courier::new(settings.clone()));
    while cx.store.role().wait_for(|role| *role == Role::Disconnected).await.is_ok() {
        let since = cx.clock.now() + STEP_DOWN;
        tokio::time::sleep(HEAD_START).await;
        // A server without any network would report its own outage as the cluster's when it returns.
        if !cx.is_disconnected() || !courier.is_online().await {
            continue;
        }
        let mut ledger = Ledger::default();
        let mut outbox = Outbox::new(courier.clone());
        let mut check = examine(alerts, &courier, since, false).boxed();
        while cx.is_disconnected() || ledger.alerts().next().is_some() {
            let now = cx.clock.now();
            outbox.start(&mut ledger, &alerts.silences(&cx.store.snapshot()), false, now);
            tokio::select! {
                () = tokio::time::sleep(TICK) => {}
                () = outbox.finish(&mut ledger) => {}
                report = &mut check => {
                    let report = report.unwrap_or_else(|| Report::new(Vec::new(), Vec::new()));
                    ledger.observe(&Scope::Machines, &report, false, cx.clock.now());
                    let is_firing = ledger.alerts().any(|alert| alert.state == State::Firing);
                    check = examine(alerts, &courier, since, is_firing).boxed();
                }
            }
        }
    }
}

/// Returns the report if it is this server's to send. Of those that reach each other, that is the first by name.
async fn examine(alerts: &Alerts, courier: &Courier, since: Timestamp, is_firing: bool) -> Option<Report> {
    let Alerts { cx, health, .. } = alerts;
    tokio::time::sleep(INTERVAL).await;
    let facts = health.facts().await;
    let reachable = facts.servers.iter().filter(|server| !matches!(server.fault, Some(ServerFault::Unreachable(_))));
    // One with a full disk may not have noticed the loss.
    let first = reachable.min_by_key(|server| server.fault != Some(ServerFault::Disconnected));
    let is_own = cx.is_disconnected()
        && (is_firing || first.is_none_or(|server| server.name == cx.name()))
        && !health.others_have_quorum(&facts).await
        && (is_firing || !courier.is_reported_down(cx.name(), since, cx.clock.now()).await);
    is_own.then(|| corten_why::without_quorum(&facts, cx.name()))
}
