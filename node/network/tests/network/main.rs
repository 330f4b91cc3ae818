//! Integration tests against the real kernel. Each test has its own network namespaces, and needs root.

mod common;
mod dns;
mod firewalls;
mod local_ports;
mod nft_listing;
mod repair;
mod services;
mod veth;
