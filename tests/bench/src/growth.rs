//! The CPU time per object at two cluster sizes, which shows costs that grow faster than the number of objects.

use anyhow::{Context, Result};
use http::Method;
use serde::Deserialize;
use serde_json::Value;

use super::clients::{Call, Clients};
use super::control_plane::{ControlPlane, Server, WITHOUT_HEARTBEATS};
use super::load::JSON;
use super::objects::cordon_nodes;

const FACTOR: usize = 10;
/// The cost per object may grow by this much.
const GOAL: f64 = 2.0;

/// Options of the growth benchmark.
#[derive(clap::Args)]
pub(crate) struct GrowthArgs {
    /// Number of objects in the smaller cluster; the larger has ten times as many
    #[arg(long, default_value_t = 300)]
    objects: usize,
    /// Measure only the rows whose names contain this
    #[arg(default_value = "")]
    filter: String,
}

#[derive(Deserialize)]
struct Case {
    name: String,
    /// Collections and their objects, in which `NAME` stands for a unique name.
    objects: Vec<(String, Value)>,
}

/// Runs the benchmark, each measurement on a fresh server. Returns a Markdown table.
pub(crate) fn growth(args: &GrowthArgs) -> Result<String> {
    let cases: Vec<Case> = serde_saphyr::from_str(include_str!("../manifests/growth.yaml"))?;
    let counts = [args.objects, args.objects * FACTOR];
    let mut table =
        format!("| objects | CPU each of {}, µs | of {} | ratio |\n|---|---|---|---|\n", counts[0], counts[1]);
    for case in cases.iter().filter(|case| case.name.contains(&args.filter)) {
        let measure = |count| {
            let cpu = Server::Corten.run(WITHOUT_HEARTBEATS, async |plane| case.create_and_delete(plane, count).await);
            cpu.with_context(|| case.name.clone())
        };
        let (small, large) = (measure(counts[0])?, measure(counts[1])?);
        let missed = if large / small > GOAL { ", **missed**" } else { "" };
        let row = format!("| {} | {small:.0} | {large:.0} | {:.1}{missed} |\n", case.name, large / small);
        eprint!("{row}");
        table += &row;
    }
    Ok(table)
}

impl Case {
    async fn create_and_delete(&self, plane: &ControlPlane<'_>, count: usize) -> Result<f64> {
        plane.create_namespace("bench").await?;
        cordon_nodes(&plane.target).await?;
        super::extensions::define_widgets(&plane.target).await?;
        let (mut creates, mut deletes) = (Vec::new(), Vec::new());
        for name in (0..count).map(|number| format!("object-{number}")) {
            for (path, object) in &self.objects {
                let mut object: Value = serde_json::from_str(&object.to_string().replace("NAME", &name))?;
                object["metadata"]["name"] = name.as_str().into();
                creates.push(Call::post(path, &object));
                deletes.push(Call::empty(Method::DELETE, format!("{path}/{name}?propagationPolicy=Background")));
            }
        }
        let (mut clients, mut cpu) = (Clients::with_count(&plane.target, 8).await?, 0.0);
        for calls in [creates, deletes] {
            cpu += plane.measure(async { clients.send(JSON, &calls.into()).await.map(|_| count) }).await?.cpu;
        }
        Ok(cpu)
    }
}
