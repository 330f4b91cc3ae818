//! `cargo xtask ingress`: the tests of the ingress proxy, Gateway API, ACME and sign-in.

use anyhow::{Context, Result};

use crate::run::step;
use crate::{clients, monitoring, requirements, setup};

/// Runs the tests of nextest's profile `ingress`; with filters, those whose names contain one.
pub(crate) fn test(filters: &[&str]) -> Result<()> {
    let tests = monitoring::browser_tests()?;
    setup::programs(&[("openssl", "openssl")])?;
    let reference = requirements::reference_data().context("the CRDs of Gateway API are in the reference data")?;
    let tests = tests
        .env(requirements::REFERENCE_DATA, reference)
        .env("CORTEN_PEBBLE", clients::debian("pebble", "bookworm", "usr/bin/pebble")?)
        .env("CORTEN_OIDC_PROVIDER", clients::npm_packages("oidc-provider", &["oidc-provider@9.16.1"])?);
    step("ingress tests");
    tests.args(["run", "--workspace", "--profile", "ingress"]).args(filters).run()
}
