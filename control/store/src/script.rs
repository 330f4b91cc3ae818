//! Transactions with all of etcd's features: ranges, ordered comparisons, an else branch and nesting.

use std::cmp::Ordering;
use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{Entry, Keys, LeaseId, OVERHEAD_BYTES};
use crate::snapshot::Snapshot;

/// Keys, in etcd's notation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The first key.
    pub start: Bytes,
    /// The first key after the range. Empty for the single key `start`; a zero byte for no limit.
    pub end: Bytes,
}

impl KeyRange {
    /// Returns the bounds, which are never reversed.
    #[must_use]
    pub fn bounds(&self) -> (Bound<Bytes>, Bound<Bytes>) {
        let end = match &self.end[..] {
            [] => Bound::Included(self.start.clone()),
            [0] => Bound::Unbounded,
            _ => Bound::Excluded(self.end.clone().max(self.start.clone())),
        };
        (Bound::Included(self.start.clone()), end)
    }

    /// Whether the range has this key.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => key == self.start,
            [0] => key >= &self.start[..],
            end => key >= &self.start[..] && key < end,
        }
    }
}

/// The field that a condition compares, and the value that it is compared with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    /// [`Entry::version`].
    Version(i64),
    /// [`Entry::create_revision`].
    CreateRevision(i64),
    /// [`Entry::mod_revision`].
    ModRevision(i64),
    /// [`Entry::value`].
    Value(Bytes),
    /// [`Entry::lease`].
    Lease(LeaseId),
}

/// How a field must compare with its operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// `=`
    Equal,
    /// `>`
    Greater,
    /// `<`
    Less,
    /// `!=`
    NotEqual,
}

/// A condition on all keys of a range. If it has none, numbers are 0 and a condition on the value fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The keys.
    pub range: KeyRange,
    /// The relation.
    pub relation: Relation,
    /// The operand.
    pub operand: Operand,
}

impl Condition {
    pub(crate) fn holds(&self, keys: &Keys) -> bool {
        let mut entries = keys.range(self.range.bounds()).map(|(_, entry)| entry).peekable();
        match entries.peek() {
            None => self.holds_for(None),
            Some(_) => entries.all(|entry| self.holds_for(Some(entry))),
        }
    }

    fn holds_for(&self, entry: Option<&Entry>) -> bool {
        let number = |field: fn(&Entry) -> u64, operand: &i64| entry.map_or(0, field).cast_signed().cmp(operand);
        let ordering = match (&self.operand, entry) {
            (Operand::Version(operand), _) => number(|entry| entry.version, operand),
            (Operand::CreateRevision(operand), _) => number(|entry| entry.create_revision, operand),
            (Operand::ModRevision(operand), _) => number(|entry| entry.mod_revision, operand),
            (Operand::Lease(operand), _) => entry.map_or(0, |entry| entry.lease).cmp(operand),
            (Operand::Value(operand), Some(entry)) => entry.value.cmp(operand),
            (Operand::Value(_), None) => return false,
        };
        match self.relation {
            Relation::Equal => ordering == Ordering::Equal,
            Relation::Greater => ordering == Ordering::Greater,
            Relation::Less => ordering == Ordering::Less,
            Relation::NotEqual => ordering != Ordering::Equal,
        }
    }
}

/// A transaction. All its conditions see the state before it, and it must change no key twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Script {
    /// Returns the state at this point.
    Read,
    /// Writes a key.
    Put {
        /// The key.
        key: Bytes,
        /// `None` keeps the value.
        value: Option<Bytes>,
        /// `None` keeps the lease.
        lease: Option<LeaseId>,
    },
    /// Deletes keys.
    Delete(KeyRange),
    /// Runs one of two branches.
    If {
        /// Conditions that must all hold for `then`.
        conditions: Vec<Condition>,
        /// The first branch.
        then: Vec<Script>,
        /// The second branch.
        otherwise: Vec<Script>,
    },
}

/// The result of the [`Script`] of the same name.
#[derive(Clone, Debug)]
pub enum ScriptResult {
    /// The state.
    Read(Snapshot),
    /// The previous entry.
    Put(Option<Entry>),
    /// The deleted keys.
    Delete(Vec<(Bytes, Entry)>),
    /// Whether the conditions held, and the results of that branch.
    If(bool, Vec<ScriptResult>),
}

impl Script {
    /// Whether any branch puts or deletes.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.any(&|step| matches!(step, Self::Put { .. } | Self::Delete(_)))
    }

    pub(crate) fn any(&self, matches: &dyn Fn(&Self) -> bool) -> bool {
        match self {
            Self::If { then, otherwise, .. } => then.iter().chain(otherwise).any(|step| step.any(matches)),
            step => matches(step),
        }
    }

    pub(crate) fn size(&self) -> usize {
        let range = |range: &KeyRange| range.start.len() + range.end.len();
        let condition = |condition: &Condition| match &condition.operand {
            Operand::Value(value) => OVERHEAD_BYTES + range(&condition.range) + value.len(),
            _ => OVERHEAD_BYTES + range(&condition.range),
        };
        OVERHEAD_BYTES
            + match self {
                Self::Read => 0,
                Self::Put { key, value, .. } => key.len() + value.as_ref().map_or(0, Bytes::len),
                Self::Delete(keys) => range(keys),
                Self::If { conditions, then, otherwise } => {
                    conditions.iter().map(condition).chain(then.iter().chain(otherwise).map(Self::size)).sum()
                }
            }
    }
}
