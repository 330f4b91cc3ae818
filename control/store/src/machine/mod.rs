//! The replicated state machine: every member applies the same entries in the same order and gets the same state.
//!
//! Architecture invariant: `apply` reads no clock and no randomness; the proposer puts both into the entry.

mod script;

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use imbl::{OrdMap, OrdSet};

use crate::command::{Command, LogId, Membership};
use crate::error::StoreError;
use crate::model::{Entry, Event, Keys, LeaseId, Op, Outcome, Revision, Txn};
use crate::script::ScriptResult;
use crate::snapshot::{EPOCH_KEY, epoch};

/// How much a restore raises the revision if the clock is wrong.
const REVISION_JUMP: Revision = 1_000_000_000;

/// The whole state. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StateMachine {
    pub(crate) revision: Revision,
    pub(crate) keys: Keys,
    pub(crate) leases: OrdMap<LeaseId, Lease>,
    /// The last entry applied.
    pub(crate) applied: LogId,
    /// The compaction revision: earlier history may be discarded.
    pub(crate) compacted: Revision,
    /// The members, and the entry that set them.
    pub(crate) membership: (LogId, Membership),
    /// IDs of former members.
    pub(crate) removed: BTreeSet<u64>,
}

/// A lease: its TTL and attached keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) ttl_millis: u64,
    pub(crate) keys: OrdSet<Bytes>,
}

/// The result of a command.
#[derive(Debug)]
pub(crate) enum Reply {
    Txn(Outcome),
    /// With the revision after the script.
    Script(Revision, ScriptResult),
    Done,
}

/// The result of a command, or the reason why it changed nothing.
pub(crate) type Applied = Result<Reply, StoreError>;

impl Default for StateMachine {
    fn default() -> Self {
        Self {
            revision: 1,
            keys: Keys::new(),
            leases: OrdMap::new(),
            applied: LogId::default(),
            compacted: 0,
            membership: Default::default(),
            removed: BTreeSet::new(),
        }
    }
}

impl StateMachine {
    /// Executes one command. `events` must be empty; if it receives any, they are the next revision.
    pub(crate) fn execute(&mut self, command: &Command, events: &mut Vec<Event>) -> Applied {
        match command {
            Command::Txn(txn) => return self.transact(txn, events).map(Reply::Txn),
            Command::Script(script) => {
                let result = script.run(self, events)?;
                return Ok(Reply::Script(self.finish(events), result));
            }
            Command::Grant { id, .. } if self.leases.contains_key(id) => return Err(StoreError::LeaseExists(*id)),
            Command::Grant { id, ttl_millis } => {
                self.leases.insert(*id, Lease { ttl_millis: *ttl_millis, keys: OrdSet::new() });
            }
            Command::Revoke { id } => {
                let lease = self.leases.remove(id).ok_or(StoreError::LeaseNotFound(*id))?;
                events.extend(lease.keys.iter().filter_map(|key| self.delete(key)));
                self.finish(events);
            }
            Command::Compact { revision } => self.compacted = self.compacted.max((*revision).min(self.revision)),
        }
        Ok(Reply::Done)
    }

    pub(crate) fn set_membership(&mut self, at: LogId, membership: &Membership) {
        self.removed.extend(self.membership.1.members.keys().filter(|id| !membership.members.contains_key(id)));
        self.membership = (at, membership.clone());
    }

    /// Returns the data as the start of a new cluster with one member, after a restore or a repair.
    ///
    /// Clients may have seen later revisions than this state has. All keys are therefore rewritten at a revision that
    /// the abandoned history cannot have reached: the time in microseconds, as no store commits a million per second.
    pub(crate) fn restarted(&self, now_micros: i64) -> Self {
        let now = Revision::try_from(now_micros).unwrap_or(0);
        // An epoch that is ahead of the clock would rank above the next restore on a new machine.
        let revision = if now > self.revision.max(REVISION_JUMP) { now } else { self.revision + REVISION_JUMP };
        let rewrite = |(key, entry): (&Bytes, &Entry)| {
            let value = entry.stamp.map_or_else(|| entry.value.clone(), |at| stamped(&unstamped(entry), at, revision));
            (key.clone(), Entry { value, mod_revision: revision, ..entry.clone() })
        };
        let (keys, leases) = (self.keys.iter().map(rewrite).collect(), self.leases.clone());
        let applied = LogId { term: 1, index: 1 };
        let mut machine = Self { revision: revision - 1, keys, leases, applied, ..Self::default() };
        let epoch = machine.put(&Bytes::from_static(EPOCH_KEY), revision.to_string().into(), None, 0);
        machine.finish(&[epoch]);
        machine
    }

    /// Returns the revision at which the data was last [restarted](Self::restarted), or 0.
    pub(crate) fn epoch(&self) -> u64 {
        epoch(&self.keys)
    }

    /// Returns the keys that clients wrote.
    pub(crate) fn objects(&self) -> impl Iterator<Item = (&Bytes, &Entry)> {
        self.keys.iter().filter(|(key, _)| *key != EPOCH_KEY)
    }

