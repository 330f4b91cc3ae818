//! Compact representations of pods and nodes, reduced to what scheduling needs and cheap to compare.

mod amounts;
mod demand;
mod hash;
mod labels;
mod node;
mod node_selector;
mod pod;
mod pod_group;
mod taints;

pub(crate) use amounts::{Amounts, Resource};
pub(crate) use hash::{HashMap, hashed};
pub(crate) use labels::{Labels, Selector};
pub(crate) use node::{NodeFacts, NodeInfo};
pub(crate) use node_selector::{NodeSelector, NodeTerm, RequiredNodes};
pub(crate) use pod::{Alike, HostPort, PodInfo, SpreadConstraint, Unsatisfiable, Wants};
pub(crate) use pod_group::{PodGroup, Term};
pub(crate) use taints::{PREFER, Tolerations, UNSCHEDULABLE};
