//! Alternates between Corten and a peer, and reports the ratios of their costs.

use std::path::PathBuf;

use anyhow::Result;

use super::control_plane::{Cost, Server};
use super::figures::percentile;

/// Shorter tables have unlike rows.
const MIN_ROWS_FOR_MEAN: usize = 4;

/// Options of the benchmarks that compare two control planes.
#[derive(clap::Args)]
pub(super) struct Comparison {
    /// Number of runs; medians are printed
    #[arg(long, default_value_t = 3)]
    pub(super) runs: usize,
    /// Compare with another build of corten instead of upstream
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// Measure only Corten, for profiling
    #[arg(long, conflicts_with = "baseline")]
    alone: bool,
}

/// Goals relative to upstream.
#[derive(Clone, Copy, Default)]
pub(super) struct Goals {
    pub(super) min_rate: Option<f64>,
    pub(super) max_cpu: Option<f64>,
}

/// One measurement of one control plane.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) goals: Goals,
    pub(super) cost: Cost,
}

impl Comparison {
    /// Returns a Markdown table. `measure` must return the same rows for each server.
    pub(super) fn table(&self, measure: impl Fn(Server<'_>) -> Result<Vec<Row>>) -> Result<String> {
        let peer = self.baseline.as_deref().map_or(Server::Upstream, Server::Baseline);
        let mut runs = Vec::new();
        for run in 1..=self.runs {
            runs.push(if self.alone {
                [measure(Server::Corten)?, Vec::new()]
            } else {
                alternate(run, peer, &measure)?
            });
            eprintln!("run {run} of {} is done", self.runs);
        }
        Ok(render(&runs, self.baseline.is_none()))
    }
}

/// Returns the results of Corten and its peer. The one that goes first changes with each run.
pub(super) fn alternate<'a, T>(
    run: usize,
    peer: Server<'a>,
    measure: impl Fn(Server<'a>) -> Result<T>,
) -> Result<[T; 2]> {
    if run.is_multiple_of(2) {
        let peer = measure(peer)?;
        return Ok([measure(Server::Corten)?, peer]);
    }
    Ok([measure(Server::Corten)?, measure(peer)?])
}

fn render(runs: &[[Vec<Row>; 2]], has_goals: bool) -> String {
    let mut text = "| work | per second | peer | ratio (range) | CPU, µs | peer | ratio (range) |\n".to_owned();
    text += "|---|---|---|---|---|---|---|\n";
    for (index, row) in runs.iter().take(1).flat_map(|[own, _]| own).enumerate() {
        let cells = |value: fn(Cost) -> f64, is_missed: &dyn Fn(f64) -> bool| {
            let [own, peer]: [Vec<f64>; 2] =
                [0, 1].map(|side| runs.iter().filter_map(|run| Some(value(run[side].get(index)?.cost))).collect());
            if peer.is_empty() {
                return format!("{} | |", number(percentile(&own, 50)));
            }
            let ratios: Vec<f64> = own.iter().zip(&peer).map(|(own, peer)| own / peer).collect();
            let missed = if has_goals && is_missed(percentile(&ratios, 50)) { ", **missed**" } else { "" };
            let [own, peer] = [own, peer].map(|values| number(percentile(&values, 50)));
            let [ratio, low, high] = [50, 0, 100].map(|percent| number(percentile(&ratios, percent)));
            format!("{own} | {peer} | {ratio} ({low} to {high}){missed}")
        };
        let rate = cells(|cost| cost.rate, &|ratio| row.goals.min_rate.is_some_and(|goal| ratio < goal));
        let cpu = cells(|cost| cost.cpu, &|ratio| row.goals.max_cpu.is_some_and(|goal| ratio > goal));
        text += &format!("| {} | {rate} | {cpu} |\n", row.name);
    }
    if runs.first().is_some_and(|[_, peer]| peer.len() >= MIN_ROWS_FOR_MEAN) {
        let [rate, cpu] = [|cost: Cost| cost.rate, |cost: Cost| cost.cpu].map(|value| geometric_mean(runs, value));
        text += &format!("| geometric mean | | | {} | | | {} |\n", number(rate), number(cpu));
    }
    text
}

/// Returns the geometric mean of the rows' median ratios.
fn geometric_mean(runs: &[[Vec<Row>; 2]], value: fn(Cost) -> f64) -> f64 {
    let rows = runs.first().map_or(0, |[own, _]| own.len());
    let ratios =
        |row: usize| Vec::from_iter(runs.iter().map(|[own, peer]| value(own[row].cost) / value(peer[row].cost)));
    ((0..rows).map(|row| percentile(&ratios(row), 50).ln()).sum::<f64>() / rows as f64).exp()
}

fn number(value: f64) -> String {
    let decimals = [20.0, 2.0, 0.2].iter().filter(|limit| value < **limit).count();
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_taken_within_each_run() {
        let goals = Goals { min_rate: Some(5.0), max_cpu: Some(0.1) };
        let rows = |rate, cpu| vec![Row { name: "get".into(), goals, cost: Cost { rate, cpu } }];
        let runs =
            [(600.0, 100.0), (1000.0, 250.0), (1400.0, 200.0)].map(|(own, peer)| [rows(own, 30.0), rows(peer, 200.0)]);
        let expected = "| get | 1000 | 200 | 6.0 (4.0 to 7.0) | 30 | 200 | 0.150 (0.150 to 0.150), **missed** |";
        assert_eq!(render(&runs, true).lines().last(), Some(expected));
    }

    #[test]
    fn a_long_table_ends_with_the_geometric_means() {
        let row = |rate: f64| Row { name: "get".into(), goals: Goals::default(), cost: Cost { rate, cpu: 1.0 / rate } };
        let runs = [[[2.0, 8.0, 1.0, 16.0], [1.0; 4]].map(|rates| Vec::from(rates.map(row)))];
        assert_eq!(render(&runs, true).lines().last(), Some("| geometric mean | | | 4.0 | | | 0.25 |"));
    }
}
