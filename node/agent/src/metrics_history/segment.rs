//! The format of a history segment. Performs no I/O.
//!
//! A segment is a sequence of frames, one per sampling time: the length and the CRC-32 of the payload as little-endian
//! `u32`, then the payload. That is the Unix time, then for each subject its index, a byte with one bit per value that
//! is present, and those values. The first use of an index is followed by the length and the JSON of its subject. All
//! numbers in the payload are LEB128. A segment is read up to its first damaged frame.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};

use serde::{Deserialize, Serialize};

use crate::varint::{put, take};

/// The series of nodes and pods in the order of [`Values`], each with the number of stored units in one unit of the API.
const SERIES: [(&str, f64); 7] = [
    ("cpu", 1e6),
    ("memory", 1.0),
    ("networkReceive", 1.0),
    ("networkTransmit", 1.0),
    ("diskRead", 1.0),
    ("diskWrite", 1.0),
    ("diskUsed", 1.0),
];

/// One value per series; `None` if it was not measured.
pub(super) type Values = [Option<u64>; SERIES.len()];

/// The kind of a subject, which determines the meaning of its values. Version 1 has only the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// A pod, or the node if the namespace is empty.
    #[default]
    Usage,
    Ingress,
    HttpRoute,
    Claim,
}

impl Kind {
    /// Returns its series, in the form of [`SERIES`].
    pub(super) fn series(self) -> &'static [(&'static str, f64)] {
        match self {
            Self::Usage => &SERIES,
            Self::Ingress | Self::HttpRoute => &[("requests", 1e9), ("errors", 1e9), ("duration", 1e9)],
            Self::Claim => &[("diskUsed", 1.0)],
        }
    }

    fn is_usage(&self) -> bool {
        *self == Self::Usage
    }
}

/// The source of a sample.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Subject {
    #[serde(default, skip_serializing_if = "Kind::is_usage")]
    pub(super) kind: Kind,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
}

/// Encodes the frames of one segment.
#[derive(Default)]
pub(super) struct Encoder {
    /// The indexes of the last frame's subjects, by hash. Older ones are dropped, so pod churn costs no memory.
    indexes: HashMap<u64, u64>,
    defined: u64,
    hasher: RandomState,
}

impl Encoder {
    pub(super) fn frame(&mut self, time: u64, samples: &[(Subject, Values)]) -> Vec<u8> {
        let (mut payload, previous) = (Vec::new(), std::mem::take(&mut self.indexes));
        put(&mut payload, time);
        for (subject, values) in samples {
            let hash = self.hasher.hash_one(subject);
            let index = previous.get(&hash).copied().unwrap_or(self.defined);
            self.indexes.insert(hash, index);
            put(&mut payload, index);
            if index == self.defined {
                self.defined += 1;
                let json = serde_json::to_vec(subject).unwrap_or_default();
                put(&mut payload, json.len() as u64);
                payload.extend(json);
            }
            payload.push(values.iter().rev().fold(0, |mask, value| (mask << 1) | u8::from(value.is_some())));
            values.iter().flatten().for_each(|value| put(&mut payload, *value));
        }
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        [&length.to_le_bytes()[..], &checksum(&payload).to_le_bytes(), &payload].concat()
    }
}

/// Calls `visit` for each intact frame, with its time and the sums over the subjects that `select` accepts.
pub(super) fn decode(mut bytes: &[u8], select: impl Fn(&Subject) -> bool, mut visit: impl FnMut(u64, Values)) {
    let mut selected = Vec::new();
    while let Some(payload) = next_frame(&mut bytes)
        && let Some((time, sums)) = sum_frame(payload, &mut selected, &select)
    {
        visit(time, sums);
    }
}

fn next_frame<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut word = || Some(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?));
    let (length, expected) = (word()?, word()?);
    bytes.split_off(..usize::try_from(length).ok()?).filter(|payload| checksum(payload) == expected)
}

fn sum_frame(mut payload: &[u8], selected: &mut Vec<bool>, select: impl Fn(&Subject) -> bool) -> Option<(u64, Values)> {
    let (time, mut sums) = (take(&mut payload)?, Values::default());
    while !payload.is_empty() {
        let index = usize::try_from(take(&mut payload)?).ok()?;
        if index == selected.len() {
            let length = usize::try_from(take(&mut payload)?).ok()?;
            selected.push(select(&serde_json::from_slice(payload.split_off(..length)?).ok()?));
        }
        let (is_selected, mask) = (*selected.get(index)?, *payload.split_off_first()?);
        for (_, sum) in sums.iter_mut().enumerate().filter(|(bit, _)| mask & (1 << bit) != 0) {
            let value = take(&mut payload)?;
            if is_selected {
                *sum = Some(sum.unwrap_or(0).saturating_add(value));
            }
        }
    }
    Some((time, sums))
}

fn checksum(payload: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(payload);
    crc.sum()
}