    fn transact(&mut self, txn: &Txn, events: &mut Vec<Event>) -> Result<Outcome, StoreError> {
        if !txn.compare.iter().all(|compare| compare.holds(self.keys.get(compare.key()))) {
            let current = txn.compare.iter().map(|compare| self.keys.get(compare.key()).cloned()).collect();
            return Ok(Outcome::Conflict { revision: self.revision, current });
        }
        for op in &txn.then {
            if let Op::Put { lease, .. } = op {
                self.check_lease(*lease)?;
            }
        }
        let mut puts = Vec::new();
        for op in &txn.then {
            let event = match op {
                Op::Put { key, value, stamp, lease } => Some(self.put(key, value.clone(), *stamp, *lease)),
                Op::Delete { key } => self.delete(key),
            };
            let Some(event) = event else { continue };
            puts.extend(event.entry.clone());
            push(events, event);
        }
        Ok(Outcome::Committed { revision: self.finish(events), puts })
    }

    pub(crate) fn check_lease(&self, id: LeaseId) -> Result<(), StoreError> {
        if id == 0 || self.leases.contains_key(&id) { Ok(()) } else { Err(StoreError::LeaseNotFound(id)) }
    }

    /// Writes a key as part of the next revision.
    pub(crate) fn put(&mut self, key: &Bytes, value: Bytes, stamp: Option<u32>, lease: LeaseId) -> Event {
        let (revision, previous) = (self.revision + 1, self.keys.get(key).cloned());
        let entry = Entry {
            value: stamp.map(|at| stamped(&value, at, revision)).unwrap_or(value),
            create_revision: previous.as_ref().map_or(revision, |entry| entry.create_revision),
            mod_revision: revision,
            version: previous.as_ref().map_or(0, |entry| entry.version) + 1,
            lease,
            stamp,
        };
        self.reattach_lease(key, previous.as_ref().map_or(0, |entry| entry.lease), lease);
        self.keys.insert(key.clone(), entry.clone());
        Event { key: key.clone(), entry: Some(entry), previous, revision }
    }

    /// Deletes a key as part of the next revision.
    pub(crate) fn delete(&mut self, key: &Bytes) -> Option<Event> {
        let previous = self.keys.remove(key)?;
        self.reattach_lease(key, previous.lease, 0);
        Some(Event { key: key.clone(), entry: None, previous: Some(previous), revision: self.revision + 1 })
    }

    /// Adds a key that was read from a file.
    pub(crate) fn load(&mut self, key: Bytes, entry: Entry) {
        self.reattach_lease(&key, 0, entry.lease);
        self.keys.insert(key, entry);
    }

    /// Ends a command, and returns the revision after it.
    fn finish(&mut self, events: &[Event]) -> Revision {
        self.revision += u64::from(!events.is_empty());
        self.revision
    }

    /// Moves a key from one lease to another; 0 is none.
    fn reattach_lease(&mut self, key: &Bytes, from: LeaseId, to: LeaseId) {
        if from == to {
            return;
        }
        if let Some(lease) = self.leases.get_mut(&from) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.leases.get_mut(&to) {
            lease.keys.insert(key.clone());
        }
    }
}

/// Adds an event. Multiple changes of one key in a transaction are coalesced.
fn push(events: &mut Vec<Event>, event: Event) {
    match events.iter_mut().find(|earlier| earlier.key == event.key) {
        Some(earlier) => earlier.entry = event.entry,
        None => events.push(event),
    }
}

/// `value` with the revision's digits inserted at `at` (at the end if `at` lies beyond it).
pub(crate) fn stamped(value: &Bytes, at: u32, revision: Revision) -> Bytes {
    let at = usize::try_from(at).unwrap_or(usize::MAX).min(value.len());
    let digits = revision.to_string();
    let mut bytes = BytesMut::with_capacity(value.len() + digits.len());
    bytes.extend_from_slice(&value[..at]);
    bytes.extend_from_slice(digits.as_bytes());
    bytes.extend_from_slice(&value[at..]);
    bytes.freeze()
}

