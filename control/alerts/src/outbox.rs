//! Delivers what the ledger owes. Each target has its own pace, so one that hangs delays no other.

use std::time::Duration;

use corten_admin_api::alerts::{Alert, Silence, TargetStatus};
use corten_base::Timestamp;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;
use tracing::Instrument;

use crate::send::REPEAT_INTERVAL;
use crate::target::Kind;
use crate::{Courier, Ledger};

/// DingTalk blocks a robot that sends more than 20 messages in a minute.
const SPACING: Duration = Duration::from_millis(3100);
/// More alerts than this share a message.
const MAX_SEPARATE: usize = 5;
const MAX_BATCH: usize = 20;

/// The deliveries in progress.
pub struct Outbox {
    courier: Courier,
    /// One for each target.
    lanes: Vec<Lane>,
    running: FuturesUnordered<BoxFuture<'static, (usize, Vec<Alert>, TargetStatus)>>,
}

#[derive(Clone)]
struct Lane {
    /// When it may send; `None` while it does.
    next: Option<Instant>,
    next_repetition: Instant,
    failures: usize,
}

impl Outbox {
    /// Creates an idle outbox.
    #[must_use]
    pub fn new(courier: Courier) -> Self {
        let lane = Lane { next: Some(Instant::now()), next_repetition: Instant::now(), failures: 0 };
        Self { lanes: vec![lane; courier.0.targets.len()], courier, running: FuturesUnordered::new() }
    }

    /// Starts the deliveries that are due. A heartbeat says that problems would be reported, so it needs `is_watching`.
    pub fn start(&mut self, ledger: &mut Ledger, silences: &[Silence], is_watching: bool, now: Timestamp) {
        let targets = &self.courier.0.targets;
        let instant = Instant::now();
        ledger.prune(targets, silences, now);
        for (index, (target, lane)) in targets.iter().zip(&mut self.lanes).enumerate() {
            if lane.next.is_none_or(|next| instant < next) {
                continue;
            }
            let mut alerts = ledger.owed(target, silences);
            let must_repeat = instant >= lane.next_repetition || lane.failures > 0;
            let is_due = match target.kind {
                Kind::Heartbeat => must_repeat && is_watching && !ledger.is_cut_off(targets),
                Kind::Alertmanager if must_repeat || !alerts.is_empty() => {
                    alerts.extend(ledger.known(target));
                    !alerts.is_empty()
                }
                _ if alerts.is_empty() => false,
                _ => {
                    // A message that the target refuses must not block the others.
                    let count = alerts.len();
                    alerts.rotate_left(lane.failures % count);
                    alerts.truncate(if count > MAX_SEPARATE && lane.failures == 0 { MAX_BATCH } else { 1 });
                    true
                }
            };
            if is_due {
                lane.next = None;
                lane.next_repetition = instant + REPEAT_INTERVAL;
                let span = tracing::debug_span!("delivery", alerts = ?Vec::from_iter(alerts.iter().map(|it| &it.id)));
                let log = |status: &TargetStatus| {
                    tracing::debug!(to = status.name, error = status.error, "the delivery has ended");
                };
                let delivery = self.courier.send(index, alerts.clone(), now).inspect(log).instrument(span);
                self.running.push(delivery.map(move |status| (index, alerts, status)).boxed());
            }
        }
    }

    /// Waits until a delivery ends, and records it. Cancel-safe.
    pub async fn finish(&mut self, ledger: &mut Ledger) {
        let Some((index, alerts, status)) = self.running.next().await else { return std::future::pending().await };
        let lane = &mut self.lanes[index];
        if let (Some(error), 0) = (&status.error, lane.failures) {
            tracing::warn!(error, "cannot send to the {}; retrying", status.name);
        }
        lane.failures = if status.error.is_some() { lane.failures + 1 } else { 0 };
        lane.next = Some(Instant::now() + SPACING * (1 << lane.failures.min(4)));
        ledger.record_delivery(&self.courier.0.targets[index], &alerts, status.error);
    }
}
