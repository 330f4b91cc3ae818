//! The namespaces whose logs a caller may read.
//!
//! Logs outlive their namespace, so its name is not enough: a later namespace of that name may have other owners. Nodes
//! cannot read namespaces. Instead, a pod belongs to the current namespace if it was created after it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The largest difference between the clocks of two servers that is tolerated.
const MAX_CLOCK_SKEW_SECONDS: u64 = 60;

/// The pods whose logs a caller may read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All pods, including those of deleted namespaces.
    Cluster,
    /// The pods of these namespaces.
    Namespaces(BTreeMap<String, Origin>),
}

/// When an object came to exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Creation time in Unix seconds.
    pub created: i64,
    /// For a namespace, the revision that created it; for a pod, any resourceVersion that it had. 0 if there is none.
    pub revision: u64,
}

impl Origin {
    /// Revisions are exact, but change when the store is restored or migrated. Times survive that, but are coarse.
    fn is_after(self, other: Self) -> bool {
        if self.revision == 0 || self.created.abs_diff(other.created) > MAX_CLOCK_SKEW_SECONDS {
            self.created >= other.created
        } else {
            self.revision > other.revision
        }
    }
}

impl Scope {
    /// Whether a pod is in the scope.
    #[must_use]
    pub fn includes(&self, namespace: &str, pod: Origin) -> bool {
        match self {
            Self::Cluster => true,
            Self::Namespaces(namespaces) => namespaces.get(namespace).is_some_and(|origin| pod.is_after(*origin)),
        }
    }

    pub(crate) fn encode(&self) -> String {
        let Self::Namespaces(namespaces) = self else { return "cluster".to_owned() };
        let items = namespaces.iter().map(|(name, origin)| format!("{name}:{}:{}", origin.created, origin.revision));
        items.collect::<Vec<_>>().join(",")
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        if text == "cluster" {
            return Some(Self::Cluster);
        }
        let item = |item: &str| {
            let (name, origin) = item.split_once(':')?;
            let (created, revision) = origin.split_once(':')?;
            Some((name.to_owned(), Origin { created: created.parse().ok()?, revision: revision.parse().ok()? }))
        };
        text.split_terminator(',').map(item).collect::<Option<_>>().map(Self::Namespaces)
    }
}
