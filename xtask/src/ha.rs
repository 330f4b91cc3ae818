//! `cargo xtask ha`: the tests of several servers, external etcd, the etcd API, backup and repair, and the programs
//! that they need.

use std::path::PathBuf;

use anyhow::Result;

use crate::clients::{self, Client, debian};
use crate::docker::replace_link;
use crate::requirements::{self, HA, Unmet};
use crate::run::{step, target};
use crate::{dashboard, setup, testbox};

/// The reference for external etcd and for the etcd API. Some of its tests need no root.
pub(crate) const ETCD: Client = Client {
    variable: "CORTEN_ETCD",
    description: "etcd and etcdctl",
    tests: &[
        ("corten-store::store", "etcd::"),
        ("corten-etcd::etcd_reference", ""),
        (HA, "etcd_api::"),
        (HA, "external_etcd::"),
    ],
    fetch: etcd,
};

/// An S3 server. No test of the default profile needs it.
pub(crate) const SEAWEEDFS: Client =
    Client { variable: "CORTEN_SEAWEEDFS", description: "SeaweedFS", tests: &[(HA, "backup::s3::")], fetch: seaweedfs };

/// Runs the tests of nextest's profile `ha`; with filters, those whose names contain one.
pub(crate) fn test(filters: &[&str]) -> Result<()> {
    setup::machine()?;
    setup::cargo_tool("cargo-nextest")?;
    testbox::build()?;
    let mut tests = dashboard::cargo("nextest")?
        .env("CORTEN_BIN", target().join("debug/corten"))
        .env("CORTEN_TESTBOX", target().join("testbox"))
        .env("CORTEN_KUBECTL", clients::kubectl()?)
        .env(ETCD.variable, etcd()?)
        .env(requirements::MUST_RUN, "1");
    let mut unmet = Vec::new();
    match (SEAWEEDFS.fetch)() {
        Ok(path) => tests = tests.env(SEAWEEDFS.variable, path),
        Err(error) => unmet.push(Unmet::client(&SEAWEEDFS, &error)),
    }
    unmet.iter().for_each(|unmet| eprintln!("skipped: {}", unmet.reason));
    step("high availability tests");
    let filter = requirements::filter_expression(&unmet);
    tests.args(["run", "--workspace", "--profile", "ha", "--run-ignored", "all", "-E", &filter]).args(filters).run()
}

/// Returns a directory with etcd and etcdctl.
pub(crate) fn etcd() -> Result<PathBuf> {
    let dir = target().join("clients/etcd");
    for (package, program) in [("etcd-server", "etcd"), ("etcd-client", "etcdctl")] {
        replace_link(&debian(package, "sid", &format!("usr/bin/{program}"))?, &dir.join(program))?;
    }
    Ok(dir)
}

/// Returns SeaweedFS from conda-forge, since Debian has no package of it.
fn seaweedfs() -> Result<PathBuf> {
    clients::conda("seaweedfs", "weed")
}
