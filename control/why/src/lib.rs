//! Finds the root causes of unhealthy objects, for `corten why` and the dashboard.
//!
//! [`diagnose`] alternates two steps. The pure `rules` examine the `snapshot` and record what they looked for and did
//! not find in it; `collect` reads that through the caller's client. It ends when the rules need nothing more, so a
//! diagnosis reads only what decides it.
//!
//! Architecture invariants: nothing is kept between diagnoses, and what cannot be read is reported, never assumed.

mod collect;
mod json;
mod object;
mod report;
mod rules;
mod snapshot;

pub use collect::diagnose;
pub use report::{Cause, Evidence, Finding, Item, Ref, Report, Severity, Source, State};

/// The subject of a diagnosis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// Everything in a namespace, or in the cluster. Only unhealthy top-level objects are reported.
    All {
        /// `None` for the whole cluster.
        namespace: Option<String>,
    },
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
