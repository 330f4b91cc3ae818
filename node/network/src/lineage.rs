//! The identity by which nodes tell their cluster from its copies and from other clusters.

/// Returns a node's current lineage, if it is known.
pub type CurrentLineage = Box<dyn Fn() -> Option<Lineage> + Send + Sync>;

/// The cluster that a node belongs to, and the epoch in which it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lineage {
    pub(crate) cluster: u64,
    pub(crate) epoch: u64,
}

impl Lineage {
    /// Takes the hexadecimal fingerprint of the cluster's first CA. Servers of earlier releases do not tell it.
    #[must_use]
    pub fn new(fingerprint: &str, epoch: u64) -> Option<Self> {
        Some(Self { cluster: u64::from_str_radix(fingerprint.get(..16)?, 16).ok()?, epoch })
    }
}
