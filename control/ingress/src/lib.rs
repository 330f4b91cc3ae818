//! Compiles Ingresses and Gateway API objects into the routing table of the proxies.
//!
//! Architecture invariant: no table is published before all of its inputs are known, so a restart withdraws no route.
//! The only exception is a namespace whose Secrets change faster than they can be read.

mod acme;
mod annotations;
mod config;
mod controller;
mod dns;
mod inputs;
mod metadata;
mod names;
mod object;
mod plan;
mod providers;
mod publish;
mod rounds;
mod secret;
mod size;
mod sources;

use std::time::Duration;

pub use config::{AcmeConfig, Config, ExternalAccount};
pub use controller::{Controller, Reader};
pub use dns::DnsZones;

/// The namespace of the controller's own objects.
const NAMESPACE: &str = "kube-system";
/// Certificates expire without an event, and the events about problems expire too.
const REFRESH_INTERVAL: Duration = Duration::from_mins(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
