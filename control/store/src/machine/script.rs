//! Runs a [`Script`] against the state machine.

use bytes::Bytes;

use crate::error::StoreError;
use crate::machine::StateMachine;
use crate::model::{Entry, Event, LeaseId};
use crate::script::{KeyRange, Script, ScriptResult};
use crate::snapshot::Snapshot;

impl Script {
    /// Runs the script. On error nothing has changed.
    pub(crate) fn run(&self, machine: &mut StateMachine, events: &mut Vec<Event>) -> Result<ScriptResult, StoreError> {
        Ok(self.resolve(machine)?.run(machine, events))
    }

    fn resolve(&self, machine: &StateMachine) -> Result<Step<'_>, StoreError> {
        Ok(match self {
            Self::Read => Step::Read,
            Self::Put { key, value, lease } => {
                let current = || machine.keys.get(key).ok_or(StoreError::KeyNotFound);
                let value = value.clone().map_or_else(|| current().map(|entry| entry.value.clone()), Ok)?;
                let lease = lease.map_or_else(|| current().map(|entry| entry.lease), Ok)?;
                machine.check_lease(lease)?;
                Step::Put(key, value, lease)
            }
            Self::Delete(range) => Step::Delete(range),
            Self::If { conditions, then, otherwise } => {
                let holds = conditions.iter().all(|condition| condition.holds(&machine.keys));
                let branch = if holds { then } else { otherwise };
                Step::Branch(holds, branch.iter().map(|step| step.resolve(machine)).collect::<Result<_, _>>()?)
            }
        })
    }
}

/// A script whose branches are chosen and whose puts are valid.
enum Step<'a> {
    Read,
    Put(&'a Bytes, Bytes, LeaseId),
    Delete(&'a KeyRange),
    Branch(bool, Vec<Step<'a>>),
}

impl Step<'_> {
    fn run(self, machine: &mut StateMachine, events: &mut Vec<Event>) -> ScriptResult {
        match self {
            Self::Read => ScriptResult::Read(Snapshot::new(
                machine.revision + u64::from(!events.is_empty()),
                machine.keys.clone(),
            )),
            Self::Put(key, value, lease) => {
                let event = machine.put(key, value, None, lease);
                let previous = event.previous.clone();
                events.push(event);
                ScriptResult::Put(previous)
            }
            Self::Delete(range) => {
                let deleted: Vec<(Bytes, Entry)> =
                    machine.keys.range(range.bounds()).map(|(key, entry)| (key.clone(), entry.clone())).collect();
                events.extend(deleted.iter().filter_map(|(key, _)| machine.delete(key)));
                ScriptResult::Delete(deleted)
            }
            Self::Branch(holds, steps) => {
                ScriptResult::If(holds, steps.into_iter().map(|step| step.run(machine, events)).collect())
            }
        }
    }
}
