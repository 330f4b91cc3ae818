//! Integration tests of the API server, in process and over TLS.

mod admission;
mod admission_hooks;
mod apply;
mod bad_input;
mod basics;
mod bootstrap_objects;
mod common;
mod encoding_benchmarks;
mod encodings;
mod evictions;
mod flow_control;
#[cfg(test)]
mod lagging_replica;
mod nodes;
mod non_resource_endpoints;
mod permissions;
mod proxies;
mod reference;
mod request_options;
mod special_kinds;
mod workloads;
