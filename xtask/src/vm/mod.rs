//! Tests in a virtual Debian server: its own kernel and initramfs, systemd, cgroup v2, AppArmor and ufw.
//!
//! Build machines seldom have all of these, and tests must not change them. The machine is emulated, so that it also
//! runs inside other virtual machines. Writes to its disk are discarded.

mod guest;
mod install_test;
mod mirror;
mod node_tests;
mod system;

use anyhow::Result;

use crate::setup;

/// `cargo xtask vm [install | node | FILTER...]`.
pub(crate) fn test(arguments: &[&str]) -> Result<()> {
    if let [install_test::ISOLATED, package] = arguments {
        return install_test::run_isolated(package.as_ref());
    }
    setup::machine()?;
    setup::programs(&[
        ("qemu-system-x86_64", "qemu-system-x86"),
        ("mmdebstrap", "mmdebstrap"),
        ("mkfs.ext4", "e2fsprogs"),
        ("ssh", "openssh-client"),
        ("curl", "curl"),
    ])?;
    system::prepare()?;
    match arguments {
        [] => install_test::run().and_then(|()| node_tests::test(&[])),
        ["install"] => install_test::run(),
        ["node"] => node_tests::test(&[]),
        filters => node_tests::test(filters),
    }
}
