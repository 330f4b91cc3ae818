//! flowcontrol.apiserver.k8s.io: API Priority and Fairness.
//!
//! The objects are only stored: requests are not queued by them yet.

mod flow_schemas;
mod priority_levels;

pub(crate) use flow_schemas::FlowSchemas;
pub(crate) use priority_levels::PriorityLevels;
