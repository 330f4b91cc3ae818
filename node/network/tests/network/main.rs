//! Integration tests against the real kernel. Each test has its own network namespaces, and needs root.

mod bridges;
mod common;
mod dns;
mod firewalls;
mod load_balancers;
mod local_ports;
mod nft_listing;
mod overlay;
mod policy;
mod repair;
mod reserved;
mod services;
mod veth;
