//! The CPU that alerts add to a server with 1,000 idle pods. Two clusters run side by side, and only one has a target.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::alerts::{Webhook, corten};
use corten_testkit::Sandbox;

use super::{DashboardArgs, why};
use crate::figures::{Figure, Figures};
use crate::machine;

const CPU: Figure = Figure::at_most(40, "idle CPU added by alerts, 1,000 pods", "ms/s", 2.0);
const BASE_CPU: Figure = Figure::without_goal(41, "idle CPU without a target, 1,000 pods", "ms/s");

/// Longer than the follow-up of the last change.
const SETTLE_TIME: Duration = Duration::from_secs(45);
/// Three runs include one diagnosis of everything.
const IDLE_TIME: Duration = Duration::from_secs(200);

pub(super) fn measure(args: &DashboardArgs, figures: &mut Figures) -> Result<()> {
    let new = || Sandbox::new().context("the benchmark cannot run here");
    let servers = [new()?, new()?];
    let _fleets = [why::start(&servers[0], 10, Vec::new())?, why::start(&servers[1], 10, Vec::new())?];
    let webhook = Webhook::start(&servers[0])?;
    corten(
        &servers[0],
        &["config", "set", "alert-url", &webhook.url("/"), "alert-heartbeat-url", &webhook.url("/beat")],
    )
    .run()?;
    std::thread::sleep(SETTLE_TIME);
    let cpu = |index: usize| anyhow::Ok(machine::cpu(servers[index].pid()?.try_into()?)?.as_secs_f64() * 1000.0);
    let before = [cpu(0)?, cpu(1)?];
    let time = IDLE_TIME * args.runs.try_into()?;
    std::thread::sleep(time);
    let [with, without] = [cpu(0)? - before[0], cpu(1)? - before[1]].map(|used| used / time.as_secs_f64());
    figures.add(CPU, with - without);
    figures.add(BASE_CPU, without);
    ensure!(webhook.alerts("/").is_empty(), "the cluster is not healthy: {:?}", webhook.alerts("/"));
    ensure!(webhook.requests("/beat").len() >= 3 * args.runs, "alerts did not run");
    Ok(())
}
