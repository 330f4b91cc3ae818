//! The dashboard in Chromium. `front/dashboard/web/e2e/benchmark.js` takes the measurements.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_testkit::Sandbox;

use super::DashboardArgs;
use crate::figures::{Figure, Figures};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../front/dashboard/web/e2e/benchmark.js");
const TIMEOUT: Duration = Duration::from_secs(900);

/// The figures by their names in the script's output.
const FIGURES: [(&str, Figure); 7] = [
    ("bundle", Figure::at_most(0, "transferred until the overview is shown", "KB", 300.0)),
    ("paint", Figure::at_most(1, "first paint, empty cache", "ms", 500.0)),
    ("overview", Figure::without_goal(2, "overview shown, empty cache", "ms")),
    ("list", Figure::without_goal(3, "list of 10,000 pods shown", "ms")),
    ("events", Figure::without_goal(4, "pod changes while scrolling", "/s")),
    ("frames", Figure::at_least(5, "frames while scrolling", "/s", 50.0)),
    ("slowFrame", Figure::without_goal(6, "frame time while scrolling, p99", "ms")),
];

pub(super) fn measure(args: &DashboardArgs, figures: &mut Figures) -> Result<()> {
    let chromium = std::env::var_os("CORTEN_CHROMIUM").context("CORTEN_CHROMIUM is not set")?;
    let sandbox = Sandbox::new().context("this machine cannot run a cluster")?;
    sandbox.start()?;
    let script = sandbox.inside([Path::new("node"), Path::new(SCRIPT)]).args([args.runs.to_string()]);
    let script = script.env("CORTEN_BIN", sandbox.program()).env("KUBECONFIG", sandbox.kubeconfig());
    let output = script.env("CORTEN_CHROMIUM", chromium).timeout(TIMEOUT).run()?;
    let values: HashMap<String, Vec<f64>> = serde_json::from_str(&output)?;
    for (name, figure) in FIGURES {
        let runs = values.get(name).with_context(|| format!("the script did not measure {name}"))?;
        runs.iter().for_each(|&value| figures.add(figure, value));
    }
    Ok(())
}
