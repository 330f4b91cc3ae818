//! Integration tests of the API server, in process and over TLS.

mod admission;
mod admission_hooks;
mod aggregation;
mod apply;
mod audit;
mod bad_input;
mod basics;
mod bootstrap_objects;
mod browsers;
mod common;
mod conversion;
mod custom_resources;
mod custom_schemas;
mod encoding_benchmarks;
mod encodings;
mod evictions;
mod extension_server;
mod flow_control;
#[cfg(test)]
mod history;
#[cfg(test)]
mod lagging_replica;
mod limits;
mod nodes;
mod non_resource_endpoints;
mod permissions;
mod policies;
mod proxies;
mod reference;
mod request_options;
mod sessions;
mod special_kinds;
mod tenants;
mod upstream_parity;
mod users;
mod webhook_server;
mod webhooks;
mod workloads;
mod writes;
