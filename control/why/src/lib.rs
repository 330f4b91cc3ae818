//! Finds the root causes of unhealthy objects, for `corten why`, `status`, `doctor`, the dashboard and alerts.
//!
//! [`diagnose`] alternates two steps. The pure `rules` examine the `snapshot` and record what they looked for and did
//! not find in it; `collect` reads that through the caller's client. It ends when the rules need nothing more, so a
//! diagnosis reads only what decides it.
//!
//! Architecture invariants: nothing is kept between diagnoses, and what cannot be read is reported, never assumed.

mod collect;
mod facts;
mod log;
mod messages;
mod object;
mod optional;
mod report;
mod rules;
mod snapshot;

pub use collect::{diagnose, diagnose_with};
pub use facts::{Facts, Redundancy, Server, ServerFault};
pub use report::{Cause, Evidence, Finding, Item, Origin, Ref, Report, Severity, Source, State};
pub use rules::without_quorum;

/// The subject of a diagnosis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Everything in a namespace, or in the cluster. Only unhealthy top-level objects are reported.
    All {
        /// `None` for the whole cluster.
        namespace: Option<String>,
    },
    /// Like `All`, with the checks that otherwise only one object gets.
    Deep {
        /// `None` for the whole cluster.
        namespace: Option<String>,
    },
    /// The nodes, and the cluster itself.
    Machines,
    /// The other objects without a namespace.
    Global,
    /// One object, which is reported in any state.
    One {
        /// The API group; empty for the core group.
        group: String,
        /// The plural name of the resource.
        resource: String,
        /// Required for a namespaced resource.
        namespace: Option<String>,
        /// The name of the object.
        name: String,
    },
}

impl Subject {
    /// Whether its report covers the cluster itself, given the [`Facts`].
    #[must_use]
    pub fn includes_cluster(&self) -> bool {
        matches!(self, Self::All { namespace: None } | Self::Deep { namespace: None } | Self::Machines)
    }

    /// Whether it gets the costly and the uncertain checks. A namespace with all its contents does not.
    pub(crate) fn is_targeted(&self) -> bool {
        matches!(self, Self::Deep { .. }) || matches!(self, Self::One { resource, .. } if resource != "namespaces")
    }
}
