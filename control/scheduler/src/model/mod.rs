//! Compact representations of pods and nodes, reduced to what scheduling needs and cheap to compare.

mod hash;
mod labels;
mod node;
mod node_selector;
mod pod;
mod pod_group;
mod requests;
mod resources;
mod taints;

pub(crate) use hash::{HashMap, hashed};
pub(crate) use labels::{Labels, Selector};
pub(crate) use node::{NodeAttributes, NodeInfo};
pub(crate) use node_selector::{NodeSelector, NodeTerm, RequiredNodeAffinity};
pub(crate) use pod::{HostPort, PodInfo, SchedulingSpec, SpecInterner, SpreadConstraint, Unsatisfiable};
pub(crate) use pod_group::{PodGroup, Term};
pub(crate) use resources::{Resource, Resources};
pub(crate) use taints::{PREFER_NO_SCHEDULE, Tolerations};
