//! Tests in virtual Debian servers, with their own kernel and initramfs, systemd, cgroup v2, AppArmor and ufw.
//!
//! Build machines seldom have all of these, and tests must not change them. The machines are emulated, so that they
//! also run inside other virtual machines. Writes to their disks are discarded.

mod bootstrap;
mod guest;
mod install_test;
mod mirror;
mod node_tests;
mod release;
mod system;

use std::path::PathBuf;

use anyhow::{Result, bail};

use self::system::System;
use crate::requirements::{Client, GIVEN_SERVER, HA};
use crate::{native, setup};

/// What the tests of replicated volumes need for their emulated workers. An unoptimized build would be too slow there.
pub(crate) const CLIENTS: &[Client] = &[
    Client {
        variable: "CORTEN_VM_SYSTEM",
        description: "an emulated Debian server",
        tests: &[(HA, "replicated::")],
        fetch: workers,
    },
    Client {
        variable: GIVEN_SERVER,
        description: "a release build",
        tests: &[(HA, "replicated::")],
        fetch: native::given_or_release_server,
    },
];

/// Returns the directory of the system that the emulated workers boot.
pub(crate) fn workers() -> Result<PathBuf> {
    setup::programs(&[("psql", "postgresql-client"), ("strip", "binutils")])?;
    system::DEFAULT.prepare().map(|()| system::DEFAULT.directory())
}

/// `cargo xtask vm [install [SYSTEM [RELEASE]] | node | storage | bench | FILTER...]`.
pub(crate) fn test(arguments: &[&str]) -> Result<()> {
    if let [install_test::ISOLATED, system] = arguments {
        return install_test::run_isolated(System::named(system)?);
    }
    setup::machine()?;
    match arguments {
        [] => install_test::run(system::DEFAULT, None).and_then(|()| node_tests::test(&[])),
        ["install"] => install_test::run(system::DEFAULT, None),
        ["install", system] => install_test::run(System::named(system)?, None),
        ["install", system, release] => install_test::run(System::named(system)?, Some(release)),
        ["install", ..] => bail!("usage: cargo xtask vm install [SYSTEM [RELEASE]]"),
        ["node"] => node_tests::test(&[]),
        ["storage"] => node_tests::storage(),
        ["bench"] => node_tests::bench(),
        filters => node_tests::test(filters),
    }
}
