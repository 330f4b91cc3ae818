//! Node allocatable.

use std::collections::BTreeMap;

/// Node allocatable: the resources available to all pods together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allocatable {
    /// Maximum number of pods.
    pub(crate) pods: i64,
    /// Millicores.
    pub(crate) cpu_millis: i64,
    /// Bytes.
    pub(crate) memory_bytes: i64,
    /// Bytes.
    pub(crate) ephemeral_bytes: i64,
    /// Bytes of huge pages by page size, such as `2Mi`.
    pub(crate) huge_pages: BTreeMap<String, i64>,
}
