//! Start time and write throughput of a single server.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use corten_testkit::Sandbox;

use crate::clients::fill;
use crate::figures::{Figure, Figures};
use crate::first_light::{milliseconds, wait_for_api};
use crate::load::{Protocol, Target};
use crate::objects::config_map;

/// For each measurement: this build, the baseline, and their ratio.
const FIGURES: [[Figure; 3]; 3] = [
    [
        Figure::without_goal(0, "first start, exec to /readyz", "ms"),
        Figure::without_goal(1, "the same, baseline", "ms"),
        Figure::at_most(2, "first start relative to the baseline", "%", 110.0),
    ],
    [
        Figure::without_goal(3, "create of 1 KiB ConfigMaps, 64 clients", "/s"),
        Figure::without_goal(4, "the same, baseline", "/s"),
        Figure::at_least(5, "creates relative to the baseline", "%", 90.0),
    ],
    [
        Figure::without_goal(6, "start with these objects after kill -9", "ms"),
        Figure::without_goal(7, "the same, baseline", "ms"),
        Figure::at_most(8, "this start relative to the baseline", "%", 110.0),
    ],
];

pub(super) fn measure(baseline: Option<&Path>, creates: usize, figures: &mut Figures) -> Result<()> {
    let before = baseline.map(|program| measure_build(Some(program), creates)).transpose()?;
    let now = measure_build(None, creates)?;
    for (index, [current, baseline, ratio]) in FIGURES.into_iter().enumerate() {
        figures.add(current, now[index]);
        if let Some(before) = before {
            figures.add(baseline, before[index]);
            figures.add(ratio, now[index] / before[index] * 100.0);
        }
    }
    Ok(())
}

/// Returns the values in the order of [`FIGURES`].
fn measure_build(program: Option<&Path>, creates: usize) -> Result<[f64; 3]> {
    let mut sandbox = Sandbox::new().context("the benchmark cannot run here")?;
    if let Some(program) = program {
        sandbox.set_program(&program.canonicalize().with_context(|| format!("cannot find {}", program.display()))?);
    }
    // Both builds start from the page cache.
    sandbox.copy_program()?;
    let start = async || {
        let (started, process) = (Instant::now(), sandbox.start_in_foreground()?);
        wait_for_api(&sandbox).await?;
        anyhow::Ok((process, milliseconds(started, Instant::now())))
    };
    let measured = sandbox.enter(|| {
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(async {
            let (process, first_start) = start().await?;
            let target = Target::from_sandbox(&sandbox, Protocol::Http2).await?;
            let rate = fill(&target, "/api/v1/namespaces/default/configmaps", creates, config_map).await?;
            drop(process);
            Ok([first_start, rate, start().await?.1])
        })
    });
    measured.with_context(|| std::fs::read_to_string(sandbox.dir().join("run.log")).unwrap_or_default())
}
