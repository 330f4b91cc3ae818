//! Medians, percentiles and the table of results.

use std::collections::BTreeMap;

/// A benchmark metric.
#[derive(Clone, Copy, Debug)]
pub(super) struct Figure {
    /// Row in the results table.
    row: usize,
    /// Label in the results table.
    name: &'static str,
    unit: &'static str,
    goal: Goal,
}

/// Target value of a figure.
#[derive(Clone, Copy, Debug)]
enum Goal {
    AtMost(f64),
    AtLeast(f64),
    /// No target; the figure is a baseline for others.
    None,
}

impl Figure {
    /// Creates a figure where lower is better.
    pub(super) const fn at_most(row: usize, name: &'static str, unit: &'static str, goal: f64) -> Self {
        Self { row, name, unit, goal: Goal::AtMost(goal) }
    }

    /// Creates a figure where higher is better.
    pub(super) const fn at_least(row: usize, name: &'static str, unit: &'static str, goal: f64) -> Self {
        Self { row, name, unit, goal: Goal::AtLeast(goal) }
    }

    /// Creates a figure without a goal.
    pub(super) const fn without_goal(row: usize, name: &'static str, unit: &'static str) -> Self {
        Self { row, name, unit, goal: Goal::None }
    }
}

/// Measured values by figure.
#[derive(Default)]
pub(super) struct Figures(BTreeMap<usize, (Figure, Vec<f64>)>);

impl Figures {
    pub(super) fn add(&mut self, figure: Figure, value: f64) {
        self.0.entry(figure.row).or_insert_with(|| (figure, Vec::new())).1.push(value);
    }

    /// Renders the medians as a Markdown table.
    pub(super) fn table(&self) -> String {
        let mut text = "| figure | goal | median | all runs |\n|---|---|---|---|\n".to_owned();
        for (Figure { name, unit, goal, .. }, values) in self.0.values() {
            let all: Vec<String> = values.iter().map(|value| format!("{value:.1}")).collect();
            let median = percentile(values, 50);
            let (goal, missed) = match *goal {
                Goal::AtMost(goal) => (format!("≤ {goal} {unit}"), median > goal),
                Goal::AtLeast(goal) => (format!("≥ {goal} {unit}"), median < goal),
                Goal::None => (String::new(), false),
            };
            let missed = if missed { " (missed)" } else { "" };
            text += &format!("| {name} | {goal} | {median:.1} {unit}{missed} | {} |\n", all.join(", "));
        }
        text
    }
}

/// Returns the nearest-rank percentile, or 0 for an empty slice.
pub(super) fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_uses_nearest_rank() {
        let values = [5.0, 1.0, 4.0, 2.0, 3.0];
        assert_eq!([50, 99, 1].map(|percent| percentile(&values, percent)), [3.0, 5.0, 1.0]);
        assert_eq!(percentile(&[], 50), 0.0);
    }

    #[test]
    fn table_marks_missed_goals() {
        let mut figures = Figures::default();
        figures.add(Figure::at_most(0, "start", "ms", 10.0), 12.0);
        figures.add(Figure::at_least(1, "writes", "/s", 10.0), 12.0);
        let table = figures.table();
        assert!(table.contains("| start | ≤ 10 ms | 12.0 ms (missed) | 12.0 |\n"), "{table}");
        assert!(table.contains("| writes | ≥ 10 /s | 12.0 /s | 12.0 |\n"), "{table}");
    }
}
