//! The document of [`NAMESPACES`](crate::routes::NAMESPACES).

use serde::{Deserialize, Serialize};

/// Where a user may list pods. Clients use it to choose the namespace in which they start.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OwnNamespaces {
    /// Whether the user may list the pods of the whole cluster.
    pub all: bool,
    /// The names of the user's namespaces in alphabetical order. It is empty if `all` is set.
    pub items: Vec<String>,
}
