//! The record of a revoked name.

use std::collections::BTreeMap;
use std::fmt;

use corten_base::{Random, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Revocations by user name.
pub type List = BTreeMap<String, Revocation>;

/// Marks the credentials that were issued after a revocation. It is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Generation(pub(crate) [u8; 6]);

impl fmt::Display for Generation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&hex::encode(self.0))
    }
}

impl From<Generation> for String {
    fn from(generation: Generation) -> Self {
        generation.to_string()
    }
}

impl TryFrom<String> for Generation {
    type Error = hex::FromHexError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        hex::FromHex::from_hex(text).map(Self)
    }
}

/// The latest revocation of a name. A later record compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Revocation {
    /// The store's epoch, which orders the records on both sides of a restore.
    epoch: u64,
    sequence: u64,
    /// The generation of the valid credentials.
    #[schemars(with = "String")]
    pub generation: Generation,
    /// Whether ID tokens, which carry no generation, are accepted again.
    pub allows_id_tokens: bool,
    /// The time of the revocation, for messages.
    pub time: Timestamp,
}

impl Revocation {
    /// Returns a record that revokes all credentials of a name.
    #[must_use]
    pub fn after(previous: Option<Self>, epoch: u64, time: Timestamp, random: &Random) -> Self {
        let bytes = random.bytes16();
        Self {
            epoch: previous.map_or(epoch, |previous| previous.epoch.max(epoch)),
            sequence: previous.map_or(1, |previous| previous.sequence.saturating_add(1)),
            generation: Generation(std::array::from_fn(|index| bytes[index])),
            allows_id_tokens: false,
            time,
        }
    }

    /// Whether it revokes a credential of this generation.
    #[must_use]
    pub fn covers(&self, generation: Option<Generation>) -> bool {
        generation != Some(self.generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_ordered_without_clocks() {
        let after = |previous, epoch, second| {
            Revocation::after(previous, epoch, Timestamp::from_second(second).unwrap(), &Random::system())
        };
        let first = after(None, 1, 900);
        let unblocked = Revocation { allows_id_tokens: true, ..first };
        let second = after(Some(unblocked), 0, 500);
        let restored = after(None, 2, 100);
        assert!(first < unblocked && unblocked < second && second < restored);
        assert!(restored.covers(None) && restored.covers(Some(second.generation)));
        assert!(!restored.covers(Some(restored.generation)));
    }
}
