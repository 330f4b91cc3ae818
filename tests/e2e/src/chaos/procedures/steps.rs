//! Draws sequences of steps, and shrinks one that fails. Pure.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, anyhow, bail};
use clap::ValueEnum;
use corten_base::Random;

/// An operator's procedure, or a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Procedure {
    Backup,
    Snapshot,
    Prune,
    RestoreClaim,
    RestoreNamespace,
    RestoreInto,
    /// Restores the data of a machine that is off to another one, and then starts it again.
    RestoreNode,
    RestoreCluster,
    /// Restores the cluster on a machine with an empty disk, while the others are off.
    Recover,
    /// Restores a copy beside the cluster, with `--trial`.
    Trial,
    /// Does so without the flag.
    Copy,
    Rollback,
    /// Restores a snapshot on a server that has lost its store.
    Rebuild,
    Move,
    Convert,
    Expand,
    /// Fills a volume with copies of a file that share their blocks.
    Clone,
    /// Deploys a preview, saves a snapshot, and makes the preview permanent.
    Preview,
    /// Deletes a namespace, and applies its manifest again.
    Recreate,
    /// Deletes a namespace, and restores it.
    Undelete,
    Configure,
    Rejoin,
    RotateCa,
    /// Only the step's fault.
    Wait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Fault {
    /// SIGKILL for corten, whose containers keep running.
    Kill,
    /// Stops everything on the machine.
    Off,
}

/// Written as `PROCEDURE:SUBJECT:MACHINE[:FAULT]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) procedure: Procedure,
    /// Selects the application, and the backup or snapshot.
    pub(super) subject: usize,
    /// Selects the machine that the procedure or the fault concerns.
    pub(super) machine: usize,
    /// It occurs while the command runs.
    pub(super) fault: Option<Fault>,
}

/// The machines of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Layout {
    /// Three servers.
    Servers,
    /// One server, and a worker that has joined through the API's pool address.
    Worker,
}

/// A layout and its steps, separated by commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequence {
    pub(super) layout: Layout,
    pub(super) steps: Vec<Step>,
}

impl Procedure {
    /// Whether it is one command that can be repeated after a fault.
    fn is_repeatable(self) -> bool {
        use Procedure::{Backup, Convert, Move, Prune, RestoreClaim, RestoreNamespace, RotateCa};
        matches!(self, Backup | Prune | RestoreClaim | RestoreNamespace | Move | Convert | RotateCa)
    }
}

impl Sequence {
    /// Draws a sequence.
    #[must_use]
    pub fn draw(seed: u64, length: usize) -> Self {
        use Procedure::{Backup, Rollback, Snapshot, Wait};
        let random = Random::seeded(seed);
        // Most faults need an earlier state to return to, and a return to it.
        let procedures =
            [Procedure::value_variants(), &[Backup, Backup, Snapshot, Rollback, Rollback, Wait, Wait]].concat();
        let layout = Layout::value_variants()[random.below(2)];
        let step = |_| {
            let procedure = procedures[random.below(procedures.len())];
            let has_fault = procedure == Wait || (procedure.is_repeatable() && random.below(3) == 0);
            let fault = has_fault.then(|| Fault::value_variants()[random.below(2)]);
            Step { procedure, subject: random.below(6), machine: random.below(6), fault }
        };
        Self { layout, steps: (0..length).map(step).collect() }
    }

    /// Returns a sequence that still fails, and from which no step or fault can be removed.
    pub(super) fn shrink(mut self, mut fails: impl FnMut(&Self) -> bool) -> Self {
        let mut length = self.steps.len().div_ceil(2);
        while length > 0 {
            let mut start = 0;
            while start < self.steps.len() {
                let mut shorter = self.clone();
                shorter.steps.drain(start..self.steps.len().min(start + length));
                if !shorter.steps.is_empty() && fails(&shorter) { self = shorter } else { start += length }
            }
            length /= 2;
        }
        for index in 0..self.steps.len() {
            let mut calmer = self.clone();
            if self.steps[index].procedure != Procedure::Wait
                && calmer.steps[index].fault.take().is_some()
                && fails(&calmer)
            {
                self = calmer;
            }
        }
        self
    }
}

fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

fn parse<T: ValueEnum>(text: &str) -> anyhow::Result<T> {
    let known = || Vec::from_iter(T::value_variants().iter().map(word)).join(", ");
    T::from_str(text, false).map_err(|_| anyhow!("{text:?} is not one of {}", known()))
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}:{}", word(&self.procedure), self.subject, self.machine)?;
        self.fault.iter().try_for_each(|fault| write!(formatter, ":{}", word(fault)))
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&word(&self.layout))?;
        self.steps.iter().try_for_each(|step| write!(formatter, ",{step}"))
    }
}

impl FromStr for Sequence {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (layout, steps) = text.split_once(',').context("expected a layout and steps, such as servers,move:0:1")?;
        let step = |text: &str| match text.split(':').collect::<Vec<_>>()[..] {
            [procedure, subject, machine, ref fault @ ..] if fault.len() < 2 => Ok(Step {
                procedure: parse(procedure)?,
                subject: subject.parse()?,
                machine: machine.parse()?,
                fault: fault.first().map(|fault| parse(fault)).transpose()?,
            }),
            _ => bail!("{text:?} is not PROCEDURE:SUBJECT:MACHINE[:FAULT]"),
        };
        Ok(Self { layout: parse(layout)?, steps: steps.split(',').map(step).collect::<anyhow::Result<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sequence_can_be_replayed_from_its_text() {
        for sequence in (0..20).map(|seed| Sequence::draw(seed, 12)) {
            assert_eq!(sequence.to_string().parse::<Sequence>().unwrap(), sequence);
        }
    }

    #[test]
    fn shrinking_keeps_only_the_steps_that_matter() {
        let sequence: Sequence =
            "worker,backup:0:0,move:1:1:off,prune:0:0,wait:0:0:kill,expand:0:0,rollback:0:0".parse().unwrap();
        let has = |sequence: &Sequence, procedure| sequence.steps.iter().any(|step| step.procedure == procedure);
        let shrunk = sequence.shrink(|it| has(it, Procedure::Move) && has(it, Procedure::Rollback));
        assert_eq!(shrunk.to_string(), "worker,move:1:1,rollback:0:0");
    }
}
