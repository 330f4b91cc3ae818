//! Kubernetes API machinery: typed kinds, resource names, the schema graph, codecs, patches, selectors, quantities,
//! `Status` responses and validation errors.
//!
//! Architecture invariant: no I/O, no clock, no async. Everything here is a function of its arguments.

pub mod address_range;
pub mod apply;
pub mod attachment;
pub mod bootstrap_token;
pub mod codec;
pub mod compose;
pub mod cron;
pub mod dns_rule;
pub mod field;
pub mod generation;
pub mod ip_family;
pub mod json;
pub mod label;
pub mod local_volume;
pub mod names;
pub mod networks;
pub mod node_network;
pub mod node_registration;
pub mod node_state;
pub mod openapi;
pub mod overlay;
pub mod patch;
pub mod placement;
pub mod pod_options;
pub mod protobuf;
pub mod quantity;
pub mod replication;
pub mod scan;
pub mod schema;
pub mod selector;
pub mod status;
pub mod sysctl;
pub mod volume_class;
pub mod well_known;

pub use corten_typed::Typed;
pub use k8s_openapi;
pub use k8s_openapi::api;
pub use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
pub use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