/// Returns an entry's value as it was put.
pub(crate) fn unstamped(entry: &Entry) -> Bytes {
    let Some(at) = entry.stamp else { return entry.value.clone() };
    let digits = entry.mod_revision.to_string().len();
    let at = usize::try_from(at).unwrap_or(usize::MAX).min(entry.value.len().saturating_sub(digits));
    [&entry.value[..at], entry.value.get(at + digits..).unwrap_or_default()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Compare;

    fn put(key: &str, value: &str, lease: LeaseId) -> Op {
        Op::Put {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            stamp: None,
            lease,
        }
    }

    fn apply(machine: &mut StateMachine, command: Command) -> (Applied, Vec<Event>) {
        let mut events = Vec::new();
        (machine.execute(&command, &mut events), events)
    }

    fn txn(compare: Vec<Compare>, then: Vec<Op>) -> Command {
        Command::Txn(Txn { compare, then })
    }

    #[test]
    fn each_writing_transaction_is_one_revision() {
        let mut machine = StateMachine::default();
        let applied = apply(&mut machine, txn(vec![], vec![put("a", "1", 0), put("b", "2", 0)]));
        assert_eq!(machine.revision, 2);
        assert_eq!(applied.1.len(), 2);
        apply(&mut machine, txn(vec![], vec![Op::Delete { key: Bytes::from_static(b"none") }])).0.unwrap();
        assert_eq!(machine.revision, 2, "deleting nothing is no change");
        apply(&mut machine, txn(vec![], vec![put("a", "3", 0)])).0.unwrap();
        let a = machine.keys.get(&b"a"[..]).expect("a");
        assert_eq!((a.create_revision, a.mod_revision, a.version), (2, 3, 2));
    }

    #[test]
    fn a_failed_condition_writes_nothing() {
        let mut machine = StateMachine::default();
        apply(&mut machine, txn(vec![], vec![put("a", "1", 0)])).0.unwrap();
        let before = machine.clone();
        let key = Bytes::from_static(b"a");
        let applied = apply(&mut machine, txn(vec![Compare::ModRevision(key.clone(), 0)], vec![put("a", "2", 0)]));
        assert!(
            matches!(applied.0, Ok(Reply::Txn(Outcome::Conflict { revision: 2, ref current })) if current[0].is_some())
        );
        assert_eq!((machine.revision, &machine.keys), (before.revision, &before.keys));
        let applied = apply(&mut machine, txn(vec![Compare::ModRevision(key, 2)], vec![put("a", "2", 0)]));
        std::assert_matches!(applied.0, Ok(Reply::Txn(Outcome::Committed { revision: 3, .. })));
    }

    #[test]
    fn the_revision_is_stamped_where_asked() {
        let mut machine = StateMachine::default();
        let value = Bytes::from_static(br#"{"resourceVersion":""}"#);
        let key = Bytes::from_static(b"a");
        apply(&mut machine, txn(vec![], vec![Op::Put { key, value, stamp: Some(20), lease: 0 }])).0.unwrap();
        assert_eq!(machine.keys.get(&b"a"[..]).expect("a").value, &br#"{"resourceVersion":"2"}"#[..]);
    }

    #[test]
    fn revoking_a_lease_deletes_its_keys() {
        let mut machine = StateMachine::default();
        apply(&mut machine, Command::Grant { id: 7, ttl_millis: 1000 }).0.unwrap();
        apply(&mut machine, txn(vec![], vec![put("a", "1", 7), put("b", "1", 7), put("c", "1", 0)])).0.unwrap();
        apply(&mut machine, txn(vec![], vec![put("b", "2", 0)])).0.unwrap();
        let applied = apply(&mut machine, Command::Revoke { id: 7 });
        assert_eq!(applied.1.len(), 1);
        assert_eq!(machine.keys.keys().collect::<Vec<_>>(), [&b"b"[..], &b"c"[..]]);
        let (result, events) = apply(&mut machine, txn(vec![], vec![put("e", "1", 0), put("d", "1", 7)]));
        assert!(matches!(result, Err(StoreError::LeaseNotFound(7))) && events.is_empty() && machine.keys.len() == 2);
    }

    #[test]
    fn a_full_disk_accepts_only_deletions_and_small_updates() {
        let put = |key: &'static str, size| {
            let op = Op::Put { key: key.into(), value: Bytes::from(vec![0; size]), stamp: None, lease: 0 };
            Command::Txn(Txn { compare: vec![], then: vec![op] })
        };
        let mut machine = StateMachine::default();
        machine.execute(&put("old", 1), &mut Vec::new()).unwrap();
        let delete = Command::Txn(Txn { compare: vec![], then: vec![Op::Delete { key: "old".into() }] });
        let commands = [put("new", 1), put("old", 100_000), put("old", 10_000), delete, Command::Revoke { id: 1 }];
        assert_eq!(commands.map(|command| command.needs_space(&machine.keys)), [true, true, false, false, false]);
    }

    #[test]
    fn a_restart_rewrites_all_keys_at_a_much_later_revision() {
        let mut machine = StateMachine::default();
        let stamped = Op::Put { key: "a".into(), value: "<7>".into(), stamp: Some(1), lease: 0 };
        apply(&mut machine, txn(vec![], vec![stamped, put("b", "2", 0)])).0.unwrap();
        let restarted = machine.restarted(5_000_000_000);
        let values: Vec<_> = restarted.objects().map(|(_, entry)| (&entry.value[..], entry.mod_revision)).collect();
        assert_eq!(values, [(&b"<50000000007>"[..], 5_000_000_000), (&b"2"[..], 5_000_000_000)]);
        assert_eq!([&machine, &restarted].map(StateMachine::epoch), [0, 5_000_000_000]);
        assert_eq!(restarted.restarted(0).revision, 6_000_000_000, "also with a wrong clock");
        assert_eq!(restarted.restarted(5_060_000_000).epoch(), 5_060_000_000, "also a minute after the last restore");
    }
}
