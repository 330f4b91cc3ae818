//! `cargo xtask ingress`: the tests of the ingress proxy, Gateway API, ACME and sign-in.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{root, run, step, target};
use crate::{base_images, clients, extensions, monitoring, requirements, setup};

/// Runs the tests of nextest's profile `ingress`; with filters, those whose names contain one.
pub(crate) fn test(filters: &[&str]) -> Result<()> {
    let tests = monitoring::browser_tests()?;
    setup::programs(&[("openssl", "openssl")])?;
    let reference = requirements::reference_data().context("the CRDs of Gateway API are in the reference data")?;
    let tests = tests
        .env(requirements::REFERENCE_DATA, reference)
        .env("CORTEN_SHOP", shop()?)
        .env(base_images::VARIABLE, base_images::build_for_shop()?)
        .env("CORTEN_PEBBLE", clients::debian("pebble", "bookworm", "usr/bin/pebble")?)
        .env("CORTEN_OIDC_PROVIDER", clients::npm_packages("oidc-provider", &["oidc-provider@9.16.1"])?);
    let tests = extensions::upstream()?.into_iter().fold(tests, |tests, (name, value)| tests.env(name, value));
    step("ingress tests");
    tests.args(["run", "--workspace", "--profile", "ingress"]).args(filters).run()
}

/// Fetches the programs of the benchmark, and returns their environment variables.
pub(crate) fn peers() -> Result<[(&'static str, PathBuf); 2]> {
    setup::programs(&[("h2load", "nghttp2-client"), ("wrk", "wrk")])?;
    Ok([
        ("CORTEN_NGINX", clients::debian("nginx", "bookworm", "usr/sbin/nginx")?),
        ("CORTEN_TRAEFIK", clients::traefik()?),
    ])
}

/// Returns a copy of examples/shop with its npm packages, because builds in tests have no network.
fn shop() -> Result<PathBuf> {
    let copy = target().join("clients/shop");
    if copy.exists() {
        fs::remove_dir_all(&copy)?;
    }
    run(Command::new("cp").arg("-r").arg(root().join("examples/shop")).arg(&copy))?;
    for package in ["identity", "services"] {
        run(Command::new("npm").args(["ci", "--prefer-offline", "--prefix"]).arg(copy.join(package)))?;
    }
    Ok(copy)
}
