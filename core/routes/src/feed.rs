//! The versions in which nodes read the table.

use std::collections::BTreeMap;

use crate::{Table, version_1};

/// The versions of the table, newest first. A table of an earlier version is also a valid table of the later ones.
pub const FEED_VERSIONS: [FeedVersion; 3] = [
    FeedVersion { path: "3", convert: |table| table },
    FeedVersion { path: "2", convert: |table| Table { compose: BTreeMap::new(), ..table } },
    FeedVersion { path: "1", convert: version_1::convert },
];

/// A version of the table.
#[derive(Clone, Copy)]
pub struct FeedVersion {
    /// The subpath of the API server's route `ingress` at which a node reads its updates, one JSON document per line.
    pub path: &'static str,
    /// Removes what this version lacks.
    pub convert: fn(Table) -> Table,
}
