//! The class `replicated`. DRBD needs a kernel for each node, so these run in `cargo xtask replicated`.

mod faults;
mod import;
mod operations;
mod stalls;

use anyhow::{Context, Result, ensure};
use corten_e2e::replicated::{self, Cluster, Guests, poll};
use corten_testkit::Sandbox;
use serde_json::{Value, json};

/// Runs a test once the database is replicated.
fn check(guests: Guests, parameters: &Value, test: impl FnOnce(&mut Cluster<'_>) -> Result<()>) {
    let test = |cluster: &mut Cluster<'_>| cluster.create_database("128Mi").and_then(|_| test(cluster));
    replicated::run(guests, parameters, test).transpose().unwrap();
}
