//! The size of the encoded routing table, which is limited.

/// The encoded size of a rule without options.
pub(crate) const RULE_BYTES: usize = 1024;

pub(crate) fn encoded_length(entry: &impl serde::Serialize) -> usize {
    serde_json::to_vec(entry).map_or(0, |bytes| bytes.len())
}
