//! Connects alerts to the store. The leader sends them, and a server without a quorum reports that by itself.

mod leader;
mod quorum;
mod routes;

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::alerts::Silence;
use corten_alerts::{Ledger, Settings};
use corten_apiserver::Server;
use corten_base::{Tasks, Timestamp};
use corten_store::{Backup, Op, Snapshot, Txn};
use futures::FutureExt;

use crate::health::{Health, client_certificates};
use crate::records::{read, write};

const LEDGER: &str = "/registry/corten-alerts/v1/ledger";
const SILENCES: &str = "/registry/corten-alerts/v1/silences";
/// How often the timers of diagnoses and deliveries are checked.
const TICK: Duration = Duration::from_secs(1);

pub(crate) fn start(server: &Server, health: &Arc<Health>, tasks: &Tasks) {
    routes::serve(server, health);
    tasks.spawn("alerts", tasks.cancelled().run_until_cancelled_owned(run(Arc::clone(health)).boxed()).map(drop));
}

/// Starts over when the options change. Without a target, nothing runs.
async fn run(health: Arc<Health>) {
    let mut updates = health.live.subscribe();
    loop {
        let current = settings(&health);
        let changed = async { while updates.changed().await.is_ok() && settings(&health) == current {} };
        let work = async {
            if current.targets.is_empty() {
                discard_ledger(&health).await;
                return std::future::pending().await;
            }
            tokio::join!(leader::run(&health, &current).boxed(), quorum::run(&health, &current).boxed());
        };
        tokio::select! {
            biased;
            () = changed => {}
            () = work => {}
        }
    }
}

/// A later target must not receive the alerts of an earlier time.
async fn discard_ledger(health: &Health) {
    health.live.reconciled().await;
    if leader::is_leader(health) && health.store.snapshot().get(LEDGER.as_bytes()).is_some() {
        let delete = Txn { compare: Vec::new(), then: vec![Op::Delete { key: LEDGER.into() }] };
        if let Err(error) = health.store.transact(delete).await {
            tracing::debug!(%error, "cannot delete the state of alerts");
        }
    }
}

/// Prepares a snapshot for a restore. The targets have had other messages since it was taken, so its ledger would repeat
/// resolutions, and hold back the problems that return with it.
pub fn reset_alerts(snapshot: &mut Backup) {
    for key in [LEDGER, client_certificates::KEY] {
        snapshot.delete(&key.into());
    }
}

/// Returns the current options. They were validated when they were set.
pub(crate) fn settings(health: &Health) -> Settings {
    let config = health.live.current();
    let mut settings = config.options.alerts().unwrap_or_default();
    if config.options.passive {
        settings.targets.clear();
    }
    if settings.cluster.is_empty() && !settings.targets.is_empty() {
        settings.cluster = health.pki.cluster_fingerprint().chars().take(8).collect();
    }
    let host = config.options.certificate_names().into_iter().find(|name| !name.contains([':', '*']));
    let own = config.node().api_address();
    let address = host.map_or_else(|| own.to_string(), |host| format!("{host}:{}", own.port()));
    Settings { dashboard: format!("https://{address}/ui/"), epoch: health.store.snapshot().epoch(), ..settings }
}

/// Returns the ledger and its revision.
pub(crate) fn read_ledger(snapshot: &Snapshot) -> (Ledger, u64) {
    read(snapshot, LEDGER)
}

fn read_silences(snapshot: &Snapshot, now: Timestamp) -> (Vec<Silence>, u64) {
    let (mut silences, revision) = read::<Vec<Silence>>(snapshot, SILENCES);
    silences.retain(|silence| silence.until > now);
    (silences, revision)
}
