//! Installs missing build and test dependencies.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Result;

use crate::run::{Cargo, is_on_path, run, step};

/// Programs that builds and tests run, and the Debian packages that provide them.
const PROGRAMS: [(&str, &str); 10] = [
    ("curl", "curl"),
    ("gcc", "gcc"),
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("nsenter", "util-linux"),
    ("openssl", "openssl"),
    ("xz", "xz-utils"),
    ("dpkg-deb", "dpkg"),
    ("systemctl", "systemd"),
    ("update-ca-certificates", "ca-certificates"),
];
/// Files that builds need. gcc alone only recommends the C library's headers, and jemalloc is built with make.
const FILES: [(&str, &str); 2] = [("/usr/include/stdlib.h", "libc6-dev"), ("/usr/bin/make", "make")];
/// Needed for Python virtual environments, which Debian's python3 package does not include.
const PYTHON: (&str, &str) = ("python3", "python3-venv");

/// Installs any missing Debian packages.
pub(crate) fn machine() -> Result<()> {
    let programs = PROGRAMS.iter().filter(|(program, _)| !is_on_path(program));
    let files = FILES.iter().filter(|(file, _)| !Path::new(file).exists());
    let python = (!has_venv()).then_some(&PYTHON);
    install(programs.chain(files).chain(python).map(|&(_, package)| package).collect())
}

/// Installs what a build needs besides the linker, which is present since it built this program.
pub(crate) fn compiler() -> Result<()> {
    install(FILES.iter().filter(|(file, _)| !Path::new(file).exists()).map(|&(_, package)| package).collect())
}

/// Installs the Debian package of each program that is missing.
pub(crate) fn programs(needed: &[(&str, &str)]) -> Result<()> {
    install(needed.iter().filter(|(program, _)| !is_on_path(program)).map(|&(_, package)| package).collect())
}

fn install(missing: Vec<&str>) -> Result<()> {
    if missing.is_empty() {
        return Ok(());
    }
    step(format!("install {}", missing.join(", ")));
    run(Command::new("apt-get").args(["update", "-q"]))?;
    let install = ["install", "-q", "-y", "--no-install-recommends"];
    run(Command::new("apt-get").env("DEBIAN_FRONTEND", "noninteractive").args(install).args(missing))
}

/// Whether Python can create virtual environments.
fn has_venv() -> bool {
    let mut probe = Command::new(PYTHON.0);
    probe.args(["-c", "import ensurepip, venv"]).stderr(Stdio::null());
    probe.status().is_ok_and(|status| status.success())
}

/// Installs a cargo subcommand that is missing.
pub(crate) fn cargo_tool(program: &str) -> Result<()> {
    if is_on_path(program) {
        return Ok(());
    }
    step(format!("install {program}"));
    Cargo::new("install").args(["--locked", program]).run()
}
