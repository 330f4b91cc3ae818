//! Runs the node's tests in the virtual machine, which has no network and sees the repository read-only.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::system;
use crate::run::{Cargo, find, root, run, step, target};
use crate::test_build::Build;
use crate::{clients, docker, download, ha, native, requirements, testbox};

const KERNEL_OPTIONS: &str =
    "quiet loglevel=3 hugepages=8 systemd.wants=tests.service systemd.mask=serial-getty@ttyS0.service";

const NEXTEST: &str = "cargo-nextest nextest run --profile vm --show-progress counter \
    --binaries-metadata /mnt/binaries.json --cargo-metadata /mnt/cargo.json";

/// Runs the tests of nextest's profile `vm`; with filters, those whose names contain one.
pub(super) fn test(filters: &[&str]) -> Result<()> {
    run_in_guest(&format!("{NEXTEST} {}", filters.join(" ")), true)
}

/// Runs those of them that test the images of volumes. They need no release build of the server.
pub(super) fn storage() -> Result<()> {
    run_in_guest(&format!("{NEXTEST} -E 'package(corten-volume)'"), false)
}

/// Compares the overlay with a tunnel that is set up by hand, both with the kernel's WireGuard.
pub(super) fn bench() -> Result<()> {
    // The program spends its time in system calls, so it needs no optimization.
    Cargo::new("build").args(["--locked", "--package", "corten-bench"]).run()?;
    run_in_guest(&format!("'{}/debug/bench' network --overlay wireguard --throughput-only", target().display()), true)
}

fn run_in_guest(command: &str, needs_server: bool) -> Result<()> {
    system::DEFAULT.prepare()?;
    download::cargo::install("cargo-nextest")?;
    let exchange = target().join("vm/exchange");
    let _ = fs::remove_dir_all(&exchange);
    fs::create_dir_all(&exchange)?;
    prepare_exchange(&exchange, command, needs_server)?;

    let mut qemu = system::DEFAULT.qemu("4G", KERNEL_OPTIONS);
    qemu.args(["-no-reboot", "-nic", "none", "-serial", "stdio"]);
    for (tag, dir, readonly) in [("exchange", &exchange, "off"), ("root", &root(), "on"), ("target", &target(), "on")] {
        let dir = dir.display();
        qemu.arg("-virtfs").arg(format!("local,path={dir},mount_tag={tag},security_model=none,readonly={readonly}"));
    }
    step("node tests in the virtual machine");
    run(&mut qemu)?;
    ensure!(exchange.join("passed").exists(), "the tests failed in the virtual machine: see above");
    Ok(())
}

/// Builds the tests and writes their runner to the exchange directory, which the guest mounts at `/mnt`.
fn prepare_exchange(exchange: &Path, command: &str, needs_server: bool) -> Result<()> {
    testbox::build()?;
    // Emulation is ten times slower, and so is a debug build.
    if needs_server {
        fs::copy(native::given_or_release_server()?, exchange.join("corten"))?;
    }
    step("build the tests");
    let build = Build::workspace()?;
    fs::copy(build.binaries, exchange.join("binaries.json"))?;
    fs::copy(build.workspace, exchange.join("cargo.json"))?;
    fs::copy(find("cargo-nextest").context("cargo-nextest is not on the PATH")?, exchange.join("cargo-nextest"))?;
    let kubectl = clients::kubectl()?;
    fs::copy(&kubectl, exchange.join("kubectl"))?;
    fs::create_dir_all(root().join("target/nextest"))?;
    let (root, target) = (root().display().to_string(), target().display().to_string());
    let programs = [("CORTEN_BUSYBOX", docker::busybox()?), ("CORTEN_RESTIC", ha::restic()?)];
    let variables = docker::programs()?.into_iter().chain(programs);
    let variables = variables.map(|(name, path)| format!("{name}='{}'", path.display())).collect::<Vec<_>>().join(" ");
    let (must_run, kubectl) = (requirements::MUST_RUN, kubectl.display());
    // The directory of Docker's clients links to kubectl by its path on this machine.
    let script = format!(
        "mount --mkdir -t 9p -o ro,cache=loose,msize=512000 root '{root}'
         mount --mkdir -t 9p -o ro,cache=loose,msize=512000 target '{target}'
         mount -t tmpfs reports '{root}/target/nextest'
         cp /mnt/cargo-nextest /mnt/kubectl /usr/local/bin/
         test ! -e /mnt/corten || cp /mnt/corten /usr/local/bin/
         test -e '{kubectl}' || install -D /mnt/kubectl '{kubectl}'
         export CORTEN_BIN=/usr/local/bin/corten CORTEN_KUBECTL=kubectl CORTEN_TESTBOX='{target}/testbox'
         export HOME=/root TERM=dumb CORTEN_VM=1 {must_run}=1 {variables}
         {command}
         touch /mnt/passed"
    );
    Ok(fs::write(exchange.join("run"), script)?)
}
