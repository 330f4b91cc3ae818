//! Checks `cargo metadata` against the layering table of ARCHITECTURE.md.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::run::root;

/// The workspace crates that each crate may depend on, in addition to `corten-base`.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("corten-base", &[]),
    ("corten-api", &[]),
    ("corten-grpc", &[]),
    ("corten-shim", &[]),
    ("corten-image", &[]),
    ("corten-runtime", &["corten-shim"]),
    ("corten-client", &["corten-api"]),
    ("corten-store", &[]),
    ("corten-kinds", &["corten-api"]),
    ("corten-apiserver", &["corten-api", "corten-kinds", "corten-store"]),
    ("corten-controllers", &["corten-api", "corten-client"]),
    ("corten-scheduler", &["corten-api", "corten-client"]),
    ("corten-network", &["corten-api", "corten-client"]),
    ("corten-agent", &["corten-api", "corten-client", "corten-grpc"]),
    ("corten-cri", &["corten-agent", "corten-api", "corten-grpc"]),
    ("corten-hollow", &["corten-agent", "corten-api", "corten-client"]),
    ("testbox", &[]),
    ("xtask", &[]),
];
/// Crates that wire up or test the others, and may depend on any of them.
const UNRESTRICTED: &[&str] = &["corten", "corten-testkit", "corten-e2e", "corten-simulation"];

/// Fails if any dependency is not allowed by the table. Dev and build dependencies are not checked.
pub(crate) fn check() -> Result<()> {
    let output = Command::new("cargo")
        .args(["metadata", "--no-deps", "--format-version", "1", "--locked"])
        .current_dir(root())
        .output()
        .context("cannot run cargo metadata")?;
    let metadata: Value = serde_json::from_slice(&output.stdout).context("cargo metadata printed no JSON")?;
    let allowed: BTreeMap<&str, &[&str]> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    let mut violations = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let name = package["name"].as_str().unwrap_or_default();
        if UNRESTRICTED.contains(&name) {
            continue;
        }
        let Some(may_use) = allowed.get(name) else {
            violations.push(format!("{name} is not in the layering table of xtask/src/tidy.rs"));
            continue;
        };
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let used = dependency["name"].as_str().unwrap_or_default();
            let is_internal = allowed.contains_key(used) || UNRESTRICTED.contains(&used);
            if is_internal && dependency["kind"].is_null() && used != "corten-base" && !may_use.contains(&used) {
                violations.push(format!("{name} may not use {used}"));
            }
        }
    }
    if violations.is_empty() {
        return Ok(());
    }
    bail!("the layering is broken:\n  {}", violations.join("\n  "))
}
