//! The memory and CPU that the monitoring features add to an idle server with some pods.

use std::time::Duration;

use anyhow::{Context, Result};
use corten_testkit::Sandbox;

use super::DashboardArgs;
use crate::figures::{Figure, Figures};
use crate::first_light::wait_for_api;
use crate::machine;
use crate::watch::Pods;

const MEMORY: Figure = Figure::at_most(30, "idle memory added, 20 pods (PSS)", "MiB", 10.0);
const CPU: Figure = Figure::at_most(31, "idle CPU added, 20 pods", "ms/s", 2.0);
const BASE_MEMORY: Figure = Figure::without_goal(32, "idle memory of the baseline (PSS)", "MiB");
const BASE_CPU: Figure = Figure::without_goal(33, "idle CPU of the baseline", "ms/s");

const PODS: usize = 20;
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// CPU time is counted in ticks of 10 ms.
const IDLE_TIME: Duration = Duration::from_secs(60);
const FEATURES_OFF: [&str; 3] = ["--metrics-history-size=0", "--log-archive-size=0", "--history-size=0"];

pub(super) fn measure(args: &DashboardArgs, figures: &mut Figures) -> Result<()> {
    for _ in 0..args.runs {
        // The two servers run side by side, so that other load on the machine affects both alike.
        let new = || Sandbox::new().context("the benchmark cannot run here");
        let mut sandboxes = [new()?, new()?];
        if let Some(baseline) = &args.baseline {
            sandboxes[1].set_program(&std::path::absolute(baseline)?);
        }
        let off: &[&str] = if args.baseline.is_some() { &[] } else { &FEATURES_OFF };
        let pids = [start(&mut sandboxes[0], &[])?, start(&mut sandboxes[1], off)?];
        std::thread::sleep(SETTLE_TIME);
        let before = [machine::cpu(pids[0])?, machine::cpu(pids[1])?];
        std::thread::sleep(IDLE_TIME);
        let usage = |index: usize| -> Result<(f64, f64)> {
            let cpu = (machine::cpu(pids[index])? - before[index]).as_secs_f64() * 1000.0 / IDLE_TIME.as_secs_f64();
            Ok((machine::daemon_pss(&sandboxes[index], pids[index])?, cpu))
        };
        let ((memory, cpu), (base_memory, base_cpu)) = (usage(0)?, usage(1)?);
        figures.add(MEMORY, memory - base_memory);
        figures.add(CPU, cpu - base_cpu);
        figures.add(BASE_MEMORY, base_memory);
        figures.add(BASE_CPU, base_cpu);
    }
    Ok(())
}

/// Starts a server with its pods, and returns its PID.
fn start(sandbox: &mut Sandbox, options: &[&str]) -> Result<u32> {
    sandbox.copy_program()?;
    sandbox.import("v1")?;
    sandbox.up().args(["--detach"]).args(options).run()?;
    sandbox.enter(|| {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let mut pods = Pods::new(&wait_for_api(sandbox).await?, 0).await?;
            let names: Vec<String> = (0..PODS).map(|number| format!("idle-{number}")).collect();
            for name in &names {
                pods.create(name).await?;
            }
            pods.ready(&names).await.map(drop)
        })
    })?;
    Ok(u32::try_from(sandbox.pid()?)?)
}
