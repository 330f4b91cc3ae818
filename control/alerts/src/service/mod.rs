//! Runs alerts on a server. The leader sends them, and a server without a quorum reports that by itself.

mod leader;
mod quorum;
mod routes;

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::alerts::{Silence, State};
use corten_admin_api::routes::ALERTS;
use corten_base::metrics::{Exposition, MetricType};
use corten_config::Configuration;
use corten_health::{Health, HealthSource, gauge};
use corten_jobs::{Job, Next, RunsOn, async_trait};
use corten_server::ServerContext;
use corten_store::{Backup, Format, Record, Snapshot, Txn};
use corten_why::Facts;
use tokio::sync::Semaphore;

use crate::ledger::Ledger;
use crate::settings::Settings;

static LEDGER: Record<Ledger> = Record::new("the alerts", "/registry/corten-alerts/v1/ledger", 1);
static SILENCES: Record<Vec<Silence>> = Record::new("the silences", "/registry/corten-alerts/v1/silences", 1);
/// How often the timers of diagnoses and deliveries are checked.
const TICK: Duration = Duration::from_secs(1);

/// Adds the route, and starts the jobs. The other features must have added their facts to `health`.
pub fn start(cx: &Arc<ServerContext>, health: &Arc<Health>) {
    let alerts = Arc::new(Alerts { cx: Arc::clone(cx), health: Arc::clone(health), tests: Semaphore::new(1) });
    health.add_source(Arc::clone(&alerts) as _);
    cx.serve(ALERTS, &alerts, routes::handle);
    for (name, runs_on) in [("alerts", RunsOn::Leader), ("quorum-alert", RunsOn::Each)] {
        cx.jobs.add(name, runs_on, Sender { alerts: Arc::clone(&alerts), runs_on, settings: Settings::default() });
    }
}

/// Prepares a snapshot for a restore. The targets have had other messages since it was taken, so its ledger would repeat
/// resolutions, and hold back the problems that return with it.
pub fn reset(snapshot: &mut Backup) {
    snapshot.delete(&LEDGER.key().to_owned().into());
}

/// Describes the records of this crate.
#[must_use]
pub fn formats() -> Vec<Format> {
    vec![LEDGER.format(), SILENCES.format()]
}

struct Alerts {
    cx: Arc<ServerContext>,
    health: Arc<Health>,
    /// Allows one test at a time.
    tests: Semaphore,
}

impl Alerts {
    /// Returns the current options.
    fn settings(&self) -> Settings {
        self.settings_of(&self.cx.config.current())
    }

    /// The options were validated when they were set.
    fn settings_of(&self, config: &Configuration) -> Settings {
        let mut settings = Settings::of(&config.options).unwrap_or_default();
        if config.options.passive {
            settings.targets.clear();
        }
        if settings.cluster.is_empty() && !settings.targets.is_empty() {
            settings.cluster = self.cx.pki.cluster_fingerprint().chars().take(8).collect();
        }
        let host = config.options.certificate_names().into_iter().find(|name| !name.contains([':', '*']));
        let own = config.node().api_address();
        let address = host.map_or_else(|| own.to_string(), |host| format!("{host}:{}", own.port()));
        Settings { dashboard: format!("https://{address}/ui/"), epoch: self.cx.store.snapshot().epoch(), ..settings }
    }

    /// Returns the silences that have not ended. Unreadable ones silence nothing.
    fn silences(&self, snapshot: &Snapshot) -> Vec<Silence> {
        let (mut silences, now) = (SILENCES.read(snapshot).ok().flatten().unwrap_or_default(), self.cx.clock.now());
        silences.retain(|silence| silence.until > now);
        silences
    }
}

/// Without a readable ledger, nothing is known of the alerts and their targets.
impl HealthSource for Alerts {
    fn add_facts(&self, snapshot: &Snapshot, facts: &mut Facts) {
        if let Ok(ledger) = LEDGER.read(snapshot) {
            facts.alert_targets = ledger.unwrap_or_default().statuses(&self.settings().targets);
        }
    }

    fn add_metrics(&self, snapshot: &Snapshot, out: &mut Exposition) {
        let Ok(ledger) = LEDGER.read(snapshot).map(Option::unwrap_or_default) else { return };
        let firing = ledger.alerts().filter(|alert| alert.state == State::Firing).count();
        gauge(out, "corten_alerts_firing", "Alerts that are firing, including silenced ones.", firing);
        out.family("corten_alert_target_failing", MetricType::Gauge, "Whether the last delivery to a target failed.");
        for target in ledger.statuses(&self.settings().targets) {
            out.count(&[("target", &target.name)], target.error.is_some());
        }
    }
}

/// Sends the leader's alerts or that of a lost quorum, and starts over when the options change.
struct Sender {
    alerts: Arc<Alerts>,
    runs_on: RunsOn,
    /// Those of the last pass.
    settings: Settings,
}

#[async_trait]
impl Job for Sender {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let (alerts, cx) = (&*self.alerts, &self.alerts.cx);
        self.settings = alerts.settings();
        let work = async {
            match (self.runs_on, self.settings.targets.is_empty()) {
                (RunsOn::Leader, false) => {
                    return leader::run(alerts, &self.settings).await.map(|()| Next::After(TICK));
                }
                (RunsOn::Each, false) => quorum::run(alerts, &self.settings).await,
                // A later target must not receive the alerts of an earlier time.
                (RunsOn::Leader, true) if LEDGER.exists(&cx.store.snapshot()) => {
                    cx.config.reconciled().await;
                    cx.store.transact(Txn { compare: Vec::new(), then: vec![LEDGER.delete()] }).await?;
                }
                (_, true) => {}
            }
            Ok(Next::OnChange)
        };
        tokio::select! {
            biased;
            () = self.options_changed() => Ok(Next::After(Duration::ZERO)),
            result = Box::pin(work) => result,
        }
    }

    async fn changed(&mut self) {
        self.options_changed().await;
    }
}

impl Sender {
    async fn options_changed(&self) {
        self.alerts.cx.config.matches(|config| self.alerts.settings_of(config) != self.settings).await;
    }
}
